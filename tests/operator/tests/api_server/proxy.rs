//! The life cycle of the session proxy. The tests play the kubelet of its pods, and the leader that routes them.

use std::time::Duration;

use api::{MemberSettings, PostgresCluster, names};
use k8s_openapi::api::core::v1::{ConfigMap, Event, Namespace, Pod, Secret};
use kube::ResourceExt as _;
use kube::api::{Api, ListParams, Patch, PatchParams};
use kubernetes::FieldManager;
use kubernetes::endpoint_slices::{IpFamily, Slices};
use kubernetes::pods::PodFacts;
use operator::build::secrets::text;
use serde_json::{Value, json};

use crate::fake_agents::{play_kubelet, route, target};
use crate::fixtures::{assert_refused, healthy_cluster, spec_with_instances};
use crate::wait;
use crate::world::{self, OperatorWorld};

const PROXY: &str = "pg-pgproxy";
const SLICE: &str = "pg-pgproxy-ipv4";
const READY: &str = "ProxyReady";

async fn wait_for_pods(world: &OperatorWorld, count: usize) -> Vec<Pod> {
    wait::until(&format!("{count} proxies"), async || {
        let pods: Vec<Pod> = world.calls.list(&world.namespace, "matriarch.dev/proxy=pg").await.unwrap();
        if pods.len() == count { Ok(pods) } else { Err(pods.len()) }
    })
    .await
}

/// Starts two proxies, and puts them into both Services with the rights of a member.
async fn start_and_route(world: &OperatorWorld) -> Vec<Pod> {
    for pod in wait_for_pods(world, 2).await {
        play_kubelet(world, &pod).await;
    }
    world.wait_for_condition("pg", READY, "False", &["RoutePending", "0 of 2"]).await;
    let pods = wait_for_pods(world, 2).await;
    let targets: Vec<_> = pods.iter().map(|pod| target(&PodFacts::of(pod).unwrap())).collect();
    let slices = Slices::new(world.as_account("pg-member").await.calls, FieldManager::AGENT);
    let cluster: PostgresCluster = world.cluster("pg").await;
    for service in names::proxy_services("pg") {
        slices
            .publish(&route(&cluster, &service), IpFamily::V4, ha::Epoch(1), ha::Boot(1), &targets)
            .await
            .unwrap();
    }
    world.wait_for_condition("pg", READY, "True", &["Serving", "2 of 2"]).await;
    pods
}

async fn app_key(world: &OperatorWorld, key: &str) -> String {
    text(&world.api::<Secret>().get("pg-app").await.unwrap(), key).unwrap_or_default()
}

async fn members_serve_proxies(world: &OperatorWorld) -> bool {
    let map = world.api::<ConfigMap>().get(&names::settings("pg")).await.unwrap();
    MemberSettings::from_json(&map.data.unwrap()[names::SETTINGS_KEY]).unwrap().proxy.is_some()
}

async fn set_finalizers(world: &OperatorWorld, pod: &Pod, finalizers: Value) {
    world.merge(&world::POD, &pod.name_any(), &json!({"metadata": {"finalizers": finalizers}})).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_a_proxy_comes_and_goes_and_the_members_stay() {
    let (world, operator, _agents) = healthy_cluster("proxy", spec_with_instances(1)).await;
    let restricted = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}});
    let namespaces = Api::<Namespace>::all(world.calls.client().clone());
    namespaces.patch(&world.namespace, &PatchParams::default(), &Patch::Merge(restricted)).await.unwrap();
    let (members, direct) = (world.pod_uids("pg").await, app_key(&world, "libpq-uri").await);
    assert_refused(&world, json!({"proxy": {"holdTimeout": "1h"}}), "from 1s to 10m").await;
    assert_refused(&world, json!({"proxy": {"replicas": 0}}), "replicas").await;
    let without_schema = json!([{"database": "app", "table": "public.locks"}]);
    assert_refused(&world, json!({"proxy": {"disposableTables": without_schema}}), "schema: Required").await;

    world.edit("pg", json!({"proxy": {"default": true}})).await;
    world.wait_for_condition("pg", READY, "False", &["Starting"]).await;
    assert!(members_serve_proxies(&world).await);
    assert_eq!(app_key(&world, "libpq-uri").await, direct, "no proxy serves yet");
    let pods = start_and_route(&world).await;
    assert_eq!(app_key(&world, "host").await, names::service_host(PROXY, &world.namespace));
    assert!(world.get(&world::SERVICE, PROXY).await.unwrap()["spec"]["selector"].is_null());
    operator.wait_until_quiet(Duration::from_millis(700)).await;

    // A finalizer stands for a proxy that still serves its sessions.
    set_finalizers(&world, &pods[0], json!(["matriarch.dev/test"])).await;
    world.edit("pg", json!({"proxy": null})).await;
    world.wait_until_gone(&world::DEPLOYMENT, PROXY).await;
    wait_for_pods(&world, 1).await;
    world.wait_for_condition("pg", READY, "False", &["Draining"]).await;
    operator.wait_until_quiet(Duration::from_millis(500)).await;
    assert_eq!(
        (app_key(&world, "libpq-uri").await, app_key(&world, "proxy-uri").await),
        (direct, String::new())
    );
    assert!(members_serve_proxies(&world).await && world.get(&world::SERVICE, PROXY).await.is_some());
    let events = world.api::<Event>().list(&ListParams::default().fields("reason=DefaultProxyRemoved")).await;
    assert_eq!(events.unwrap().items.len(), 1);

    set_finalizers(&world, &pods[0], Value::Null).await;
    world.wait_for_condition("pg", READY, "", &[]).await;
    for kind in world::KINDS {
        let left: Vec<Value> =
            world.all(&kind).await.into_iter().filter(|it| it.to_string().contains(PROXY)).collect();
        assert!(left.is_empty(), "{left:#?}");
    }
    assert_eq!(world.pod_uids("pg").await, members);
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn k3_only_the_endpoint_of_a_proxy_that_is_gone_is_removed() {
    let spec = json!({"storage": {"size": "1Gi"}, "instances": 1, "proxy": {}});
    let (world, _operator, _agents) = healthy_cluster("proxy-slices", spec).await;
    let pods = start_and_route(&world).await;

    // A deleted certificate is made anew, and the kubelets hear of it.
    let digest = async || {
        let pod = world.api::<Pod>().get(&pods[1].name_any()).await.unwrap();
        pod.annotations().get(names::labels::CERTIFICATES).cloned()
    };
    let before = wait::until("a digest", async || digest().await.ok_or("none")).await;
    world.delete(&world::SECRET, &names::proxy_client_secret("pg")).await;
    wait::until("another digest", async || digest().await.filter(|it| *it != before).ok_or("the same")).await;

    world.delete(&world::POD, &pods[0].name_any()).await;
    let slice = wait::until("fewer endpoints", async || {
        let slice = world.get(&world::SLICE, SLICE).await.unwrap();
        if slice["endpoints"][1].is_null() { Ok(slice) } else { Err(slice) }
    })
    .await;
    assert_eq!(slice["endpoints"][0]["targetRef"]["uid"], json!(pods[1].uid()));
    wait::until("fewer endpoints for reads", async || {
        let slice = world.get(&world::SLICE, "pg-pgproxy-read-ipv4").await.unwrap();
        if slice["endpoints"][1].is_null() { Ok(()) } else { Err(slice) }
    })
    .await;
    assert_eq!(slice["metadata"]["annotations"]["matriarch.dev/epoch"], "1");
    world.wait_for_condition("pg", READY, "False", &["1 of 2"]).await;

    world.edit("pg", json!({"instances": 0})).await;
    wait_for_pods(&world, 0).await;
    world.wait_for_condition("pg", READY, "False", &["Stopped"]).await;
    world.delete(&world::CLUSTER, "pg").await;
    world.wait_until_gone(&world::CLUSTER, "pg").await;
    assert!(world.get(&world::DEPLOYMENT, PROXY).await.is_none());
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_a_proxy_that_cannot_be_made_is_reported_and_the_members_are_still_managed() {
    let (world, _operator, _agents) = healthy_cluster("proxy-taken", spec_with_instances(1)).await;
    world
        .create_object(
            &world::SERVICE,
            json!({"metadata": {"name": PROXY}, "spec": {"ports": [{"port": 80}]}}),
        )
        .await;
    world.edit("pg", json!({"proxy": {}, "instances": 2, "durability": {"whenShort": "continue"}})).await;
    world.wait_for_condition("pg", READY, "False", &["Service pg-pgproxy belongs to another owner"]).await;
    world.wait_for_object(&world::POD, "pg-1").await;
    assert_eq!(app_key(&world, "proxy-uri").await, "");
    assert!(world.get(&world::DEPLOYMENT, PROXY).await.is_none());
    world.edit("pg", json!({"proxy": null})).await;
    world.wait_for_condition("pg", READY, "", &[]).await;
    assert!(world.get(&world::SERVICE, PROXY).await.is_some());
}
