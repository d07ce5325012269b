//! The chart's admission policies restrict members and the operator, but no other user. All other tests here run with
//! the policies, too, which shows that they allow every write that the operator needs.
//!
//! Fails if the chart lacks the policies.

use std::collections::BTreeSet;
use std::time::Duration;

use api::names;
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::Api;
use kube::api::{DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams};
use kubernetes::FieldManager;
use kubernetes::endpoint_slices::{IpFamily, Published, Slices};
use kubernetes::events::{EventRecorder, Severity};
use kubernetes::pods::PodFacts;
use serde_json::{Value, json};

use crate::fake_agents::{FakeAgents, route, target};
use crate::operator_process::Operator;
use crate::wait;
use crate::world::{self, CALL, IDENTITY, Kind, World, operator_config};

const EVENT: Kind = Kind { group: "events.k8s.io", version: "v1", kind: "Event", plural: "events" };
const ENDPOINTS: Kind = Kind { group: "", version: "v1", kind: "Endpoints", plural: "endpoints" };

/// A healthy cluster `pg` whose agents have stopped.
pub(crate) async fn formed(name: &str) -> (World, Operator) {
    let world = World::new(name).await;
    let operator = Operator::start(&world).await;
    let agents = FakeAgents::start(&world, "pg");
    world.create("pg", json!({"storage": {"size": "1Gi"}, "instances": 1})).await;
    world.wait_until_healthy("pg").await;
    operator.wait_until_quiet(Duration::from_millis(500)).await;
    drop(agents);
    (world, operator)
}

/// A request that is sent as a dry run.
#[derive(Clone, Debug)]
enum Request {
    Create(Value),
    Replace(Value),
    Merge(&'static str, Value),
    Delete(&'static str),
}

impl Request {
    async fn ask(self, who: &World, kind: &Kind) -> kube::Result<()> {
        let api: Api<DynamicObject> = who.dynamic(kind);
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

/// Waits until a policy refuses the request with the message `why`. The policy may not be in force at first.
async fn refused(who: &World, kind: &Kind, request: Request, why: &str) {
    wait::until_within(Duration::from_secs(10), &format!("{request:?} is refused: {why}"), || async {
        match request.clone().ask(who, kind).await {
            Err(kube::Error::Api(status)) if status.message.contains(why) => Ok(()),
            other => Err(other),
        }
    })
    .await;
}

async fn allowed(who: &World, kind: &Kind, request: Request) {
    let what = format!("{request:?}");
    request.ask(who, kind).await.unwrap_or_else(|error| panic!("{what}: {error}"));
}

/// A slice as somebody makes it by hand.
fn slice(name: &str, service: &str, owner: &Value) -> Value {
    json!({
        "metadata": {"name": name, "labels": {"kubernetes.io/service-name": service}, "ownerReferences": [owner]},
        "addressType": "IPv4", "endpoints": [{"addresses": ["10.9.9.9"]}],
        "ports": [{"name": "postgres", "port": 5432}],
    })
}

#[tokio::test]
async fn k2_a_member_points_the_services_of_its_cluster_and_no_others() {
    let (world, _operator) = formed("pointing").await;
    let member = world.as_account(&names::member_role("pg")).await;
    let cluster = world.cluster("pg").await;
    let owner = json!({"apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster", "name": "pg",
        "uid": cluster.metadata.uid});
    let name = format!("{}-ipv4", names::write_service("pg"));

    let others = "a member makes no EndpointSlices but those of its own cluster's Services";
    refused(&member, &world::SLICE, Request::Create(slice("shop-ipv4", "shop", &owner)), others).await;
    let label = "the label kubernetes.io/service-name of a member's EndpointSlice";
    let mut there = world.get(&world::SLICE, &name).await.unwrap();
    there["metadata"]["labels"]["kubernetes.io/service-name"] = json!("shop");
    refused(&member, &world::SLICE, Request::Replace(there.clone()), label).await;
    there["metadata"]["labels"] = json!({});
    refused(&member, &world::SLICE, Request::Replace(there), label).await;
    let of_cluster = "a member's EndpointSlice is owned by its PostgresCluster";
    for owners in [json!([]), json!([{"apiVersion": "v1", "kind": "Service", "name": "pg", "uid": "u"}])] {
        let mut there = world.get(&world::SLICE, &name).await.unwrap();
        there["metadata"]["ownerReferences"] = owners;
        refused(&member, &world::SLICE, Request::Replace(there), of_cluster).await;
    }

    // Use the leader's own code to write the slices as in a failover: publish, publish again, and retract.
    let pod = PodFacts::of(&world.api::<Pod>().get("pg-0").await.unwrap()).unwrap();
    let slices = Slices::new(member.calls.clone(), FieldManager::AGENT);
    for service in [names::write_service("pg"), names::read_service("pg")] {
        let route = route(&cluster, &service);
        let publish = |epoch| {
            let (slices, route, target) = (&slices, &route, target(&pod));
            async move {
                slices
                    .publish(route, IpFamily::V4, ha::Epoch(epoch), ha::Boot(epoch), &[target])
                    .await
                    .unwrap()
            }
        };
        assert_eq!(publish(7).await, Published::Written, "{service}");
        world.delete(&world::SLICE, &format!("{service}-ipv4")).await;
        // The operator may recreate the slice first, without endpoints.
        assert_eq!(publish(8).await, Published::Written, "{service}: a deleted slice is made again");
        let emptied = slices.retract(&route, IpFamily::V4, ha::Epoch(8), ha::Boot(8)).await.unwrap();
        assert_eq!(emptied, Published::Written, "{service}");
    }
    allowed(&member, &world::SLICE, {
        let service = names::write_service("pg");
        let mut made = slice(&format!("{service}-ipv6"), &service, &owner);
        made["addressType"] = json!("IPv6");
        made["endpoints"] = json!([{"addresses": ["fd00::9"]}]);
        Request::Create(made)
    })
    .await;
}

#[tokio::test]
async fn a_member_s_events_are_about_its_cluster() {
    let (world, _operator) = formed("events").await;
    let member = world.as_account(&names::member_role("pg")).await;
    let about = |kind: &str, name: &str| {
        json!({
            "metadata": {"name": "an-event"}, "eventTime": "2026-01-01T00:00:00.000000Z", "type": "Warning",
            "reason": "Told", "action": "tell", "reportingController": "c", "reportingInstance": "i",
            "regarding": {"apiVersion": "matriarch.dev/v1alpha1", "kind": kind, "name": name, "namespace": world.namespace},
        })
    };
    let why = "a member writes no Events but those about its own PostgresCluster";
    for strange in [about("PostgresCluster", "other"), about("Pod", "pg")] {
        refused(&member, &EVENT, Request::Create(strange), why).await;
    }
    let events = EventRecorder::new(member.calls.clone(), "matriarch-agent", "pg-0");
    events.publish(&world.cluster("pg").await, Severity::Normal, "Promoted", "promote", "pg-0 leads").await;
    let told = world.api::<Event>().list(&ListParams::default()).await.unwrap().items;
    assert!(told.iter().any(|event| event.reason.as_deref() == Some("Promoted")), "{told:?}");
}

#[tokio::test]
async fn k18_a_member_changes_the_label_role_of_a_pod_and_nothing_else() {
    let (world, _operator) = formed("hands").await;
    let member = world.as_account(&names::member_role("pg")).await;
    let change = |change| Request::Merge("pg-0", change);
    for (changed, patch) in [
        ("spec", json!({"spec": {"activeDeadlineSeconds": 5}})),
        ("other labels", json!({"metadata": {"labels": {"matriarch.dev/pool": "other"}}})),
        ("other labels", json!({"metadata": {"labels": {"matriarch.dev/pool": null}}})),
        ("annotations", json!({"metadata": {"annotations": {"a": "b"}}})),
        ("finalizers", json!({"metadata": {"finalizers": ["a.b/c"]}})),
        ("ownerReferences", json!({"metadata": {"ownerReferences": null}})),
    ] {
        let why = format!("a member may change nothing on a pod but its label role; this changes {changed}");
        refused(&member, &world::POD, change(patch), &why).await;
    }
    let role = |role: &str| change(json!({"metadata": {"labels": {"role": role}}}));
    refused(&member, &world::POD, role("boss"), "is master or replica").await;
    allowed(&member, &world::POD, role("replica")).await;
}

/// Unrelated service accounts may also have names that end in `-member`.
#[tokio::test]
async fn a_stranger_called_member_is_not_hindered() {
    let (world, _operator) = formed("strangers").await;
    let grant = |name: &str, group: &str, resource: &str| {
        let rules = json!([{"apiGroups": [group], "resources": [resource], "verbs": ["*"]}]);
        let (role, binding) = (
            json!({"metadata": {"name": name}, "rules": rules}),
            json!({"metadata": {"name": name},
                "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": name},
                "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": world.namespace}]}),
        );
        let world = &world;
        async move {
            for (kind, object) in [(world::ROLE, role), (world::ROLE_BINDING, binding)] {
                let object: DynamicObject = serde_json::from_value(object).unwrap();
                world.dynamic(&kind).create(&PostParams::default(), &object).await.unwrap();
            }
        }
    };
    grant("foo-member", "discovery.k8s.io", "endpointslices").await;
    // This account has all rights, and a name like that of a cluster's members.
    grant("team-member", "*", "*").await;
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "shop", "uid": "u"});
    for name in ["foo-member", "team-member"] {
        let stranger = world.as_account(name).await;
        let made = || Request::Create(slice("shop-by-hand", "shop", &owner));
        wait::until(&format!("{name} makes a slice"), || made().ask(&stranger, &world::SLICE)).await;
    }
    let stranger = world.as_account("team-member").await;
    let label = json!({"metadata": {"labels": {"a": "b"}, "annotations": {"a": "b"}}});
    allowed(&stranger, &world::POD, Request::Merge("pg-0", label)).await;
}

#[tokio::test]
async fn the_operator_writes_only_what_belongs_to_a_cluster() {
    let (world, _operator) = formed("bounds").await;
    let operator = world.as_user(IDENTITY).await;
    let make = |kind: Kind, object: Value| {
        let world = &world;
        async move {
            let object: DynamicObject = serde_json::from_value(object).unwrap();
            world.dynamic(&kind).create(&PostParams::default(), &object).await.unwrap();
        }
    };
    for kind in [world::SECRET, world::CONFIG_MAP, world::SERVICE_ACCOUNT, world::LEASE] {
        make(kind, json!({"metadata": {"name": "shop"}})).await;
    }
    let ours = json!({"matriarch.dev/cluster": "pg"});
    let belongs = "the operator changes only what belongs to a PostgresCluster";
    for kind in [world::SECRET, world::CONFIG_MAP, world::SERVICE_ACCOUNT, world::LEASE] {
        // A label that the request itself adds does not prove ownership.
        let change = Request::Merge("shop", json!({"metadata": {"labels": ours}}));
        refused(&operator, &kind, change, belongs).await;
        refused(&operator, &kind, Request::Delete("shop"), belongs).await;
        refused(&operator, &kind, Request::Create(json!({"metadata": {"name": "new"}})), belongs).await;
    }
    let changes = [
        json!({"spec": {"instances": 3}}),
        json!({"metadata": {"annotations": {"matriarch.dev/promote": "x"}}}),
    ];
    for change in changes {
        refused(&operator, &world::CLUSTER, Request::Merge("pg", change), "nothing that people ask for")
            .await;
    }
    let token = json!({"type": "kubernetes.io/service-account-token",
        "metadata": {"name": "t", "labels": ours, "annotations": {"kubernetes.io/service-account.name": "shop"}}});
    refused(&operator, &world::SECRET, Request::Create(token), "no Secrets but those with").await;
    let binding = |account: &str| {
        Request::Create(json!({"metadata": {"name": "b", "labels": ours},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "pg-member"},
            "subjects": [{"kind": "ServiceAccount", "name": account, "namespace": world.namespace}]}))
    };
    refused(&operator, &world::ROLE_BINDING, binding("shop"), "nobody but the members").await;
    allowed(&operator, &world::ROLE_BINDING, binding("pg-member")).await;
    let status = json!({"apiGroups": ["matriarch.dev"], "resources": ["postgresclusters/status"],
        "verbs": ["patch"], "resourceNames": ["pg"]});
    let rule = |resource: &str, verb: &str, names: &[&str]| json!({"apiGroups": [""], "resources": [resource], "verbs": [verb], "resourceNames": names});
    let grant = |rules: Value| Request::Merge("pg-member", json!({"rules": rules}));
    for rules in [
        json!([status, rule("secrets", "patch", &["shop"])]),
        json!([status, rule("secrets", "list", &[])]),
        json!([status, rule("pods", "create", &[])]),
        json!([status, rule("pods", "patch", &["shop-0"])]),
        json!([rule("pods", "patch", &["pg-0"])]),
    ] {
        refused(&operator, &world::ROLE, grant(rules), "no rights but those that they need").await;
    }
    allowed(&operator, &world::ROLE, grant(json!([status, rule("pods", "patch", &["pg-0"])]))).await;
    let account = json!({"spec": {"template": {"spec": {"serviceAccountName": "shop"}}}});
    refused(&operator, &world::STATEFUL_SET, Request::Merge("pg", account), "no pods but members").await;
    // The operator may delete Endpoints of any origin, because they could misroute clients of our Services (K1).
    make(ENDPOINTS, json!({"metadata": {"name": "by-hand"}})).await;
    allowed(&operator, &ENDPOINTS, Request::Delete("by-hand")).await;
}

#[tokio::test]
async fn a_cluster_in_kube_system_is_told_to_go_elsewhere() {
    let everywhere = World::new("elsewhere").await;
    let world = World { namespace: "kube-system".to_owned(), ..everywhere };
    let operator = Operator::start(&world).await;
    world.create("pg", json!({"storage": {"size": "1Gi"}})).await;
    world
        .wait_for_condition(
            "pg",
            "SpecValid",
            "False",
            &["no databases in kube-system", "admissionPolicy.operator"],
        )
        .await;
    assert!(world.get(&world::SERVICE_ACCOUNT, "pg-member").await.is_none());
    let dns = serde_json::from_value(json!({"metadata": {"name": "dns"}})).unwrap();
    world.dynamic(&ENDPOINTS).create(&PostParams::default(), &dns).await.unwrap();
    refused(&world.as_user(IDENTITY).await, &ENDPOINTS, Request::Delete("dns"), "kube-system").await;
    world.delete(&ENDPOINTS, "dns").await;
    world.delete(&world::CLUSTER, "pg").await;
    wait::until("the end of the cluster", || async {
        world.get(&world::CLUSTER, "pg").await.map_or(Ok(()), |there| Err(there["metadata"].clone()))
    })
    .await;
    drop(operator);
}

/// Roles and databases have a controller of their own, which no other test here runs.
#[tokio::test]
async fn roles_and_databases_are_passed_on() {
    let (world, _operator) = formed("databases").await;
    let apart = World::new("databases-apart").await;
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
    let calls = kubernetes::Calls::new(
        kube::Client::try_from(kubernetes::client::for_calls(operator_config().await, CALL)).unwrap(),
        CALL,
    );
    let context = operator::databases::DatabasesContext::new(calls, String::new());
    let from: BTreeSet<String> = [world.namespace.clone(), apart.namespace.clone()].into();
    let pass_on = || async {
        Box::pin(operator::databases::reconcile_resources(&context, &world.namespace, "pg", &from))
            .await
            .unwrap();
    };
    pass_on().await;
    // Rotate the passwords, because updating a Secret differs from creating it.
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
    // Without their cluster, the roles are deleted at once, and so is the list for the leader.
    for place in [&world, &apart] {
        place.api::<api::PostgresRole>().delete("shop", &DeleteParams::default()).await.unwrap();
    }
    world.delete(&world::CLUSTER, "pg").await;
    wait::until("the end of the roles", || async {
        pass_on().await;
        let left = [&world, &apart].map(world::World::api::<api::PostgresRole>);
        for roles in left {
            if roles.get_opt("shop").await.unwrap().is_some() {
                return Err("there");
            }
        }
        Ok(())
    })
    .await;
}
