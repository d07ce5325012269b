//! Tests what the pods of a cluster with `postgres.tuning` learn about their memory.

use operator::{
    build::pod,
    validate::{cluster::ValidatedCluster, pool::ValidatedPool},
};
use serde_json::json;

use crate::common::{accepted, default_hash, default_template};

const AUTO: &str = "  postgres: {tuning: auto}\n";

/// The value or the source of the variables for tuning, memory and huge pages.
fn variables(cluster: &ValidatedCluster, pool: &ValidatedPool) -> String {
    let template = json!(pod::template(cluster, pool));
    let all = template["spec"]["containers"][0]["env"].as_array().unwrap();
    let found = ["MATRIARCH_TUNED", "MATRIARCH_MEMORY", "MATRIARCH_HUGE_PAGES"].iter().filter_map(|name| {
        let variable = all.iter().find(|it| it["name"] == *name)?;
        variable["value"].as_str().or(variable["valueFrom"]["resourceFieldRef"]["resource"].as_str())
    });
    found.collect::<Vec<_>>().join(" ")
}

#[test]
fn only_stated_memory_counts_and_a_limit_comes_first() {
    let template =
        "podTemplate: {spec: {containers: [{name: postgres, resources: {requests: {memory: 1Gi}}}]}}";
    for (spec, expected) in [
        ("", "true"),
        ("resources: {requests: {cpu: 1}}", "true"),
        ("resources: {requests: {memory: 1Gi}}", "true requests.memory"),
        ("resources: {requests: {memory: 1Gi}, limits: {memory: 2Gi}}", "true limits.memory"),
        ("resources: {limits: {memory: 2Gi, hugepages-2Mi: 1Gi}}", "true limits.memory 1073741824"),
        (template, "true requests.memory"),
    ] {
        let cluster = accepted(&format!("{AUTO}  {spec}"));
        assert_eq!(variables(&cluster, &cluster.default_pool()), expected, "{spec}");
    }
}

#[test]
fn a_pool_derives_from_its_own_memory() {
    let cluster = accepted(&format!(
        "{AUTO}  pools: [{{name: a, role: reporting, resources: {{limits: {{memory: 128Mi}}}}}}]"
    ));
    assert_eq!(variables(&cluster, &cluster.pools[0]), "true limits.memory");
    assert_eq!(variables(&cluster, &cluster.default_pool()), "true");
}

#[test]
fn only_auto_replaces_pods() {
    let plain = accepted("");
    for postgres in ["{tuning: none}", "{minTlsVersion: '1.3'}"] {
        assert_eq!(default_template(&accepted(&format!("  postgres: {postgres}"))), default_template(&plain));
    }
    assert_ne!(default_hash(&accepted(AUTO)), default_hash(&plain));
}
