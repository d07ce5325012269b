//! The fields of `spec.services` for clients outside of Kubernetes.

use k8s_openapi::api::core::v1::{ResourceQuota, Secret};
use kube::api::PostParams;
use operator::build::secrets::text;
use serde_json::json;

use crate::fixtures::{assert_refused, healthy_cluster, spec_with_instances};
use crate::wait;
use crate::world::{POD, SERVICE};

/// Kubernetes chooses the lowest node ports last, so no other test has these.
const SERVICES: [(&str, &str, u16); 4] = [
    ("write", "pg-pgwrite", 30001),
    ("read", "pg-pgread", 30002),
    ("proxy", "pg-pgproxy", 30003),
    ("proxyRead", "pg-pgproxy-read", 30004),
];

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_services_are_published_and_only_the_user_deletes_one() {
    let spec = json!({"storage": {"size": "1Gi"}, "instances": 1, "proxy": {}});
    let (world, _operator, _agents) = healthy_cluster("services", spec).await;
    let members = world.pod_uids("pg").await;
    let fields = [
        ("loadBalancerClass", json!("example.com/internal")),
        ("loadBalancerSourceRanges", json!(["10.20.0.0/16"])),
        ("externalTrafficPolicy", json!("Local")),
    ];
    let mut services = json!({"dnsNames": ["db.example.com"]});
    for (key, _, port) in SERVICES {
        services[key] = json!({"type": "LoadBalancer", "labels": {"for": key}});
        for (field, value) in fields.iter().cloned().chain([("nodePort", json!(port))]) {
            let edit = json!({"services": {key: {field: value}}});
            assert_refused(&world, edit, &format!("{field}: needs type")).await;
            services[key][field] = value;
        }
    }
    world.edit("pg", json!({"services": services})).await;
    world.wait_until_healthy("pg").await;
    for (key, name, port) in SERVICES {
        let service = world.get(&SERVICE, name).await.unwrap();
        assert!(fields.iter().all(|(field, value)| service["spec"][field] == *value), "{service}");
        assert_eq!(service["spec"]["ports"][0]["nodePort"], port);
        assert_eq!(service["metadata"]["labels"]["for"], key);
    }
    for name in ["pg-server-tls", "pg-pgproxy-server-cert"] {
        let secret = world.api::<Secret>().get(name).await.unwrap();
        assert!(pki::covers_host(&text(&secret, "tls.crt").unwrap(), "db.example.com"), "{name}");
    }

    let old = world.object_uid(&SERVICE, "pg-pgwrite").await;
    let edit = json!({"write": {"loadBalancerClass": "example.com/other"}, "proxy": null});
    world.edit("pg", json!({"services": edit})).await;
    world.wait_for_condition("pg", "SpecValid", "False", &["pg-pgwrite", "delete that Service"]).await;
    assert_eq!(world.object_uid(&SERVICE, "pg-pgwrite").await, old);
    let proxy = world.get(&SERVICE, "pg-pgproxy").await.unwrap();
    assert_eq!(proxy["spec"]["type"], "ClusterIP", "the other objects are still managed");
    world.delete(&SERVICE, "pg-pgwrite").await;
    world.wait_for_condition("pg", "SpecValid", "True", &[]).await;
    world.wait_for_replacement(&SERVICE, "pg-pgwrite", old).await;

    world.edit("pg", json!({"services": null})).await;
    world.wait_until_healthy("pg").await;
    assert_eq!(world.get(&SERVICE, "pg-pgwrite").await.unwrap()["spec"]["type"], "ClusterIP");
    assert_eq!(world.pod_uids("pg").await, members);
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_forbidden_service_change_is_reported_and_holds_back_no_member() {
    let (world, _operator, _agents) = healthy_cluster("service-quota", spec_with_instances(1)).await;
    let quota = json!({"metadata": {"name": "none"}, "spec": {"hard": {"services.loadbalancers": "0"}}});
    let quotas = world.api::<ResourceQuota>();
    quotas.create(&PostParams::default(), &serde_json::from_value(quota).unwrap()).await.unwrap();
    wait::until("the quota", async || {
        quotas.get("none").await.unwrap().status.and_then(|it| it.used).ok_or(())
    })
    .await;
    world.edit("pg", json!({"instances": 2, "durability": {"whenShort": "continue"}, "services": {"write": {"type": "LoadBalancer"}}})).await;
    world.wait_for_condition("pg", "SpecValid", "False", &["pg-pgwrite", "exceeded quota"]).await;
    world.wait_for_object(&POD, "pg-1").await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_service_that_a_finalizer_keeps_is_reported_and_holds_back_no_member() {
    let (world, _operator, _agents) = healthy_cluster("service-finalizer", spec_with_instances(1)).await;
    let set_finalizers = async |service: &str, finalizers: &[&str]| {
        world.merge(&SERVICE, service, &json!({"metadata": {"finalizers": finalizers}})).await;
    };
    for (service, instances) in [("pg-pgread".to_owned(), 2), (api::names::headless_service("pg"), 3)] {
        set_finalizers(&service, &["example.test/protection"]).await;
        world.delete(&SERVICE, &service).await;
        world.edit("pg", json!({"instances": instances, "durability": {"whenShort": "continue"}})).await;
        world.wait_for_condition("pg", "SpecValid", "False", &[&service, "example.test/protection"]).await;
        world.wait_for_object(&POD, &api::names::pod("pg", instances - 1)).await;
        set_finalizers(&service, &[]).await;
        world.wait_for_condition("pg", "SpecValid", "True", &[]).await;
        world.wait_for_object(&SERVICE, &service).await;
    }
}
