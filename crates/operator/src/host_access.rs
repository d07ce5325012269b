//! Finds the fields of a pod template that give the pod access to its node.
//!
//! These are the fields that the pod security standard `baseline` forbids. The operator creates pods with its
//! own rights, not the user's. Without this check, any user who may create a PostgresCluster could become
//! root on a node. The tests are in `tests/reconciliation/pod_template.rs`.

use k8s_openapi::api::core::v1::PodTemplateSpec;
use serde_json::Value;

/// Which values a field may have without giving access to the node.
#[derive(Clone, Copy)]
enum Harmless {
    /// The field must be absent.
    Never,
    /// Only `false`, 0 and the empty string, which mean the same as a missing field.
    Unset,
    /// Only these strings.
    Texts(&'static [&'static str]),
}

const PROFILES: Harmless = Harmless::Texts(&["RuntimeDefault", "Localhost"]);

/// Fields of a pod's spec; `[]` stands for each item of a list.
const POD: [(&str, Harmless); 5] = [
    ("hostNetwork", Harmless::Unset),
    ("hostPID", Harmless::Unset),
    ("hostIPC", Harmless::Unset),
    ("volumes[].hostPath.path", Harmless::Never),
    (
        "securityContext.sysctls[].name",
        Harmless::Texts(&[
            "kernel.shm_rmid_forced",
            "net.ipv4.ip_local_port_range",
            "net.ipv4.ip_local_reserved_ports",
            "net.ipv4.ip_unprivileged_port_start",
            "net.ipv4.ping_group_range",
            "net.ipv4.tcp_fin_timeout",
            "net.ipv4.tcp_keepalive_intvl",
            "net.ipv4.tcp_keepalive_probes",
            "net.ipv4.tcp_keepalive_time",
            "net.ipv4.tcp_syncookies",
        ]),
    ),
];

/// Fields of a container. A probe or hook with a `host` makes the node's kubelet connect to that host.
const CONTAINER: [(&str, Harmless); 14] = [
    ("securityContext.privileged", Harmless::Unset),
    (
        "securityContext.capabilities.add[]",
        Harmless::Texts(&[
            "AUDIT_WRITE",
            "CHOWN",
            "DAC_OVERRIDE",
            "FOWNER",
            "FSETID",
            "KILL",
            "MKNOD",
            "NET_BIND_SERVICE",
            "SETFCAP",
            "SETGID",
            "SETPCAP",
            "SETUID",
            "SYS_CHROOT",
        ]),
    ),
    ("securityContext.procMount", Harmless::Texts(&["Default"])),
    ("ports[].hostPort", Harmless::Unset),
    ("livenessProbe.httpGet.host", Harmless::Unset),
    ("livenessProbe.tcpSocket.host", Harmless::Unset),
    ("readinessProbe.httpGet.host", Harmless::Unset),
    ("readinessProbe.tcpSocket.host", Harmless::Unset),
    ("startupProbe.httpGet.host", Harmless::Unset),
    ("startupProbe.tcpSocket.host", Harmless::Unset),
    ("lifecycle.postStart.httpGet.host", Harmless::Unset),
    ("lifecycle.postStart.tcpSocket.host", Harmless::Unset),
    ("lifecycle.preStop.httpGet.host", Harmless::Unset),
    ("lifecycle.preStop.tcpSocket.host", Harmless::Unset),
];

/// Fields that exist in both a pod's spec and a container.
const BOTH: [(&str, Harmless); 6] = [
    ("securityContext.windowsOptions.hostProcess", Harmless::Unset),
    ("securityContext.seccompProfile.type", PROFILES),
    ("securityContext.appArmorProfile.type", PROFILES),
    (
        "securityContext.seLinuxOptions.type",
        Harmless::Texts(&["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"]),
    ),
    ("securityContext.seLinuxOptions.user", Harmless::Unset),
    ("securityContext.seLinuxOptions.role", Harmless::Unset),
];

const CONTAINERS: [&str; 3] = ["initContainers[]", "containers[]", "ephemeralContainers[]"];

/// The older way to choose an AppArmor profile: an annotation for each container.
const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";

impl Harmless {
    fn admits(self, value: &Value) -> bool {
        match self {
            Self::Never => false,
            Self::Unset => match value {
                Value::Bool(value) => !value,
                Value::Number(number) => number.as_i64() == Some(0),
                Value::String(text) => text.is_empty(),
                _ => false,
            },
            Self::Texts(texts) => value.as_str().is_some_and(|text| texts.contains(&text)),
        }
    }
}

/// Lists every field of the template that gives access to the node, as `path: value`.
pub fn host_access(template: &PodTemplateSpec) -> Vec<String> {
    let template = serde_json::to_value(template).unwrap_or_default();
    let mut found = Vec::new();
    if let Some(annotations) = template.pointer("/metadata/annotations").and_then(Value::as_object) {
        for (name, profile) in annotations.iter().filter(|(name, _)| name.starts_with(APP_ARMOR)) {
            let profile = profile.as_str().unwrap_or_default();
            if !["", "runtime/default"].contains(&profile) && !profile.starts_with("localhost/") {
                found.push(format!("metadata.annotations[{name}]: {profile}"));
            }
        }
    }
    let Some(pod) = template.get("spec") else { return found };
    let containers = CONTAINERS.iter().flat_map(|kind| values(pod, "spec", kind));
    let places = containers.map(|(at, container)| (at, container, CONTAINER.as_slice()));
    for (at, place, rules) in std::iter::once(("spec".to_owned(), pod, POD.as_slice())).chain(places) {
        for (path, harmless) in rules.iter().chain(&BOTH) {
            let harmful = values(place, &at, path).into_iter().filter(|(_, value)| !harmless.admits(value));
            found.extend(harmful.map(|(field, value)| match value {
                Value::String(text) => format!("{field}: {text}"),
                other => format!("{field}: {other}"),
            }));
        }
    }
    found
}

/// Finds the values at `path` inside `value`. Returns each with its full path, prefixed with `at`.
fn values<'a>(value: &'a Value, at: &str, path: &str) -> Vec<(String, &'a Value)> {
    let (first, rest) = path.split_once('.').map_or((path, None), |(first, rest)| (first, Some(rest)));
    let name = first.trim_end_matches("[]");
    let Some(there) = value.get(name).filter(|there| !there.is_null()) else { return Vec::new() };
    let at = format!("{at}.{name}");
    let found: Vec<(String, &Value)> = if name == first {
        vec![(at, there)]
    } else {
        let items = there.as_array().into_iter().flatten().enumerate();
        items.map(|(index, item)| (format!("{at}[{index}]"), item)).collect()
    };
    match rest {
        Some(rest) => found.into_iter().flat_map(|(at, value)| values(value, &at, rest)).collect(),
        None => found,
    }
}
