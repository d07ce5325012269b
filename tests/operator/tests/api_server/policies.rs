//! The Helm chart's admission policies restrict members and the operator, but no other user. The policies
//! also apply in all other API server tests, which shows that they allow every write that the operator needs.
//!
//! These tests fail if the chart lacks the policies.

use std::collections::BTreeSet;
use std::time::Duration;

use api::databases::WantedObjects;
use api::names;
use k8s_openapi::api::core::v1::{Event, Pod, Secret};
use kube::Api;
use kube::api::{DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams};
use kubernetes::FieldManager;
use kubernetes::endpoint_slices::{IpFamily, Published, Slices};
use kubernetes::events::{EventRecorder, Severity};
use kubernetes::pods::PodFacts;
use operator::databases::{DatabasesContext, reconcile_resources};
use serde_json::{Value, json};

use crate::fake_agents::{route, target};
use crate::fixtures::{cluster_without_agents, minimal_spec};
use crate::operator_process::TestOperator;
use crate::wait;
use crate::world::{self, IDENTITY, OperatorWorld, ResourceKind};

const EVENT: ResourceKind =
    ResourceKind { group: "events.k8s.io", version: "v1", kind: "Event", plural: "events" };
const ENDPOINTS: ResourceKind =
    ResourceKind { group: "", version: "v1", kind: "Endpoints", plural: "endpoints" };

/// A request that is sent as a dry run.
#[derive(Clone, Debug)]
enum DryRun {
    Create(Value),
    Replace(Value),
    Merge(&'static str, Value),
    Delete(&'static str),
}

impl DryRun {
    async fn send(self, user: &OperatorWorld, kind: &ResourceKind) -> kube::Result<()> {
        let api: Api<DynamicObject> = user.dynamic(kind);
        let post = PostParams { dry_run: true, ..PostParams::default() };
        let patch = PatchParams { dry_run: true, ..PatchParams::default() };
        let delete = DeleteParams { dry_run: true, ..DeleteParams::default() };
        let read = |mut object: Value| {
            object["apiVersion"] = json!(format!("{}/{}", kind.group, kind.version).trim_start_matches('/'));
            object["kind"] = json!(kind.kind);
            serde_json::from_value::<DynamicObject>(object).unwrap()
        };
        match self {
            Self::Create(object) => api.create(&post, &read(object)).await.map(drop),
            Self::Replace(object) => {
                let name = object["metadata"]["name"].as_str().unwrap().to_owned();
                api.replace(&name, &post, &read(object)).await.map(drop)
            }
            Self::Merge(name, change) => api.patch(name, &patch, &Patch::Merge(&change)).await.map(drop),
            Self::Delete(name) => api.delete(name, &delete).await.map(drop),
        }
    }
}

/// Asserts that a policy refuses the request with a message that contains `why`. Retries, because a new
/// policy takes a moment to come into effect.
async fn assert_refused(user: &OperatorWorld, kind: &ResourceKind, request: DryRun, why: &str) {
    wait::until_within(Duration::from_secs(10), &format!("{request:?} is refused: {why}"), async || {
        match request.clone().send(user, kind).await {
            Err(kube::Error::Api(status)) if status.message.contains(why) => Ok(()),
            other => Err(other),
        }
    })
    .await;
}

async fn assert_allowed(user: &OperatorWorld, kind: &ResourceKind, request: DryRun) {
    let what = format!("{request:?}");
    request.send(user, kind).await.unwrap_or_else(|error| panic!("{what}: {error}"));
}

fn slice(name: &str, service: &str, owner: &Value) -> Value {
    json!({
        "metadata": {"name": name, "labels": {"kubernetes.io/service-name": service}, "ownerReferences": [owner]},
        "addressType": "IPv4", "endpoints": [{"addresses": ["10.9.9.9"]}],
        "ports": [{"name": "postgres", "port": 5432}],
    })
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn k2_a_member_writes_only_the_slices_of_its_cluster() {
    let (world, _operator) = cluster_without_agents("pointing").await;
    let member = world.as_account(&names::member_role("pg")).await;
    let cluster = world.cluster("pg").await;
    let owner = json!({"apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster", "name": "pg",
        "uid": cluster.metadata.uid});
    let name = format!("{}-ipv4", names::write_service("pg"));

    let others = "a member makes no EndpointSlices but those of its own cluster's Services";
    assert_refused(&member, &world::SLICE, DryRun::Create(slice("shop-ipv4", "shop", &owner)), others).await;
    let label = "the label kubernetes.io/service-name of a member's EndpointSlice";
    let mut there = world.get(&world::SLICE, &name).await.unwrap();
    there["metadata"]["labels"]["kubernetes.io/service-name"] = json!("shop");
    assert_refused(&member, &world::SLICE, DryRun::Replace(there.clone()), label).await;
    there["metadata"]["labels"] = json!({});
    assert_refused(&member, &world::SLICE, DryRun::Replace(there), label).await;
    let of_cluster = "a member's EndpointSlice is owned by its PostgresCluster";
    for owners in [json!([]), json!([{"apiVersion": "v1", "kind": "Service", "name": "pg", "uid": "u"}])] {
        let mut there = world.get(&world::SLICE, &name).await.unwrap();
        there["metadata"]["ownerReferences"] = owners;
        assert_refused(&member, &world::SLICE, DryRun::Replace(there), of_cluster).await;
    }

    // Use the leader's own code to write the slices as in a failover: publish, publish again, and retract.
    let pod = PodFacts::of(&world.api::<Pod>().get("pg-0").await.unwrap()).unwrap();
    let slices = Slices::new(member.calls.clone(), FieldManager::AGENT);
    for service in [names::write_service("pg"), names::read_service("pg")] {
        let route = route(&cluster, &service);
        let publish = async |epoch| {
            let targets = [target(&pod)];
            slices.publish(&route, IpFamily::V4, ha::Epoch(epoch), ha::Boot(epoch), &targets).await.unwrap()
        };
        assert_eq!(publish(7).await, Published::Written, "{service}");
        world.delete(&world::SLICE, &format!("{service}-ipv4")).await;
        // `publish` creates the deleted slice, or fills it if the operator has already recreated it empty.
        // The result is `Written` in both cases.
        assert_eq!(publish(8).await, Published::Written, "{service}: a deleted slice is made again");
        let emptied = slices.retract(&route, IpFamily::V4, ha::Epoch(8), ha::Boot(8)).await.unwrap();
        assert_eq!(emptied, Published::Written, "{service}");
    }
    let service = names::write_service("pg");
    let mut ipv6 = slice(&format!("{service}-ipv6"), &service, &owner);
    ipv6["addressType"] = json!("IPv6");
    ipv6["endpoints"] = json!([{"addresses": ["fd00::9"]}]);
    assert_allowed(&member, &world::SLICE, DryRun::Create(ipv6)).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_member_s_events_are_about_its_cluster() {
    let (world, _operator) = cluster_without_agents("events").await;
    let member = world.as_account(&names::member_role("pg")).await;
    let about = |kind: &str, name: &str| {
        json!({
            "metadata": {"name": "an-event"}, "eventTime": "2026-01-01T00:00:00.000000Z", "type": "Warning",
            "reason": "Told", "action": "tell", "reportingController": "c", "reportingInstance": "i",
            "regarding": {"apiVersion": "matriarch.dev/v1alpha1", "kind": kind, "name": name, "namespace": world.namespace},
        })
    };
    let why = "a member writes no Events but those about its own PostgresCluster";
    for foreign in [about("PostgresCluster", "other"), about("Pod", "pg")] {
        assert_refused(&member, &EVENT, DryRun::Create(foreign), why).await;
    }
    let events = EventRecorder::new(member.calls.clone(), "matriarch-agent", "pg-0");
    events.publish(&world.cluster("pg").await, Severity::Normal, "Promoted", "promote", "pg-0 leads").await;
    let stored = world.api::<Event>().list(&ListParams::default()).await.unwrap().items;
    assert!(stored.iter().any(|event| event.reason.as_deref() == Some("Promoted")), "{stored:?}");
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn k18_a_member_changes_the_label_role_of_a_pod_and_nothing_else() {
    let (world, _operator) = cluster_without_agents("hands").await;
    let member = world.as_account(&names::member_role("pg")).await;
    let change = |change| DryRun::Merge("pg-0", change);
    for (changed, patch) in [
        ("spec", json!({"spec": {"activeDeadlineSeconds": 5}})),
        ("other labels", json!({"metadata": {"labels": {"matriarch.dev/pool": "other"}}})),
        ("other labels", json!({"metadata": {"labels": {"matriarch.dev/pool": null}}})),
        ("annotations", json!({"metadata": {"annotations": {"a": "b"}}})),
        ("finalizers", json!({"metadata": {"finalizers": ["a.b/c"]}})),
        ("ownerReferences", json!({"metadata": {"ownerReferences": null}})),
    ] {
        let why = format!("a member may change nothing on a pod but its label role; this changes {changed}");
        assert_refused(&member, &world::POD, change(patch), &why).await;
    }
    let role = |role: &str| change(json!({"metadata": {"labels": {"role": role}}}));
    assert_refused(&member, &world::POD, role("boss"), "is master or replica").await;
    assert_allowed(&member, &world::POD, role("replica")).await;
}

/// Unrelated service accounts may also have names that end in `-member`.
#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn an_unrelated_account_named_like_a_member_is_not_restricted() {
    let (world, _operator) = cluster_without_agents("strangers").await;
    let grant = async |name: &str, group: &str, resource: &str| {
        let rules = json!([{"apiGroups": [group], "resources": [resource], "verbs": ["*"]}]);
        world.create_object(&world::ROLE, json!({"metadata": {"name": name}, "rules": rules})).await;
        let binding = json!({"metadata": {"name": name},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": name},
            "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": world.namespace}]});
        world.create_object(&world::ROLE_BINDING, binding).await;
    };
    grant("foo-member", "discovery.k8s.io", "endpointslices").await;
    grant("team-member", "*", "*").await;
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "shop", "uid": "u"});
    for name in ["foo-member", "team-member"] {
        let stranger = world.as_account(name).await;
        let made = || DryRun::Create(slice("shop-by-hand", "shop", &owner));
        wait::until(&format!("{name} makes a slice"), async || made().send(&stranger, &world::SLICE).await)
            .await;
    }
    let stranger = world.as_account("team-member").await;
    let label = json!({"metadata": {"labels": {"a": "b"}, "annotations": {"a": "b"}}});
    assert_allowed(&stranger, &world::POD, DryRun::Merge("pg-0", label)).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn the_operator_writes_only_what_belongs_to_a_cluster() {
    let (world, _operator) = cluster_without_agents("bounds").await;
    let operator = world.as_user(IDENTITY).await;
    for kind in [world::SECRET, world::CONFIG_MAP, world::SERVICE_ACCOUNT, world::LEASE] {
        world.create_object(&kind, json!({"metadata": {"name": "shop"}})).await;
    }
    let ours = json!({"matriarch.dev/cluster": "pg"});
    let belongs = "the operator changes only what belongs to a PostgresCluster";
    for kind in [world::SECRET, world::CONFIG_MAP, world::SERVICE_ACCOUNT, world::LEASE] {
        // A label that the request itself adds does not prove ownership.
        let change = DryRun::Merge("shop", json!({"metadata": {"labels": ours}}));
        assert_refused(&operator, &kind, change, belongs).await;
        assert_refused(&operator, &kind, DryRun::Delete("shop"), belongs).await;
        assert_refused(&operator, &kind, DryRun::Create(json!({"metadata": {"name": "new"}})), belongs).await;
    }
    let changes = [
        json!({"spec": {"instances": 3}}),
        json!({"metadata": {"annotations": {"matriarch.dev/promote": "x"}}}),
    ];
    for change in changes {
        let request = DryRun::Merge("pg", change);
        assert_refused(&operator, &world::CLUSTER, request, "nothing that people ask for").await;
    }
    // With an owner, the cluster would pass for that of a restore drill, or be collected as garbage.
    let owner = json!({"apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster", "name": "other",
        "uid": "u", "controller": true});
    let as_drill = DryRun::Merge("pg", json!({"metadata": {"ownerReferences": [owner]}}));
    assert_refused(&operator, &world::CLUSTER, as_drill, "nothing that people ask for").await;
    assert_refused(&operator, &world::CLUSTER, DryRun::Delete("pg"), "nothing that people ask for").await;
    let token = json!({"type": "kubernetes.io/service-account-token",
        "metadata": {"name": "t", "labels": ours, "annotations": {"kubernetes.io/service-account.name": "shop"}}});
    assert_refused(&operator, &world::SECRET, DryRun::Create(token), "no Secrets but those with").await;
    let binding = |account: &str| {
        DryRun::Create(json!({"metadata": {"name": "b", "labels": ours},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "pg-member"},
            "subjects": [{"kind": "ServiceAccount", "name": account, "namespace": world.namespace}]}))
    };
    assert_refused(&operator, &world::ROLE_BINDING, binding("shop"), "nobody but the members").await;
    assert_allowed(&operator, &world::ROLE_BINDING, binding("pg-member")).await;
    let status = json!({"apiGroups": ["matriarch.dev"], "resources": ["postgresclusters/status"],
        "verbs": ["patch"], "resourceNames": ["pg"]});
    let rule = |resource: &str, verb: &str, names: &[&str]| json!({"apiGroups": [""], "resources": [resource], "verbs": [verb], "resourceNames": names});
    let grant = |rules: Value| DryRun::Merge("pg-member", json!({"rules": rules}));
    for rules in [
        json!([status, rule("secrets", "patch", &["shop"])]),
        json!([status, rule("secrets", "list", &[])]),
        json!([status, rule("pods", "create", &[])]),
        json!([status, rule("pods", "patch", &["shop-0"])]),
        json!([rule("pods", "patch", &["pg-0"])]),
    ] {
        assert_refused(&operator, &world::ROLE, grant(rules), "no rights but those that they need").await;
    }
    assert_allowed(&operator, &world::ROLE, grant(json!([status, rule("pods", "patch", &["pg-0"])]))).await;
    let account = json!({"spec": {"template": {"spec": {"serviceAccountName": "shop"}}}});
    assert_refused(&operator, &world::STATEFUL_SET, DryRun::Merge("pg", account), "no pods but members")
        .await;
    // The operator may delete Endpoints that it does not own, because they could misroute clients (K1).
    world.create_object(&ENDPOINTS, json!({"metadata": {"name": "by-hand"}})).await;
    assert_allowed(&operator, &ENDPOINTS, DryRun::Delete("by-hand")).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn the_operator_makes_no_deployment_but_a_proxy_without_a_token() {
    let (world, _operator) = cluster_without_agents("deployments").await;
    world.edit("pg", json!({"proxy": {}})).await;
    world.wait_for_object(&world::DEPLOYMENT, "pg-pgproxy").await;
    let operator = world.as_user(IDENTITY).await;
    let why = "no Deployment but a cluster's session proxy";
    for pod in [json!({"serviceAccountName": "pg-member"}), json!({"automountServiceAccountToken": true})] {
        let change = DryRun::Merge("pg-pgproxy", json!({"spec": {"template": {"spec": pod}}}));
        assert_refused(&operator, &world::DEPLOYMENT, change, why).await;
    }
    let spec = world.get(&world::DEPLOYMENT, "pg-pgproxy").await.unwrap()["spec"].clone();
    let other =
        json!({"metadata": {"name": "shop", "labels": {"matriarch.dev/cluster": "pg"}}, "spec": spec});
    assert_refused(&operator, &world::DEPLOYMENT, DryRun::Create(other), why).await;
    let pod = json!({"containers": [{"name": "c", "image": "a"}]});
    world
        .create_object(
            &world::POD,
            json!({"metadata": {"name": "p", "labels": {"matriarch.dev/proxy": "x"}}, "spec": pod}),
        )
        .await;
    let change = DryRun::Merge("p", json!({"spec": {"activeDeadlineSeconds": 5}}));
    assert_refused(&operator, &world::POD, change, "only what belongs to a PostgresCluster").await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_cluster_in_kube_system_is_refused() {
    let everywhere = OperatorWorld::new("elsewhere").await;
    let world = OperatorWorld { namespace: "kube-system".to_owned(), ..everywhere };
    let operator = TestOperator::start(&world).await;
    world.create("pg", minimal_spec()).await;
    let pieces = ["no databases in kube-system", "admissionPolicy.operator"];
    world.wait_for_condition("pg", "SpecValid", "False", &pieces).await;
    assert!(world.get(&world::SERVICE_ACCOUNT, "pg-member").await.is_none());
    world.create_object(&ENDPOINTS, json!({"metadata": {"name": "dns"}})).await;
    assert_refused(&world.as_user(IDENTITY).await, &ENDPOINTS, DryRun::Delete("dns"), "kube-system").await;
    world.delete(&ENDPOINTS, "dns").await;
    world.delete(&world::CLUSTER, "pg").await;
    world.wait_until_gone(&world::CLUSTER, "pg").await;
    drop(operator);
}

/// Checks that the policies allow the writes of the controller for PostgresRoles and PostgresDatabases.
#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn roles_and_databases_are_passed_on() {
    let (world, _operator) = cluster_without_agents("databases").await;
    let apart = OperatorWorld::new("databases-apart").await;
    world.edit("pg", json!({"databaseNamespaces": [apart.namespace]})).await;
    let reference = json!({"name": "pg", "namespace": world.namespace});
    for place in [&world, &apart] {
        let role: api::PostgresRole = serde_json::from_value(json!({
            "metadata": {"name": "shop"},
            "spec": {"cluster": reference, "name": place.namespace, "deletionPolicy": "Delete"},
        }))
        .unwrap();
        place.api().create(&PostParams::default(), &role).await.unwrap();
    }
    let calls = world.as_user(IDENTITY).await.calls;
    let from: BTreeSet<String> = [world.namespace.clone(), apart.namespace.clone()].into();
    let pass_on = async || {
        // No watch reports changes here, so each reconciliation starts without the lists of the last.
        let events = EventRecorder::new(calls.clone(), "matriarch-operator", "test");
        let context = DatabasesContext::new(calls.clone(), events);
        Box::pin(reconcile_resources(&context, &world.namespace, "pg", &from)).await.unwrap();
    };
    // A role's Secret gets a password only after the leader has accepted the role.
    let accept = async || {
        pass_on().await;
        let secret = world.api::<Secret>().get(&names::databases_secret("pg")).await.unwrap();
        let list: WantedObjects =
            serde_json::from_slice(&secret.data.unwrap()[names::DATABASES_KEY].0).unwrap();
        let reports = list.roles.iter().map(|role| json!({"uid": role.mark.uid, "digest": role.mark.digest}));
        let status = Patch::Merge(json!({"status": {"databases": reports.collect::<Value>()}}));
        world
            .api::<api::PostgresCluster>()
            .patch_status("pg", &PatchParams::default(), &status)
            .await
            .unwrap();
    };
    accept().await;
    accept().await;
    // Rotate the passwords, so that the policies also see an update of a Secret and not only its creation.
    for place in [&world, &apart] {
        let rotate = json!({"metadata": {"annotations": {"matriarch.dev/rotate-password": "now"}}});
        let roles = place.api::<api::PostgresRole>();
        roles.patch("shop", &PatchParams::default(), &Patch::Merge(&rotate)).await.unwrap();
    }
    pass_on().await;
    for place in [&world, &apart] {
        let login = place.get(&world::SECRET, &names::login_secret("shop")).await.unwrap();
        assert_eq!(login["metadata"]["annotations"]["matriarch.dev/rotate-password"], "now");
    }
    assert!(world.get(&world::SECRET, &names::databases_secret("pg")).await.is_some());
    // Once the cluster is gone, a deleted PostgresRole must disappear, although no leader can drop its role.
    for place in [&world, &apart] {
        place.api::<api::PostgresRole>().delete("shop", &DeleteParams::default()).await.unwrap();
    }
    world.delete(&world::CLUSTER, "pg").await;
    wait::until("the end of the roles", async || {
        pass_on().await;
        let left = [&world, &apart].map(world::OperatorWorld::api::<api::PostgresRole>);
        for roles in left {
            if roles.get_opt("shop").await.unwrap().is_some() {
                return Err("there");
            }
        }
        Ok(())
    })
    .await;
}
