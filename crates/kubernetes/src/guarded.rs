//! Keeps one object that cannot be parsed from failing the list, watch or write that returns it.
//!
//! The API server accepts custom resources that our types do not, such as one whose free-form field is nested
//! hundreds of levels deep. kube's `DeserializeGuard` fails on that one too, and keeps nothing but the metadata.

mod bounded_json;

use std::borrow::Cow;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

/// Use this in place of `K` in every list and watch of a custom resource, also of its metadata alone.
#[derive(Clone, Debug)]
pub struct Guarded<K>(pub Result<K, Box<Unreadable>>);

#[derive(Clone, Debug)]
pub struct Unreadable {
    /// Without `managedFields`.
    pub metadata: ObjectMeta,
    /// Names the field, and what is wrong with it.
    pub reason: String,
    json: Value,
}

impl Unreadable {
    /// The object with those fields of `spec` and `status` that can be parsed. `required` has placeholders for the
    /// fields that no spec can lack. The result identifies the object and shows its state; never apply it.
    pub fn outline<K: DeserializeOwned>(&self, required: &Value) -> Option<K> {
        let mut outline = json!({"metadata": self.metadata, "spec": required});
        for part in ["spec", "status"] {
            for (name, value) in self.json.get(part).and_then(Value::as_object).into_iter().flatten() {
                let with = |value: &Value| {
                    let mut larger = outline.clone();
                    let fields = larger.as_object_mut()?.entry(part).or_insert_with(|| json!({}));
                    fields.as_object_mut()?.insert(name.clone(), value.clone());
                    K::deserialize(&larger).is_ok().then_some(larger)
                };
                // One bad condition must not hide the others.
                let readable_items = || {
                    let items = value.as_array()?.iter().filter(|item| with(&json!([item])).is_some());
                    with(&items.cloned().collect())
                };
                if let Some(larger) = with(value).or_else(readable_items) {
                    outline = larger;
                }
            }
        }
        K::deserialize(outline).ok()
    }

    pub fn status<T: DeserializeOwned>(&self) -> Option<T> {
        T::deserialize(self.json.get("status")?).ok()
    }
}

impl<'de, K: DeserializeOwned> Deserialize<'de> for Guarded<K> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (mut json, too_deep) = bounded_json::read(from)?;
        let reason = match (too_deep, serde_path_to_error::deserialize(&json)) {
            (Some(field), _) => format!("{field}: is nested deeper than {} levels", bounded_json::MAX_DEPTH),
            (None, Ok(object)) => return Ok(Self(Ok(object))),
            (None, Err(error)) => error.to_string(),
        };
        let metadata = json.get_mut("metadata").ok_or_else(|| D::Error::missing_field("metadata"))?;
        if let Some(fields) = metadata.as_object_mut() {
            fields.remove("managedFields");
        }
        let metadata = ObjectMeta::deserialize(&*metadata).map_err(D::Error::custom)?;
        Ok(Self(Err(Box::new(Unreadable { metadata, reason, json }))))
    }
}

impl<K: Serialize> Serialize for Guarded<K> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            Ok(object) => object.serialize(to),
            Err(unreadable) => Err(serde::ser::Error::custom(&unreadable.reason)),
        }
    }
}

impl<K: Resource> Resource for Guarded<K> {
    type DynamicType = K::DynamicType;
    type Scope = K::Scope;

    fn kind(of: &K::DynamicType) -> Cow<'_, str> {
        K::kind(of)
    }

    fn group(of: &K::DynamicType) -> Cow<'_, str> {
        K::group(of)
    }

    fn version(of: &K::DynamicType) -> Cow<'_, str> {
        K::version(of)
    }

    fn plural(of: &K::DynamicType) -> Cow<'_, str> {
        K::plural(of)
    }

    fn metadata_api() -> bool {
        K::metadata_api()
    }

    fn meta(&self) -> &ObjectMeta {
        self.0.as_ref().map_or_else(|unreadable| &unreadable.metadata, K::meta)
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.0.as_mut().map_or_else(|unreadable| &mut unreadable.metadata, K::meta_mut)
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Service;
    use kube::ResourceExt as _;
    use kube::core::{ObjectList, PartialObjectMeta, WatchEvent};

    use super::*;

    fn nested(depth: usize) -> String {
        format!("{}1{}", r#"{"a":["#.repeat(depth), "]}".repeat(depth))
    }

    #[test]
    fn a_list_and_a_watch_go_on_after_an_unreadable_object() {
        let metadata = format!(r#"{{"name":"deep","managedFields":[{{"fieldsV1":{}}}]}}"#, nested(5000));
        let deep = format!(r#"{{"metadata":{metadata},"spec":{{"free":{}}}}}"#, nested(5000));
        let wrong =
            r#"{"metadata":{"name":"wrong"},"spec":{"ports":[{"port":"x"},{"port":1}],"type":"NodePort"}}"#;
        let list =
            format!(r#"{{"metadata":{{}},"items":[{deep},{wrong},{{"metadata":{{"name":"good"}}}}]}}"#);
        let list: ObjectList<Guarded<Service>> = serde_json::from_str(&list).unwrap();
        assert_eq!(list.iter().map(Guarded::name_any).collect::<Vec<_>>(), ["deep", "wrong", "good"]);
        let [Guarded(Err(first)), Guarded(Err(second)), Guarded(Ok(_))] = &list.items[..] else { panic!() };
        assert_eq!(first.reason, "spec.free: is nested deeper than 64 levels");
        assert!(second.reason.starts_with("spec.ports[0].port: "), "{}", second.reason);
        let spec = second.outline::<Service>(&json!({})).unwrap().spec.unwrap();
        assert_eq!((spec.ports.unwrap().len(), spec.type_.as_deref()), (1, Some("NodePort")));

        let event = format!(r#"{{"type":"ADDED","object":{{"metadata":{metadata}}}}}"#);
        let event: WatchEvent<Guarded<PartialObjectMeta<Service>>> = serde_json::from_str(&event).unwrap();
        assert!(matches!(event, WatchEvent::Added(object) if object.name_any() == "deep"));
    }
}
