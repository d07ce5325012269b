//! Wrong pools are refused with the remedy.

use crate::common::{validated, with_spec};

fn refusal(spec: &str) -> String {
    validated(&with_spec(spec)).err().map_or_default(|refusal| refusal.to_string())
}

#[test]
fn each_mistake_in_a_pool_is_named() {
    for (pool, words) in [
        ("name: default, role: spare", "pools[0].name: write up to 10"),
        ("name: a, role: spare}, {name: a, role: spare", "pools[1].name: two pools"),
        ("name: a, role: delayed", "pools[0].delay: a pool with role: delayed needs it"),
        ("name: a, role: reporting, delay: 1h", "pools[0].delay: only"),
        ("name: a, role: spare, parameters: {jit: 0}", "write them in postgres.parameters"),
        (
            "name: a, role: spare, storage: {size: 9Gi}",
            "pools[0].storage.size: each member has a copy of all data; write 10Gi",
        ),
        (
            "name: a, role: reporting, parameters: {hot_standby: 0}",
            "pools[0].parameters.hot_standby: belongs to the operator",
        ),
        ("name: a, role: reporting, parameters: {hot_standby_feedback: 1}", "is always off here"),
        (
            "name: a, role: reporting, parameters: {Max_Connections: 99}",
            "pools[0].parameters.max_connections: a standby stops replaying if this is lower than on the primary; write 100",
        ),
        ("name: a, role: reporting, parameters: {max_worker_processes: 8}", "write 16 or more"),
        (
            "name: a, role: spare, resources: {limits: {memory: 100Mi}}",
            "pools[0].resources.limits.memory: 100Mi is less",
        ),
        (
            "name: a, role: spare, instances: 8}, {name: b, role: reporting, instances: 6",
            "max_wal_senders: is too low for the 17 members of all pools; write 21",
        ),
    ] {
        let why = refusal(&format!("  pools: [{{{pool}}}]"));
        assert!(why.contains(words), "{pool}: {why}");
    }
}

#[test]
fn a_pool_is_checked_together_with_the_cluster() {
    let reporting = |own: &str| format!("  pools: [{{name: a, role: reporting, {own}}}]\n");
    let more_connections = "  postgres: {parameters: {max_connections: 300}}";
    let environment = "  podTemplate: {spec: {containers: [{name: postgres, env: [{name: MATRIARCH_POOL_ROLE, value: spare}]}]}}";
    for (own, of_cluster, words) in [
        ("parameters: {max_connections: 200}", more_connections, "write 300 or more"),
        (
            "parameters: {shared_buffers: 2GB}",
            "  resources: {limits: {memory: 1Gi}}",
            "pools[0].resources.limits.memory: 1Gi is less",
        ),
        ("instances: 1", "  services: {read: {name: pg--a}}", "pg--a would be two Services"),
        ("instances: 2", "  durability: {acks: 3}", "durability.acks"),
        ("instances: 1", environment, "MATRIARCH_POOL_ROLE belongs to the operator"),
    ] {
        let why = refusal(&(reporting(own) + of_cluster));
        assert!(why.contains(words), "{own}: {why}");
    }
    assert_eq!(refusal(&(reporting("parameters: {max_connections: 300}") + more_connections)), "");
    let smaller = "parameters: {shared_buffers: 128MB}, resources: {limits: {memory: 1Gi}}";
    assert_eq!(refusal(&(reporting(smaller) + "  postgres: {parameters: {Shared_Buffers: 8GB}}")), "");
}

#[test]
fn spares_count_for_acks() {
    let spec = |acks: u8| {
        format!(
            "  instances: 1\n  pools: [{{name: a, role: spare, instances: 2}}]\n  durability: {{acks: {acks}}}"
        )
    };
    assert_eq!(refusal(&spec(2)), "");
    assert!(refusal(&spec(3)).contains("need more than 3 members that can lead; write acks: 2"));
}
