//! Checks `spec.podTemplate` (K22). The template may add and replace any field of the pod, except fields that
//! members depend on and fields that give access to the node.

use api::{PostgresClusterSpec, names, names::labels};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use serde_json::Value;

use super::refusal::SpecRefusal;
use crate::host_access::host_access;

pub(super) fn check(
    spec: &PostgresClusterSpec,
    allow_host_access: bool,
) -> Result<Option<PodTemplateSpec>, SpecRefusal> {
    let Some(value) = &spec.pod_template else { return Ok(None) };
    let template: PodTemplateSpec = serde_json::from_value(value.clone())
        .map_err(|error| SpecRefusal::PodTemplate { why: error.to_string() })?;
    let understood = serde_json::to_value(&template).unwrap_or_default();
    if let Some(field) = unknown_field("", value, &understood) {
        return Err(SpecRefusal::PodTemplate { why: format!("{field} is no field of a pod") });
    }
    let pod = template.spec.as_ref();
    let refused = |field| Err(SpecRefusal::PodTemplateField { field });
    if pod.is_some_and(|pod| pod.service_account_name.is_some() || pod.service_account.is_some()) {
        return refused("spec.serviceAccountName");
    }
    if pod.and_then(|pod| pod.restart_policy.as_deref()).is_some_and(|policy| policy != "Always") {
        return refused("spec.restartPolicy");
    }
    if pod.is_some_and(|pod| pod.hostname.is_some() || pod.subdomain.is_some()) {
        return refused("spec.hostname or spec.subdomain");
    }
    let labels = template.metadata.as_ref().and_then(|metadata| metadata.labels.as_ref());
    let reserved = [labels::CLUSTER, labels::POOL, labels::ROLE];
    if labels.is_some_and(|labels| reserved.iter().any(|key| labels.contains_key(*key))) {
        return refused("metadata.labels role, matriarch.dev/cluster or matriarch.dev/pool");
    }
    let main = pod.into_iter().flat_map(|pod| &pod.containers).find(|one| one.name == names::CONTAINER);
    if main.is_some_and(|main| main.command.is_some() || main.args.is_some()) {
        return refused("the command of container postgres");
    }
    let mut variables = main.into_iter().flat_map(|main| main.env.iter().flatten());
    if variables.any(|it| [names::POOL_VARIABLE, names::POOL_ROLE_VARIABLE].contains(&it.name.as_str())) {
        return refused("the environment variable MATRIARCH_POOL or MATRIARCH_POOL_ROLE");
    }
    if !allow_host_access {
        let fields = host_access(&template);
        if !fields.is_empty() {
            return Err(SpecRefusal::HostAccess { fields: fields.join(", ") });
        }
    }
    Ok(Some(template))
}

/// Returns the path of the first field that deserialization dropped, such as a misspelled field. `written` is
/// the user's JSON, and `understood` is the same JSON after parsing and serializing it again.
fn unknown_field(path: &str, written: &Value, understood: &Value) -> Option<String> {
    let says_nothing = |value: &Value| match value {
        Value::Null => true,
        Value::Object(fields) => fields.is_empty(),
        Value::Array(items) => items.is_empty(),
        _ => false,
    };
    match (written, understood) {
        (Value::Object(written), Value::Object(understood)) => {
            written.iter().filter(|(_, value)| !says_nothing(value)).find_map(|(name, value)| {
                let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                match understood.get(name) {
                    Some(understood) => unknown_field(&path, value, understood),
                    None => Some(path),
                }
            })
        }
        (Value::Array(written), Value::Array(understood)) => {
            written.iter().zip(understood).enumerate().find_map(|(index, (written, understood))| {
                unknown_field(&format!("{path}[{index}]"), written, understood)
            })
        }
        _ => None,
    }
}
