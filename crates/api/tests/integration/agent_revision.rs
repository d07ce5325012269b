//! Checks the list of new fields against the definition of the last release.

use std::{collections::BTreeSet, path::Path};

use api::{
    PostgresCluster,
    agent_revision::{NEW_FIELDS, has_new_field},
};
use kube::CustomResourceExt as _;
use serde_json::{Value, json};

use crate::samples;

const LAST_RELEASE: &str = "../../tests/released/v6/crds/postgresclusters.yaml";

/// All fields of the spec in a definition, and each value of an enumeration as `field: value`.
fn spec_fields(definition: &Value) -> BTreeSet<String> {
    fn collect(path: &str, schema: &Value, found: &mut BTreeSet<String>) {
        let values = schema["enum"].as_array().into_iter().flatten().filter_map(Value::as_str);
        found.extend(values.map(|value| format!("{path}: {value}")));
        for (name, inner) in schema["properties"].as_object().into_iter().flatten() {
            let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
            collect(&path, inner, found);
            found.insert(path);
        }
        if let Some(items) = schema.get("items") {
            collect(path, items, found);
        }
    }
    let mut found = BTreeSet::new();
    let schema = &definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
    collect("", &schema["properties"]["spec"], &mut found);
    found
}

fn is_within(inner: &str, outer: &str) -> bool {
    inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', ':']))
}

#[test]
fn the_new_fields_are_those_that_the_last_release_lacks() {
    let today = spec_fields(&serde_json::to_value(PostgresCluster::crd()).unwrap());
    let released = spec_fields(&serde_yaml::from_str(&samples::text(Path::new(LAST_RELEASE))).unwrap());
    let new: Vec<&String> = today.difference(&released).collect();
    let outermost = new.iter().filter(|field| !new.iter().any(|it| it != *field && is_within(field, it)));
    assert_eq!(outermost.map(|field| field.as_str()).collect::<Vec<_>>(), NEW_FIELDS);
}

#[test]
fn a_new_field_counts_only_if_it_is_set() {
    for is_set in [false, true] {
        let import = json!({"host": "old", "user": "shop", "acceptMissingWrites": is_set});
        let spec = json!({"storage": {"size": "1Gi"}, "bootstrap": {"import": import}});
        assert_eq!(has_new_field(&serde_json::from_value(spec).unwrap()), is_set);
    }
}
