//! Checks that the committed CRDs match the code and are small, and that every spec field is bounded (K23).

use serde_json::Value;

/// Relative to the package's directory, where cargo runs tests.
const CHECKED_IN: &str = "../../crds";

#[test]
fn the_checked_in_files_are_the_generated_ones() {
    for crd in api::crds() {
        let path = format!("{CHECKED_IN}/{}.yaml", crd.spec.names.plural);
        let checked_in = std::fs::read_to_string(path).unwrap_or_default();
        let generated = serde_yaml::to_string(&crd).expect("a definition is plain data");
        assert!(checked_in == format!("---\n{generated}"), "crds/ is out of date; run: cargo xtask crd");
    }
}

#[test]
fn the_definition_is_small() {
    for crd in api::crds() {
        let size = serde_json::to_string(&crd).unwrap().len();
        assert!(size < 200_000, "{size} bytes of compact JSON");
    }
}

fn rules(path: &str, schema: &Value) -> Vec<(String, String)> {
    let own = schema["x-kubernetes-validations"].as_array().into_iter().flatten();
    let mut all: Vec<_> =
        own.map(|rule| (path.to_owned(), rule["rule"].as_str().unwrap_or_default().to_owned())).collect();
    for (name, inner) in schema["properties"].as_object().into_iter().flatten() {
        all.extend(rules(&format!("{path}.{name}"), inner));
    }
    for key in ["items", "additionalProperties"] {
        if schema[key].is_object() {
            all.extend(rules(&format!("{path}[]"), &schema[key]));
        }
    }
    all
}

#[test]
fn k23_nothing_is_immutable_before_there_is_data() {
    const ONCE_THERE_IS_DATA: &str = "!has(self.status) || !has(self.status.systemIdentifier) || (";
    let crd = serde_json::to_value(&api::crds()[0]).unwrap();
    let all = rules("", &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]);
    let transitions: Vec<_> = all.iter().filter(|(_, rule)| rule.contains("oldSelf")).collect();
    for (path, rule) in &transitions {
        assert!(path.is_empty() && rule.starts_with(ONCE_THERE_IS_DATA), "{path}: {rule}");
    }
    for field in ["version", "bootstrap"] {
        let field = format!("oldSelf.spec.{field}");
        assert!(
            transitions.iter().any(|(_, rule)| rule.contains(&field)),
            "{field} stays once there is data"
        );
    }
    let spec = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"];
    let init = &spec["properties"]["bootstrap"]["properties"]["init"]["properties"];
    for field in init.as_object().unwrap().keys() {
        let compared = format!("== oldSelf.spec.bootstrap.init.{field} ");
        assert_eq!(transitions.iter().any(|(_, rule)| rule.contains(&compared)), field != "sql", "{field}");
    }
}

#[test]
fn every_property_of_the_spec_is_described_and_bounded() {
    for crd in api::crds() {
        let crd = serde_json::to_value(&crd).unwrap();
        let spec = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"];
        for (name, property) in spec["properties"].as_object().unwrap() {
            assert!(property["description"].is_string(), "spec.{name} has no description");
        }
        bounded("spec", spec);
    }
}

fn bounded(path: &str, schema: &Value) {
    let has = |key: &str| schema.get(key).is_some();
    match schema["type"].as_str() {
        Some("string") => assert!(has("maxLength") || has("enum") || has("format"), "{path}: no maxLength"),
        Some("array") => {
            assert!(has("maxItems"), "{path}: no maxItems");
            bounded(&format!("{path}[]"), &schema["items"]);
        }
        Some("object") => {
            if has("additionalProperties") {
                assert!(has("maxProperties"), "{path}: no maxProperties");
                bounded(&format!("{path}.*"), &schema["additionalProperties"]);
            }
            for (name, inner) in schema["properties"].as_object().into_iter().flatten() {
                bounded(&format!("{path}.{name}"), inner);
            }
        }
        _ => {}
    }
}

#[test]
fn defaults_of_the_schema_are_those_of_the_code() {
    let least: api::PostgresCluster = serde_yaml::from_str(
        "apiVersion: matriarch.dev/v1alpha1\nkind: PostgresCluster\nmetadata: {name: pg}\nspec: {storage: {size: 10Gi}}",
    )
    .unwrap();
    assert_eq!(least.spec.instances, 3);
    assert_eq!(least.spec.durability, api::Durability::default());
    let crd = serde_json::to_value(&api::crds()[0]).unwrap();
    let spec = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"];
    let value = serde_json::to_value(&least.spec).unwrap();
    for (name, property) in spec.as_object().unwrap() {
        if let Some(default) = property.get("default") {
            assert_eq!(default, &value[name], "spec.{name}");
        }
    }
}

#[test]
fn a_new_object_says_that_nobody_has_observed_it() {
    for crd in api::crds() {
        let crd = serde_json::to_value(&crd).unwrap();
        let status = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["status"];
        assert_eq!(status["default"]["observedGeneration"], -1);
        assert_eq!(status["properties"]["observedGeneration"]["type"], "integer");
    }
}

/// One condition too many would fail the whole write of the status.
#[test]
fn the_status_has_room_for_a_condition_of_every_type() {
    let crd = serde_json::to_value(&api::crds()[0]).unwrap();
    let status = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["status"];
    let limit = status["properties"]["conditions"]["maxItems"].as_u64().unwrap();
    let types = api::health::Kind::ALL.len();
    assert!(limit >= types as u64, "status.conditions has room for {limit} of {types} types");
}
