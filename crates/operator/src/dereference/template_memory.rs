//! The pod templates that the operator stores in a ConfigMap, so that it can roll back a bad one (K12).

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ConfigMap, PodTemplateSpec};

pub const LAST_GOOD: &str = "good.json";
const GIVEN_UP_HASH: &str = "bad-hash";
const GIVEN_UP_REASON: &str = "bad-why";
const GIVEN_UP_REFERENCES: &str = "bad-references";

/// Whether this key of the ConfigMap belongs to the memory of any pool.
pub fn is_memory_key(key: &str) -> bool {
    [LAST_GOOD, GIVEN_UP_HASH, GIVEN_UP_REASON, GIVEN_UP_REFERENCES].iter().any(|it| key.ends_with(it))
}

/// The last good templates of all pools.
pub(super) fn all_last_good(map: Option<&ConfigMap>) -> Vec<PodTemplateSpec> {
    let entries = map.into_iter().flat_map(|map| map.data.iter().flatten());
    let good = entries.filter(|(key, _)| key.ends_with(LAST_GOOD));
    good.filter_map(|(_, text)| serde_json::from_str(text).ok()).collect()
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct TemplateMemory {
    /// The last template with which every member was ready.
    pub last_good: Option<PodTemplateSpec>,
    pub given_up: Option<GivenUpTemplate>,
}

/// A template that was rolled back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GivenUpTemplate {
    pub hash: String,
    pub why: String,
    /// The versions of the ConfigMaps and Secrets that the template refers to. When they change, the template
    /// is tried again. `None` if the rollback was stored by an older operator version without this field.
    pub references: Option<String>,
}

impl TemplateMemory {
    /// Reads the ConfigMap's data. A stored template that cannot be parsed counts as absent.
    pub fn from_data(data: &BTreeMap<String, String>) -> Self {
        let given_up = data.get(GIVEN_UP_HASH).map(|hash| GivenUpTemplate {
            hash: hash.clone(),
            why: data.get(GIVEN_UP_REASON).cloned().unwrap_or_default(),
            references: data.get(GIVEN_UP_REFERENCES).cloned(),
        });
        Self {
            last_good: data.get(LAST_GOOD).and_then(|text| serde_json::from_str(text).ok()),
            // An earlier release also stored a rollback for a pod that was merely waiting for a node.
            given_up: given_up.filter(|given_up| !given_up.why.contains(": Unschedulable: ")),
        }
    }

    pub fn to_data(&self) -> BTreeMap<String, String> {
        let mut data = BTreeMap::new();
        if let Some(text) = self.last_good.as_ref().and_then(|template| serde_json::to_string(template).ok())
        {
            data.insert(LAST_GOOD.to_owned(), text);
        }
        if let Some(GivenUpTemplate { hash, why, references }) = &self.given_up {
            data.insert(GIVEN_UP_HASH.to_owned(), hash.clone());
            data.insert(GIVEN_UP_REASON.to_owned(), why.clone());
            data.extend(references.clone().map(|versions| (GIVEN_UP_REFERENCES.to_owned(), versions)));
        }
        data
    }
}
