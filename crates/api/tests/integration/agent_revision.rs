//! Checks the table of agent revisions against the released definitions and against the manual.

use std::{collections::BTreeSet, path::Path};

use api::{AgentRevision, Capability, OlderMembers, PostgresCluster, agent_revision::CapabilityRow};
use kube::CustomResourceExt as _;
use serde_json::{Value, json};

use crate::samples;

/// The agent's revision in each folder of `tests/released`.
const RELEASES: [(&str, AgentRevision); 6] = [
    ("v1", AgentRevision(0)),
    ("v2", AgentRevision(1)),
    ("v3", AgentRevision(2)),
    ("v4", AgentRevision(3)),
    ("v5", AgentRevision(4)),
    ("v6", AgentRevision(5)),
];

/// Fields that are newer than the first release, and that only the operator acts on.
const OF_THE_OPERATOR: &[&str] = &[
    "networkPolicy",
    "update",
    "postgres.superuserLogin: network",
    "postgres.tuning: none",
    "postgres.minTlsVersion: 1.2",
    "serviceAccount",
    "backup.restoreDrill.serviceAccount",
    "commonMetadata",
    "appSecretTemplate",
    "appPasswordSecret",
    "superuserPasswordSecret",
    "services.dnsNames",
    "services.proxy",
    "services.proxyRead",
    "services.read.externalTrafficPolicy",
    "services.read.labels",
    "services.read.loadBalancerClass",
    "services.read.loadBalancerSourceRanges",
    "services.read.nodePort",
    "services.write.externalTrafficPolicy",
    "services.write.labels",
    "services.write.loadBalancerClass",
    "services.write.loadBalancerSourceRanges",
    "services.write.nodePort",
];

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
fn every_field_that_a_released_agent_does_not_know_has_a_row() {
    let today = spec_fields(&serde_json::to_value(PostgresCluster::crd()).unwrap());
    for (folder, revision) in RELEASES {
        let sample = format!("../../tests/released/{folder}/crds/postgresclusters.yaml");
        let released = spec_fields(&serde_yaml::from_str(&samples::text(Path::new(&sample))).unwrap());
        let rows = Capability::ALL.iter().map(|capability| capability.row());
        let rows = rows.filter(|row| row.since > revision || row.older_members == OlderMembers::Unaffected);
        let covered: Vec<&str> = rows.flat_map(|row| row.fields).chain(OF_THE_OPERATOR).copied().collect();
        // A new field counts as covered if a row names one of its values. Each other value needs its own row.
        let is_covered = |field: &&String| {
            covered.iter().any(|it| is_within(field, it) || it.starts_with(&format!("{field}: ")))
        };
        let forgotten: Vec<_> = today.difference(&released).filter(|field| !is_covered(field)).collect();
        assert!(forgotten.is_empty(), "revision {revision} would ignore {forgotten:?}; add a row");
    }
}

#[test]
fn the_table_names_only_fields_and_revisions_that_exist() {
    let today = spec_fields(&serde_json::to_value(PostgresCluster::crd()).unwrap());
    for capability in Capability::ALL {
        assert!(AgentRevision::CURRENT.supports(*capability), "{capability:?}");
        assert!(!AgentRevision::FIRST.supports(*capability), "{capability:?}");
        for field in capability.row().fields {
            let path = field.split(": ").next().unwrap();
            assert!(today.contains(path), "{capability:?}: the spec has no {path}");
        }
    }
}

#[test]
fn a_field_is_ignored_only_if_it_is_set_and_the_agent_is_older() {
    let ignored = |revision: u32, postgres: Value| {
        let spec = json!({"storage": {"size": "1Gi"}, "postgres": postgres,
            "bootstrap": {"restore": {"cluster": "other"}}});
        AgentRevision(revision).ignored_fields(&serde_json::from_value(spec).unwrap())
    };
    let both = json!({"superuserLogin": "local", "hbaSecret": {"name": "ldap"}});
    let reported = ["postgres.superuserLogin: local", "postgres.hbaSecret"];
    assert_eq!(ignored(0, both.clone()), reported.map(|field| (field, OlderMembers::Reported)));
    assert_eq!(ignored(1, both), []);
    assert_eq!(ignored(0, json!({"superuserLogin": "network"})), []);
}

#[test]
fn the_manual_shows_the_table() {
    let line = |CapabilityRow { since, older_members, description, fields }| {
        let fields: Vec<String> = fields.iter().map(|field| format!("`{field}`")).collect();
        let policy = format!("{older_members:?}").to_lowercase();
        format!("| {since} | {description} | {} | {policy} |", fields.join(", "))
    };
    let wanted: Vec<String> = Capability::ALL.iter().map(|capability| line(capability.row())).collect();
    let page = samples::text(Path::new("../../docs/agent-revisions.md"));
    let table = page.lines().skip_while(|line| !line.starts_with("| since revision |")).skip(2);
    let shown: Vec<&str> = table.take_while(|line| line.starts_with('|')).collect();
    assert!(shown == wanted, "docs/agent-revisions.md must have these rows:\n{}", wanted.join("\n"));
    assert!(page.contains(&format!("This release has revision {}.", AgentRevision::CURRENT)));
}
