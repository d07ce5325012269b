//! The ConfigMaps and Secrets that `spec.podTemplate` names.
//!
//! The operator rolls back a pod template whose pods fail. That template may work later, once a ConfigMap or
//! Secret that it names is created or corrected. So the operator stores the resourceVersions of these
//! objects, and retries the template when a version changes (K12).
//!
//! A running pod outlives these objects, but its successor needs them. So this module also finds the missing ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use k8s_openapi::api::core::v1::{ConfigMap, PodTemplateSpec, Secret};
use kubernetes::{CallError, Calls};
use serde_json::Value;

/// Kubernetes itself keeps this ConfigMap in every namespace.
const ROOT_CA: &str = "kube-root-ca.crt";

/// Stored versions list the objects in this order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reference {
    ConfigMap(String),
    Secret(String),
}

impl Reference {
    fn name(&self) -> &str {
        let (Self::ConfigMap(name) | Self::Secret(name)) = self;
        name
    }
}

/// An object, or a key in it, without which the kubelet does not start a pod.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodRequirement {
    pub object: Reference,
    pub key: Option<String>,
}

impl PodRequirement {
    pub fn all_of(template: &PodTemplateSpec) -> BTreeSet<Self> {
        let mut found = ReferencedObjects::default();
        found.collect(&serde_json::to_value(template).unwrap_or_default());
        found.required
    }
}

impl fmt::Display for PodRequirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(key) = &self.key {
            write!(f, "the key {key} of ")?;
        }
        match &self.object {
            Reference::ConfigMap(name) => write!(f, "the ConfigMap {name}"),
            Reference::Secret(name) => write!(f, "the Secret {name}"),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct ObservedReferences {
    /// The resourceVersions of the objects that `spec.podTemplate` names, joined into one string.
    pub versions: String,
    /// What `spec.podTemplate` or a last good template requires in vain.
    pub missing: BTreeSet<PodRequirement>,
}

#[derive(Debug, Default)]
struct ReferencedObjects {
    named: BTreeSet<Reference>,
    required: BTreeSet<PodRequirement>,
}

impl ReferencedObjects {
    fn collect(&mut self, part: &Value) {
        let fields = match part {
            Value::Object(fields) => fields,
            Value::Array(items) => return items.iter().for_each(|item| self.collect(item)),
            _ => return,
        };
        for (field, value) in fields {
            match field.as_str() {
                "configMap" | "configMapRef" | "configMapKeyRef" => self.add(Reference::ConfigMap, value),
                "secret" | "secretRef" | "secretKeyRef" => self.add(Reference::Secret, value),
                // The kubelet only warns about a missing pull secret.
                "imagePullSecrets" => {
                    let names = value.as_array().into_iter().flatten().filter_map(name_in);
                    self.named.extend(names.map(Reference::Secret));
                }
                _ => self.collect(value),
            }
        }
    }

    fn add(&mut self, kind: fn(String) -> Reference, source: &Value) {
        let Some(object) = name_in(source).map(kind) else { return };
        if source.get("optional") != Some(&Value::Bool(true)) && object.name() != ROOT_CA {
            let items = source.get("items").and_then(Value::as_array).into_iter().flatten();
            let keys = items.chain([source]).filter_map(|it| it.get("key")?.as_str());
            for key in keys.map(Some).chain([None]) {
                self.required.insert(PodRequirement { object: object.clone(), key: key.map(str::to_owned) });
            }
        }
        self.named.insert(object);
    }
}

fn name_in(source: &Value) -> Option<String> {
    source.get("name").or(source.get("secretName"))?.as_str().map(str::to_owned)
}

/// Reads what `spec.podTemplate` names, and what the `earlier` templates require.
pub(super) async fn read(
    calls: &Calls,
    namespace: &str,
    template: Option<&Value>,
    earlier: &[PodTemplateSpec],
) -> Result<ObservedReferences, CallError> {
    let mut found = ReferencedObjects::default();
    if let Some(template) = template {
        found.collect(template);
    }
    let ReferencedObjects { named, mut required } = found;
    required.extend(earlier.iter().flat_map(PodRequirement::all_of));
    let mut wanted = named.clone();
    wanted.extend(required.iter().map(|it| it.object.clone()));
    let mut existing = BTreeMap::new();
    for object in wanted {
        existing.extend(read_outline(calls, namespace, &object).await?.map(|outline| (object, outline)));
    }
    let version_of = |object: &Reference| {
        let version = existing.get(object).and_then(|outline| outline.version.as_deref());
        format!("{}:{}", object.name(), version.unwrap_or_default())
    };
    let is_missing = |PodRequirement { object, key }: &PodRequirement| {
        existing.get(object).is_none_or(|outline| key.as_ref().is_some_and(|key| !outline.keys.contains(key)))
    };
    Ok(ObservedReferences {
        versions: named.iter().map(version_of).collect::<Vec<_>>().join(" "),
        missing: required.into_iter().filter(is_missing).collect(),
    })
}

/// A ConfigMap or Secret without its values.
struct ObjectOutline {
    version: Option<String>,
    keys: BTreeSet<String>,
}

async fn read_outline(
    calls: &Calls,
    namespace: &str,
    object: &Reference,
) -> Result<Option<ObjectOutline>, CallError> {
    Ok(match object {
        Reference::ConfigMap(name) => calls.get::<ConfigMap>(namespace, name).await?.map(|map| {
            let binary = map.binary_data.unwrap_or_default().into_keys();
            let keys = map.data.unwrap_or_default().into_keys().chain(binary).collect();
            ObjectOutline { version: map.metadata.resource_version, keys }
        }),
        Reference::Secret(name) => calls.get::<Secret>(namespace, name).await?.map(|secret| ObjectOutline {
            version: secret.metadata.resource_version,
            keys: secret.data.unwrap_or_default().into_keys().collect(),
        }),
    })
}

/// The operator does not read that Secret, so it goes by the members' reports.
pub(super) fn find_member_without_hba_secret(cluster: &api::PostgresCluster) -> Option<String> {
    cluster.spec.postgres.hba_secret.as_ref()?;
    cluster.status.as_ref()?.leader.members.iter().find_map(|member| {
        let (code, _) = member.refusal()?;
        (code == api::RefusalCode::HbaSecret).then(|| member.name.clone())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_kind_of_reference_is_found() {
        let template = json!({"metadata": {"name": "no"}, "spec": {
            "imagePullSecrets": [{"name": "pull"}],
            "volumes": [
                {"name": "no", "configMap": {"name": "mounted"}},
                {"name": "no", "secret": {"secretName": "keytab"}},
                {"name": "no", "projected": {"sources": [{"secret": {"name": "projected"}}]}},
            ],
            "containers": [{"name": "no",
                "envFrom": [{"configMapRef": {"name": "all"}}, {"secretRef": {"name": "more"}}],
                "env": [{"name": "no", "valueFrom": {"secretKeyRef": {"name": "one", "key": "a"}}},
                    {"name": "no", "valueFrom": {"configMapKeyRef": {"name": "other", "key": "a"}}}]}],
        }});
        let mut names = ReferencedObjects::default();
        names.collect(&template);
        let maps = ["all", "mounted", "other"].map(|name| Reference::ConfigMap(name.into()));
        let secrets =
            ["keytab", "more", "one", "projected", "pull"].map(|name| Reference::Secret(name.into()));
        assert_eq!(Vec::from_iter(names.named), [&maps[..], &secrets[..]].concat());
    }
}
