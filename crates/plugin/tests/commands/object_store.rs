//! The objects of an API server that accepts writes, for commands that take many steps.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use serde_json::{Value, json};

type Controller = Box<dyn FnMut(&mut Objects) + Send>;

/// The keys are like `services/pgwrite`.
#[derive(Default)]
pub(crate) struct Objects {
    pub(crate) all: BTreeMap<String, Value>,
    /// Each object as it was created.
    pub(crate) created: BTreeMap<String, Value>,
    /// The keys of the deletions, in their order.
    pub(crate) deleted: Vec<String>,
    writes: u64,
}

pub(crate) struct ObjectStore {
    pub(crate) objects: Objects,
    /// Runs after each write.
    pub(crate) controller: Controller,
}

pub(crate) fn merge(object: &mut Value, patch: &Value) {
    let Some(fields) = patch.as_object() else { return object.clone_from(patch) };
    if !object.is_object() {
        *object = json!({});
    }
    for (key, value) in fields {
        if value.is_null() {
            object.as_object_mut().unwrap().remove(key);
        } else {
            merge(&mut object[key], value);
        }
    }
}

impl Objects {
    pub(crate) fn insert(&mut self, kind: &str, mut object: Value) -> Value {
        self.writes += 1;
        let name = object["metadata"]["name"].as_str().unwrap().to_owned();
        let stamp = json!({"uid": format!("{name}-{}", self.writes), "generation": 1, "namespace": "default",
            "resourceVersion": self.writes.to_string(), "creationTimestamp": jiff::Timestamp::now()});
        merge(&mut object["metadata"], &stamp);
        self.all.insert(format!("{kind}/{name}"), object.clone());
        object
    }

    fn list(&self, kind: &str, query: &str) -> Value {
        let selector = query.split('&').find_map(|it| it.strip_prefix("labelSelector=")).unwrap_or_default();
        let selector = selector.replace("%2F", "/");
        let is_selected = |object: &Value| {
            selector.split("%2C").filter(|term| !term.is_empty()).all(|term| match term.split_once("%3D") {
                Some((key, value)) => object["metadata"]["labels"][key] == value,
                None => object["metadata"]["labels"][term].is_string(),
            })
        };
        let of_kind = self.all.iter().filter(|(key, _)| key.split('/').next() == Some(kind));
        json!({"metadata": {}, "items": of_kind.map(|(_, it)| it).filter(|it| is_selected(it)).collect::<Vec<_>>()})
    }

    fn change(&mut self, method: &str, key: &str, body: &Value) -> Option<Value> {
        self.writes += 1;
        let object = self.all.get_mut(key)?;
        let spec = object["spec"].clone();
        match method {
            "PUT" => object.clone_from(body),
            "PATCH" => merge(object, body),
            _ => {
                object["metadata"]["deletionTimestamp"] = json!(jiff::Timestamp::now());
                self.deleted.push(key.to_owned());
            }
        }
        let generation = object["metadata"]["generation"].as_i64()? + i64::from(object["spec"] != spec);
        merge(
            &mut object["metadata"],
            &json!({"generation": generation, "resourceVersion": self.writes.to_string()}),
        );
        let changed = object.clone();
        let is_held = changed["metadata"]["finalizers"].as_array().is_some_and(|it| !it.is_empty());
        if changed["metadata"]["deletionTimestamp"].is_string() && !is_held {
            self.all.remove(key);
        }
        Some(changed)
    }
}

impl ObjectStore {
    pub(crate) fn answer(&mut self, head: &[String], body: impl Read, mut out: impl Write) -> io::Result<()> {
        let length = head.iter().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
        let body: Value = serde_json::from_reader(body.take(length.unwrap_or(0))).unwrap_or_default();
        let words: Vec<&str> = head[0].split(' ').collect();
        let (path, query) = words[1].split_once('?').unwrap_or((words[1], ""));
        let key = path.split_once("/namespaces/default/").map_or("", |(_, key)| key);
        let is_dry = query.contains("dryRun") || !body["dryRun"].is_null();
        let objects = &mut self.objects;
        let found = match words[0] {
            "GET" if !key.contains('/') => Some(objects.list(key, query)),
            "POST" if is_dry => Some(body),
            method if is_dry || method == "GET" => objects.all.get(key).cloned(),
            "POST" => {
                let created = objects.insert(key, body);
                let name = created["metadata"]["name"].as_str().unwrap();
                objects.created.insert(format!("{key}/{name}"), created.clone());
                Some(created)
            }
            method => objects.change(method, key, &body),
        };
        if words[0] != "GET" && !is_dry {
            (self.controller)(objects);
        }
        let missing = json!({"status": "Failure", "message": key, "reason": "NotFound", "code": 404});
        let (code, answer) = found.map_or((404, missing), |found| (200, found));
        write!(out, "HTTP/1.0 {code} X\r\n\r\n{answer}")
    }
}
