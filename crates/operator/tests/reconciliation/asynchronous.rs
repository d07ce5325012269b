//! Asynchronous mode records no electorate. The standbys whose copies count are those that the leader of the
//! current epoch sees streaming. Roll-outs and replacements work there, too.

use crate::common::{MINIMAL, cluster, nothing, observed_at, record};
use api::PostgresCluster;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kubernetes::nodes::{NodeLookup, VolumeHost};
use operator::{
    build::plan::{
        replacement::{ReplacementStep, decide_replacement},
        roll_out::{RollOutStep, decide_roll_out},
    },
    dereference::{facts::ClusterFacts, objects::ObservedObjects},
    status::{StatusInputs, compute_status},
};
use serde_json::json;

fn now() -> Timestamp {
    "2026-01-01T00:10:00Z".parse().unwrap()
}

/// The report of the leader of this epoch: which members stream.
fn seen(epoch: i64, streaming: [bool; 3]) -> PostgresCluster {
    let members: Vec<_> = (0..3)
        .zip(streaming)
        .map(|(ordinal, streaming)| json!({"name": format!("pg-{ordinal}"), "streaming": streaming}))
        .collect();
    let mut cluster = cluster(MINIMAL);
    cluster.status =
        Some(serde_json::from_value(json!({"master": "pg-0", "epoch": epoch, "members": members})).unwrap());
    cluster
}

fn pod(ordinal: u8) -> Pod {
    serde_json::from_value(json!({
        "metadata": {"name": format!("pg-{ordinal}"), "uid": format!("uid-{ordinal}"),
            "creationTimestamp": "2026-01-01T00:00:00Z", "annotations": {"matriarch.dev/template-hash": "old"}},
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
    }))
    .unwrap()
}

/// Three members in asynchronous mode, led by `pg-0` in epoch 3.
fn observed() -> ObservedObjects {
    let leader = json!({"name": "pg-0", "incarnation": "0000000000000000"});
    ObservedObjects {
        record: record(&json!({
            "phase": "running", "clusterUid": "the-first", "systemIdentifier": 7_u64,
            "epoch": 3, "timeline": 3, "history": [], "historyCount": 3, "leaseMillis": 15_000,
            "leader": {"name": "pg-0", "podUid": "uid-0", "boot": "00000000000000aa",
                "incarnation": "0000000000000000", "node": "node1"},
            "electorates": [{"members": [], "acks": 0, "leader": leader}],
        })),
        pods: (0..3).map(pod).collect(),
        ..nothing()
    }
}

fn facts_of(cluster: &PostgresCluster, observed: &ObservedObjects) -> ClusterFacts {
    ClusterFacts { replicas: Some(3), writable: true, ..ClusterFacts::new(cluster, observed, now()) }
}

#[test]
fn a_roll_out_goes_on_while_the_others_stream() {
    let facts = facts_of(&seen(3, [false, true, true]), &observed());
    let RollOutStep::Replace { pod, delete } = decide_roll_out(&facts, "new") else { panic!("{facts:?}") };
    assert_eq!((pod.as_str(), delete.unwrap().uid.as_str()), ("pg-2", "uid-2"));

    let facts = facts_of(&seen(3, [false, false, true]), &observed());
    assert!(matches!(decide_roll_out(&facts, "new"), RollOutStep::Wait(why) if why.contains("pg-1")));
    let facts = facts_of(&seen(2, [false, true, true]), &observed());
    assert!(
        matches!(decide_roll_out(&facts, "new"), RollOutStep::Wait(_)),
        "the report of an earlier leader proves nothing"
    );
}

#[test]
fn k14_a_lost_node_s_member_is_cloned_anew_when_another_streams() {
    let mut observed = observed();
    let lost = json!({
        "metadata": {"name": "pg-2", "uid": "uid-2", "creationTimestamp": "2026-01-01T00:00:00Z",
            "annotations": {"matriarch.dev/template-hash": "old"}},
        "status": {"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False"}]},
    });
    observed.pods[2] = serde_json::from_value(lost).unwrap();
    let claim: PersistentVolumeClaim = serde_json::from_value(
        json!({"metadata": {"name": "pgdata-pg-2", "uid": "claim-2"}, "spec": {"volumeName": "pv"}}),
    )
    .unwrap();
    observed.claims = vec![claim];
    let host = VolumeHost { label: "openebs.io/nodename".to_owned(), name: "n3".to_owned() };
    observed.hosts = [("pgdata-pg-2".to_owned(), (host, NodeLookup::Missing))].into();

    let facts = facts_of(&seen(3, [false, true, false]), &observed);
    let ReplacementStep::Replace(replacement) = decide_replacement(&facts) else { panic!("{facts:?}") };
    assert_eq!(replacement.claim, ("pgdata-pg-2".to_owned(), "claim-2".to_owned()));

    for (epoch, streaming) in [(3, [true, false, true]), (2, [false, true, false])] {
        let facts = facts_of(&seen(epoch, streaming), &observed);
        let held =
            matches!(decide_replacement(&facts), ReplacementStep::Held { why, .. } if why.contains("0 of 1"));
        assert!(held, "S6: no other copy is sure");
    }
}

#[test]
fn an_asynchronous_cluster_has_a_quorum_while_a_standby_streams() {
    for (streaming, wanted) in [([false, true, true], "True"), ([false, false, false], "False")] {
        let (cluster, observed) = (seen(3, streaming), observed());
        let observed = observed_at(now(), &cluster, &observed);
        let status = compute_status(&StatusInputs::of_observed(&observed));
        let quorum = status.conditions.iter().find(|condition| condition.type_ == "QuorumAvailable").unwrap();
        assert_eq!(quorum.status, wanted, "{}", quorum.message);
    }
}
