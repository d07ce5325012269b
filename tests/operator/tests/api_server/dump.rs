//! Dumps a namespace so that equivalent clusters compare equal: placeholders replace UIDs, addresses, times
//! and random data.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde_json::{Map, Value};

use crate::world::{self, KINDS, OperatorWorld};

/// Irrelevant fields that differ between equivalent clusters.
const IGNORED_FIELDS: [&str; 10] = [
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "lastTransitionTime",
    "renewTime",
    "acquireTime",
    "managedFields",
    "clusterIP",
    "clusterIPs",
    "selfLink",
];

/// Objects by kind and name.
pub(crate) type Dump = BTreeMap<String, Value>;

pub(crate) async fn dump(world: &OperatorWorld) -> Dump {
    let mut objects = BTreeMap::new();
    for kind in KINDS {
        for mut object in world.all(&kind).await {
            let name = object["metadata"]["name"].as_str().unwrap().to_owned();
            // Items of a list have no `kind`.
            object["kind"] = kind.kind.into();
            objects.insert(format!("{}/{name}", kind.kind), object);
        }
    }
    // Kubernetes creates these two objects in every namespace.
    objects.remove("ServiceAccount/default");
    objects.remove("ConfigMap/kube-root-ca.crt");
    objects.retain(|key, object| {
        let labels = &object["metadata"]["labels"];
        !key.starts_with("EndpointSlice/") || labels[api::names::labels::SLICE_MANAGED_BY] == api::MANAGED_BY
    });
    let placeholders = Placeholders::of(world, &objects);
    let mut normalized = Dump::new();
    for (key, object) in objects {
        let mut object = normalize(&placeholders, object);
        // Endpoints were ordered by their random addresses. Those are placeholders now, so sort again.
        if let Some(endpoints) = object["endpoints"].as_array_mut() {
            endpoints.sort_by_key(ToString::to_string);
        }
        normalized.insert(key, object);
    }
    normalized
}

/// Returns an empty string if the dumps are equal.
pub(crate) fn difference(one: &Dump, other: &Dump) -> String {
    let mut report = String::new();
    let keys: std::collections::BTreeSet<&String> = one.keys().chain(other.keys()).collect();
    for key in keys {
        match (one.get(key), other.get(key)) {
            (Some(one), Some(other)) => compare(key, one, other, &mut report),
            (one, _) => {
                let side = if one.is_some() { "first" } else { "second" };
                let _ = writeln!(report, "{key} is only in the {side} one");
            }
        }
    }
    report
}

fn compare(at: &str, one: &Value, other: &Value, report: &mut String) {
    if one == other {
        return;
    }
    if let (Value::Object(one), Value::Object(other)) = (one, other) {
        let keys: std::collections::BTreeSet<&String> = one.keys().chain(other.keys()).collect();
        for key in keys {
            let (one, other) = (one.get(key).unwrap_or(&Value::Null), other.get(key).unwrap_or(&Value::Null));
            compare(&format!("{at}.{key}"), one, other, report);
        }
    } else {
        let short = |value: &Value| value.to_string().chars().take(400).collect::<String>();
        let _ = writeln!(report, "{at}: {}  |  {}", short(one), short(other));
    }
}

/// Texts that differ between runs, and their placeholders.
struct Placeholders(Vec<(String, String)>);

impl Placeholders {
    fn of(world: &OperatorWorld, objects: &BTreeMap<String, Value>) -> Self {
        let mut placeholders = vec![(world.namespace.clone(), "<namespace>".to_owned())];
        let mut add = |found: &Value, placeholder: String| {
            if let Some(found) = found.as_str().filter(|found| !found.is_empty()) {
                placeholders.push((found.to_owned(), placeholder));
            }
        };
        for (key, object) in objects {
            add(&object["metadata"]["uid"], format!("<uid of {key}>"));
            add(&object["status"]["podIP"], format!("<address of {key}>"));
            let annotations = &object["metadata"]["annotations"];
            add(&annotations["matriarch.dev/made-for"], "<digest>".to_owned());
            add(&object["metadata"]["labels"]["controller-revision-hash"], "<revision>".to_owned());
            let template = &object["spec"]["template"]["metadata"]["annotations"];
            add(&template[api::names::labels::TEMPLATE_HASH], "<template>".to_owned());
            if let Some(password) = object["data"]["password"].as_str() {
                add(&Value::from(decode(password)), format!("<password of {key}>"));
            }
        }
        Self(placeholders)
    }

    fn replace(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (found, placeholder) in &self.0 {
            text = text.replace(found, placeholder);
        }
        strip_pem_bodies(&replace_uids(&text))
    }
}

fn normalize(placeholders: &Placeholders, value: Value) -> Value {
    match value {
        Value::Object(map) => Value::Object(normalize_map(placeholders, map)),
        Value::Array(items) => {
            Value::Array(items.into_iter().map(|item| normalize(placeholders, item)).collect())
        }
        Value::String(text) => Value::String(placeholders.replace(&text)),
        other => other,
    }
}

fn normalize_map(placeholders: &Placeholders, map: Map<String, Value>) -> Map<String, Value> {
    let secret = map.get("kind").is_some_and(|kind| kind == world::SECRET.kind);
    // Ignore the status of these kinds, because Kubernetes writes it asynchronously.
    let foreign = [world::POD, world::STATEFUL_SET, world::BUDGET, world::CLAIM]
        .iter()
        .any(|kind| map.get("kind").is_some_and(|there| there == kind.kind));
    let mut normalized = Map::new();
    for (key, value) in map {
        if IGNORED_FIELDS.contains(&key.as_str()) || (foreign && key == "status") {
            continue;
        }
        let value = match value {
            Value::Object(data) if secret && key == "data" => {
                let decoded = data
                    .into_iter()
                    .map(|(key, value)| (key, Value::String(decode(value.as_str().unwrap_or_default()))));
                Value::Object(decoded.collect())
            }
            other => other,
        };
        normalized.insert(key, normalize(placeholders, value));
    }
    normalized
}

fn decode(base64: &str) -> String {
    let bytes: k8s_openapi::ByteString = serde_json::from_value(Value::from(base64)).unwrap();
    String::from_utf8(bytes.0).unwrap()
}

/// Replaces the UIDs that have no entry in `Placeholders`. They belong to deleted objects.
fn replace_uids(text: &str) -> String {
    let is_uid = |word: &str| {
        word.len() == 36
            && word.bytes().enumerate().all(|(at, byte)| match at {
                8 | 13 | 18 | 23 => byte == b'-',
                _ => byte.is_ascii_hexdigit(),
            })
    };
    let mut plain = text.to_owned();
    let ends = |c: char| !(c.is_ascii_hexdigit() || c == '-');
    for word in text.split(ends).filter(|word| is_uid(word)) {
        plain = plain.replace(word, "<former uid>");
    }
    plain
}

/// Removes the content of PEM blocks, because only the number of certificates in a bundle matters.
fn strip_pem_bodies(text: &str) -> String {
    let mut plain = String::new();
    let mut inside = false;
    for line in text.split_inclusive('\n') {
        if line.starts_with("-----BEGIN ") {
            inside = true;
            plain.push_str(line.trim_end());
        } else if line.starts_with("-----END ") {
            inside = false;
        } else if !inside {
            plain.push_str(line);
        }
    }
    plain
}
