//! A member's volume claim is deleted only if nothing has changed since the decision to delete it (K14, S6).

use http::Method;
use kubernetes::nodes::{NodeLookup, VolumeHost};
use operator::{
    apply::claim_deletion::delete_claim,
    build::plan::{
        actions::PodDeletion,
        replacement::{Cause, ClaimDeletion},
    },
    dereference::objects::ObservedObjects,
};
use serde_json::{Value, json};

use crate::{
    common::{accepted, lease, led_by_pg_0, nothing, parse, record},
    fake_api::{failure, fake_api},
};

fn pod(uid: &str, node: Option<&str>) -> Value {
    let scheduled = if node.is_some() { "True" } else { "False" };
    json!({"metadata": {"name": "pg-2", "uid": uid}, "spec": {"nodeName": node, "containers": []},
        "status": {"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": scheduled}]}})
}

/// The state of the fake API server right before the claim is deleted. `deletion` is the HTTP status code
/// with which it answers the DELETE request.
struct ServerState {
    epoch: u64,
    pod: Option<Value>,
    nodes: Vec<Value>,
    deletion: u16,
}

impl Default for ServerState {
    fn default() -> Self {
        Self { epoch: 3, pod: Some(pod("uid-2", None)), nodes: Vec::new(), deletion: 200 }
    }
}

/// Returns whether the claim was deleted, and the preconditions of the DELETE request if it was sent. `node`
/// is the volume's node as the operator saw it when it decided to delete the claim.
async fn try_to_delete(node: NodeLookup, now: ServerState) -> (bool, Option<Value>) {
    Box::pin(try_to_delete_for(Cause::Unschedulable, node, now)).await
}

async fn try_to_delete_for(cause: Cause, node: NodeLookup, now: ServerState) -> (bool, Option<Value>) {
    let (calls, requests) = fake_api(move |request| {
        let path = request.uri().path();
        let missing = failure(404, "NotFound", "");
        if request.method() == Method::DELETE && path.ends_with("/persistentvolumeclaims/pgdata-pg-2") {
            match now.deletion {
                200 => (200, json!({"kind": "Status", "status": "Success", "reason": "", "code": 200})),
                code => failure(code, "Conflict", ""),
            }
        } else if path.ends_with("/leases/pg") {
            (200, lease(&led_by_pg_0(now.epoch, &json!([]))))
        } else if path.ends_with("/pods/pg-2") {
            now.pod.clone().map_or(missing, |pod| (200, pod))
        } else if path == "/api/v1/nodes" {
            (200, json!({"metadata": {}, "items": now.nodes}))
        } else {
            missing
        }
    });
    let claim = json!({"metadata": {"name": "pgdata-pg-2", "namespace": "shop", "uid": "claim-2",
        "resourceVersion": "9"}});
    let host = VolumeHost { label: "kubernetes.io/hostname".to_owned(), name: "n3".to_owned() };
    let observed = ObservedObjects {
        record: record(&led_by_pg_0(3, &json!([]))),
        claims: vec![parse(claim)],
        hosts: [("pgdata-pg-2".to_owned(), (host, node))].into(),
        ..nothing()
    };
    let wanted = ClaimDeletion { name: "pgdata-pg-2".to_owned(), uid: "claim-2".to_owned(), cause };
    let deletion = PodDeletion { pod: "pg-2".to_owned(), uid: "uid-2".to_owned(), why: String::new() };
    let done = delete_claim(&calls, &accepted(""), &observed, &wanted, &deletion).await.unwrap();
    let requests = requests.lock().unwrap();
    let sent = requests.iter().find(|request| request.method() == Method::DELETE);
    (done, sent.map(|request| request.body()["preconditions"].clone()))
}

fn node() -> Value {
    json!({"metadata": {"name": "other", "labels": {"kubernetes.io/hostname": "n3"}}})
}

#[tokio::test]
async fn k14_only_the_observed_version_of_the_claim_is_deleted() {
    let (done, preconditions) = Box::pin(try_to_delete(NodeLookup::Missing, ServerState::default())).await;
    assert!(done);
    assert_eq!(preconditions.unwrap(), json!({"uid": "claim-2", "resourceVersion": "9"}));
    for deletion in [404, 409] {
        let (done, _) =
            Box::pin(try_to_delete(NodeLookup::Missing, ServerState { deletion, ..ServerState::default() }))
                .await;
        assert!(!done, "{deletion}: the pod must stay");
    }
}

#[tokio::test]
async fn s6_the_claim_is_kept_if_anything_has_changed() {
    let changed = [
        ("another term", ServerState { epoch: 4, ..ServerState::default() }),
        (
            "a node took the pod",
            ServerState { pod: Some(pod("uid-2", Some("n1"))), ..ServerState::default() },
        ),
        ("another pod", ServerState { pod: Some(pod("other", None)), ..ServerState::default() }),
        ("no pod", ServerState { pod: None, ..ServerState::default() }),
        ("the node came back", ServerState { nodes: vec![node()], ..ServerState::default() }),
    ];
    for (what, now) in changed {
        assert_eq!(Box::pin(try_to_delete(NodeLookup::Missing, now)).await, (false, None), "{what}");
    }
    // With `failover.replaceAfter`, the operator may decide to delete a claim while its node exists. Finding
    // that node again is not a change, so the claim is deleted.
    let facts = kubernetes::nodes::NodeFacts::default();
    let now = ServerState { nodes: vec![node()], ..ServerState::default() };
    assert!(Box::pin(try_to_delete(NodeLookup::Known(facts), now)).await.0);
}

#[tokio::test]
async fn s6_a_reclone_deletes_the_claim_of_a_running_pod_only_if_record_and_pod_are_the_same() {
    for (epoch, uid, is_deleted) in [(3, "uid-2", true), (4, "uid-2", false), (3, "other", false)] {
        let now = ServerState { epoch, pod: Some(pod(uid, Some("n1"))), ..ServerState::default() };
        let (done, _) = Box::pin(try_to_delete_for(Cause::Requested, NodeLookup::Unknown, now)).await;
        assert_eq!(done, is_deleted, "epoch {epoch}, pod {uid}");
    }
}
