//! Estimates how much memory PostgreSQL needs with its parameters, and checks the container's memory limit.
//!
//! Shared buffers, WAL buffers and the processes themselves always take memory. A limit below their sum is
//! refused, because every member would be OOM-killed under load. The limit check leaves out `work_mem` and
//! `maintenance_work_mem`, because the operations that use them may never run. The default memory request and
//! the warning about a small node use [`needed`], which counts both parameters once.
//!
//! The limit is not checked if the pod uses huge pages or the user's pod template sets its own limits. If a
//! parameter's value cannot be parsed, the estimate uses the default. PostgreSQL validates the value later.

use std::collections::BTreeMap;

use api::{PostgresClusterSpec, Resources, Size, names, parameters::tuning::Memory};
use k8s_openapi::api::core::v1::{Container, ResourceRequirements};

const MIB: u64 = 1 << 20;
/// The memory that the agent, the supervisor and PostgreSQL use together, with minimal parameters.
const BASE: u64 = 64 * MIB;
/// How many entries at the start of [`parts`] always take memory. Only these are checked against the limit.
const SURELY_USED: usize = 3;

pub(crate) fn parameters_as_text(spec: &PostgresClusterSpec) -> BTreeMap<String, String> {
    spec.postgres.parameters.iter().map(|(name, value)| (name.clone(), value.to_string())).collect()
}

/// Parses a value such as `128MB` or `1.5GB` as bytes. A number without a suffix is multiplied by `unit`.
fn parse_bytes(value: &str, unit: u64) -> Option<u64> {
    let value = value.trim();
    let end = value.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(value.len());
    let (number, suffix) = value.split_at(end);
    let factor = match suffix.trim() {
        "" => unit,
        "B" => 1,
        "kB" => 1 << 10,
        "MB" => 1 << 20,
        "GB" => 1 << 30,
        "TB" => 1 << 40,
        _ => return None,
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let scale = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let scaled = format!("{whole}{fraction}").parse::<u128>().ok()?;
    u64::try_from(scaled.checked_mul(factor.into())? / scale).ok()
}

/// Returns the memory that PostgreSQL needs in bytes, and a breakdown for messages.
pub fn needed(parameters: &BTreeMap<String, String>) -> (u64, String) {
    sum(&parts(parameters))
}

fn parts(parameters: &BTreeMap<String, String>) -> [(&'static str, u64); 5] {
    let of = |name: &str, unit: u64, default: u64| {
        let value = parameters.iter().find(|(there, _)| there.eq_ignore_ascii_case(name));
        value.and_then(|(_, value)| parse_bytes(value, unit)).unwrap_or(default)
    };
    let buffers = of("shared_buffers", 8192, 128 * MIB);
    [
        ("the server and its agent", BASE),
        ("shared_buffers", buffers),
        // The default is PostgreSQL's own formula.
        ("wal_buffers", of("wal_buffers", 8192, (buffers / 32).clamp(64 << 10, 16 * MIB))),
        ("maintenance_work_mem", of("maintenance_work_mem", 1024, 64 * MIB)),
        ("work_mem", of("work_mem", 1024, 4 * MIB)),
    ]
}

fn sum(parts: &[(&str, u64)]) -> (u64, String) {
    let sum = parts.iter().fold(0_u64, |sum, (_, bytes)| sum.saturating_add(*bytes));
    let listed: Vec<String> =
        parts.iter().map(|(name, bytes)| format!("{name} {}", mebibytes(*bytes))).collect();
    (sum, listed.join(" + "))
}

pub fn mebibytes(bytes: u64) -> String {
    format!("{}Mi", bytes.div_ceil(MIB))
}

/// Returns a message if the memory limit is too small. `written_in` tells the user where the parameters are.
pub fn find_refusal(
    spec: &PostgresClusterSpec,
    resources: Option<&Resources>,
    parameters: &BTreeMap<String, String>,
    written_in: &str,
) -> Option<String> {
    let limits = &resources?.limits;
    if limits.keys().any(|name| name.starts_with("hugepages-")) || template_limits(spec) {
        return None;
    }
    let written = limits.get("memory")?.to_string();
    let limit = Size::from_quantity(&written)?;
    let (needed, how) = surely_used(parameters, spec.postgres.is_tuned().then_some(limit));
    (needed > limit.as_bytes()).then(|| {
        format!(
            "resources.limits.memory: {written} is less than PostgreSQL surely takes with these parameters ({how}); write more than {}, or lower {written_in}",
            mebibytes(needed)
        )
    })
}

/// `tuned_for` is the memory from which the member derives what `parameters` leave open.
fn surely_used(parameters: &BTreeMap<String, String>, tuned_for: Option<Size>) -> (u64, String) {
    let mut all = parameters.clone();
    if let Some(limit) = tuned_for {
        all.extend(
            Memory { ordinary: limit.as_bytes(), huge_pages: 0 }.parameters_besides(parameters.keys()),
        );
    }
    sum(parts(&all).get(..SURELY_USED).unwrap_or_default())
}

/// The bytes of a container's huge pages. PostgreSQL uses pages of one size only, so the largest amount counts.
pub(crate) fn huge_pages(resources: &ResourceRequirements) -> u64 {
    let limits = resources.limits.iter().flatten().filter(|(name, _)| name.starts_with("hugepages-"));
    // Accepting more forms of a quantity here would change pod templates, and so restart members.
    limits.filter_map(|(_, amount)| amount.0.parse::<Size>().ok()).max().map_or(0, Size::as_bytes)
}

/// Whether this parameter counts against the limit.
pub(crate) fn is_buffer_size(name: &str) -> bool {
    ["shared_buffers", "wal_buffers"].iter().any(|it| it.eq_ignore_ascii_case(name))
}

/// Whether PostgreSQL surely takes more memory than this container may use.
pub(crate) fn exceeds_limit(parameters: &BTreeMap<String, String>, container: &Container) -> bool {
    let limits = container.resources.as_ref().and_then(|it| it.limits.as_ref());
    let limits = limits.filter(|it| !it.keys().any(|name| name.starts_with("hugepages-")));
    let limit = limits.and_then(|it| Size::from_quantity(&it.get("memory")?.0));
    let is_tuned = container.env.iter().flatten().any(|it| it.name == names::TUNED_VARIABLE);
    limit.is_some_and(|limit| surely_used(parameters, is_tuned.then_some(limit)).0 > limit.as_bytes())
}

fn template_limits(spec: &PostgresClusterSpec) -> bool {
    let containers =
        spec.pod_template.as_ref().and_then(|template| template.pointer("/spec/containers")?.as_array());
    containers.into_iter().flatten().any(|container| {
        container.get("name").and_then(serde_json::Value::as_str) == Some("postgres")
            && container.pointer("/resources/limits").is_some()
    })
}

/// Warns if the smallest node has less memory than PostgreSQL needs and the spec has no memory limit.
pub fn find_warning<'a>(
    spec: &PostgresClusterSpec,
    nodes: impl Iterator<Item = (&'a str, &'a str)>,
) -> Option<String> {
    if spec.resources.as_ref().is_some_and(|resources| resources.limits.contains_key("memory")) {
        return None;
    }
    let (needed, how) = needed(&parameters_as_text(spec));
    let least = nodes
        .filter_map(|(name, memory)| Some((name, Size::from_quantity(memory)?)))
        .min_by_key(|(_, size)| *size);
    let (node, memory) = least.filter(|(_, memory)| needed > memory.as_bytes())?;
    Some(format!(
        "node {node} has {} for pods, less than PostgreSQL needs ({how}); lower postgres.parameters",
        mebibytes(memory.as_bytes())
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(more: &str) -> PostgresClusterSpec {
        serde_yaml::from_str(&format!("storage: {{size: 1Gi}}\n{more}")).unwrap()
    }

    fn refused(more: &str) -> Option<String> {
        let spec = spec(more);
        find_refusal(&spec, spec.resources.as_ref(), &parameters_as_text(&spec), "postgres.parameters")
    }

    #[test]
    fn values_are_read_as_postgresql_does() {
        assert_eq!(parse_bytes("128MB", 8192), Some(128 * MIB));
        assert_eq!(parse_bytes("16384", 8192), Some(128 * MIB));
        assert_eq!(parse_bytes("4 GB", 8192), Some(4096 * MIB));
        assert_eq!(
            (parse_bytes("1.5GB", 8192), parse_bytes(".25GB", 1)),
            (Some(1536 * MIB), Some(256 * MIB))
        );
        assert_eq!((parse_bytes("-1", 8192), parse_bytes("1gb", 1), parse_bytes("", 1)), (None, None, None));
    }

    #[test]
    fn a_limit_below_the_need_is_refused_with_what_to_write() {
        let more = "resources: {limits: {memory: 1Gi}}\npostgres: {parameters: {Shared_Buffers: 1GB}}";
        let why = refused(more).unwrap();
        assert!(why.starts_with("resources.limits.memory: 1Gi is less than"), "{why}");
        assert!(
            why.contains("shared_buffers 1024Mi + wal_buffers 16Mi")
                && why.contains("write more than 1104Mi"),
            "{why}"
        );
        assert_eq!(
            refused("resources: {limits: {memory: 1104Mi}}\npostgres: {parameters: {shared_buffers: 1GB}}"),
            None
        );
        assert_eq!(
            refused("resources: {limits: {cpu: 1}}\npostgres: {parameters: {shared_buffers: 1TB}}"),
            None
        );
        assert_eq!(refused("resources: {limits: {memory: 196Mi}}"), None, "PostgreSQL's own defaults fit");
        assert!(refused("resources: {limits: {memory: 195Mi}}").is_some());
        assert!(refused("resources: {limits: {memory: 512m}}").is_some());
        let unlikely = "postgres: {parameters: {maintenance_work_mem: 8GB, work_mem: 1GB}}";
        assert_eq!(refused(&format!("resources: {{limits: {{memory: 512Mi}}}}\n{unlikely}")), None);
    }

    #[test]
    fn a_tuned_member_is_checked_with_its_derived_values() {
        let tuned = |limit: &str, parameters: &str| {
            let postgres = format!("postgres: {{tuning: auto, parameters: {{{parameters}}}}}");
            refused(&format!("resources: {{limits: {{memory: {limit}}}}}\n{postgres}"))
        };
        assert_eq!(tuned("128Mi", ""), None);
        assert!(tuned("80Mi", "").unwrap().contains("shared_buffers 20Mi"));
        assert!(tuned("128Mi", "shared_buffers: 128MB").unwrap().contains("shared_buffers 128Mi"));
    }

    #[test]
    fn huge_pages_and_the_users_own_limits_are_not_checked() {
        let large = "postgres: {parameters: {shared_buffers: 4GB}}";
        let limits = |more: &str| format!("resources: {{limits: {{memory: 1Gi{more}}}}}\n{large}");
        assert!(refused(&limits("")).is_some());
        assert_eq!(refused(&limits(", hugepages-2Mi: 5Gi")), None);
        let template = |container: &str| {
            let container = format!("{{name: {container}, resources: {{limits: {{memory: 8Gi}}}}}}");
            format!("{}\npodTemplate: {{spec: {{containers: [{container}]}}}}", limits(""))
        };
        assert_eq!(refused(&template("postgres")), None);
        assert!(refused(&template("other")).is_some());
    }

    #[test]
    fn a_small_node_causes_a_warning_if_there_is_no_limit() {
        let nodes = [("n1", "8Gi"), ("n2", "2Gi")];
        let large = spec("postgres: {parameters: {shared_buffers: 3GB}}");
        assert!(find_warning(&large, nodes.into_iter()).unwrap().contains("node n2 has 2048Mi"));
        assert_eq!(find_warning(&spec(""), nodes.into_iter()), None);
        assert_eq!(find_warning(&large, std::iter::empty()), None);
    }
}
