//! The ConfigMaps and Secrets that `spec.podTemplate` names.
//!
//! The operator rolls back a pod template whose pods fail. That template may work later, once a ConfigMap or
//! Secret that it names is created or corrected. So the operator stores the resourceVersions of these
//! objects, and retries the template when a version changes (K12).

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kubernetes::{CallError, Calls, Object};
use serde_json::Value;

#[derive(Debug, Default, PartialEq, Eq)]
struct ReferencedObjects {
    config_maps: BTreeSet<String>,
    secrets: BTreeSet<String>,
}

impl ReferencedObjects {
    fn collect(&mut self, part: &Value) {
        let fields = match part {
            Value::Object(fields) => fields,
            Value::Array(items) => return items.iter().for_each(|item| self.collect(item)),
            _ => return,
        };
        for (field, value) in fields {
            let name = |of: &Value| of.get("name").or(of.get("secretName"))?.as_str().map(str::to_owned);
            match field.as_str() {
                "configMap" | "configMapRef" | "configMapKeyRef" => self.config_maps.extend(name(value)),
                "secret" | "secretRef" | "secretKeyRef" => self.secrets.extend(name(value)),
                "imagePullSecrets" => {
                    self.secrets.extend(value.as_array().into_iter().flatten().filter_map(name));
                }
                _ => self.collect(value),
            }
        }
    }
}

/// The resourceVersions of the ConfigMaps and Secrets that a pod template names, joined into one string.
pub(super) async fn read_versions(
    calls: &Calls,
    namespace: &str,
    template: Option<&Value>,
) -> Result<String, CallError> {
    let mut names = ReferencedObjects::default();
    if let Some(template) = template {
        names.collect(template);
    }
    let mut versions = Vec::new();
    for name in &names.config_maps {
        versions.push(read_version::<ConfigMap>(calls, namespace, name).await?);
    }
    for name in &names.secrets {
        versions.push(read_version::<Secret>(calls, namespace, name).await?);
    }
    Ok(versions.join(" "))
}

async fn read_version<K: Object>(calls: &Calls, namespace: &str, name: &str) -> Result<String, CallError> {
    let object = calls.get::<K>(namespace, name).await?;
    let version = object.and_then(|object| object.meta().resource_version.clone());
    Ok(format!("{name}:{}", version.unwrap_or_default()))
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
        assert_eq!(names.config_maps.into_iter().collect::<Vec<_>>(), ["all", "mounted", "other"]);
        assert_eq!(
            names.secrets.into_iter().collect::<Vec<_>>(),
            ["keytab", "more", "one", "projected", "pull"]
        );
    }
}
