//! Tests roll-outs, replacements and the quorum in asynchronous mode. The electorate is empty in this mode,
//! so the operator counts a standby as a copy of the data if the current leader reports that it streams.

use crate::common::{MINIMAL, cluster, led_by_pg_0, member_pod, nothing, observed_at, parse, record};
use api::PostgresCluster;
use jiff::Timestamp;
use kubernetes::nodes::{NodeLookup, VolumeHost};
use operator::dereference::leadership::Leadership;
use operator::{
    build::plan::{
        replacement::{ReplacementStep, decide_replacement},
        roll_out::{RollOutStep, decide_roll_out},
        targets::Targets,
    },
    dereference::{facts::ClusterFacts, objects::ObservedObjects},
    status::{StatusInputs, compute_status},
};
use serde_json::json;

fn now() -> Timestamp {
    "2026-01-01T00:10:00Z".parse().unwrap()
}

/// A cluster whose status says which members are streaming. The leader of `epoch` wrote that status.
fn reporting(epoch: i64, streaming: [bool; 3]) -> PostgresCluster {
    let members: Vec<_> = (0..3)
        .zip(streaming)
        .map(|(ordinal, streaming)| json!({"name": format!("pg-{ordinal}"), "streaming": streaming}))
        .collect();
    let mut cluster = cluster(MINIMAL);
    cluster.status = parse(json!({"master": "pg-0", "epoch": epoch, "members": members}));
    cluster
}

/// Three members in asynchronous mode, led by `pg-0` in epoch 3.
fn observed() -> ObservedObjects {
    let leader = json!({"name": "pg-0", "incarnation": "0000000000000000"});
    let mut content = led_by_pg_0(3, &json!([{"members": [], "acks": 0, "leader": leader}]));
    content["leaseMillis"] = 15_000.into();
    let pods = (0..3).map(|ordinal| member_pod(ordinal, true)).collect();
    ObservedObjects { record: record(&content), pods, ..nothing() }
}

fn facts_of(cluster: &PostgresCluster, observed: &ObservedObjects) -> ClusterFacts {
    let mut facts = ClusterFacts { replicas: Some(3), ..ClusterFacts::new(cluster, observed, now()) };
    if let Leadership::Led { writable, .. } = &mut facts.leadership {
        *writable = true;
    }
    facts
}

#[test]
fn a_roll_out_goes_on_while_the_others_stream() {
    let new = Targets::of_default_pool("new", None);
    let facts = facts_of(&reporting(3, [false, true, true]), &observed());
    let RollOutStep::Replace { pod, delete } = decide_roll_out(&facts, &new) else { panic!("{facts:?}") };
    assert_eq!((pod.as_str(), delete.unwrap().uid.as_str()), ("pg-2", "uid-2"));

    let facts = facts_of(&reporting(3, [false, false, true]), &observed());
    assert!(matches!(decide_roll_out(&facts, &new), RollOutStep::Wait(why) if why.contains("pg-1")));
    let facts = facts_of(&reporting(2, [false, true, true]), &observed());
    assert!(
        matches!(decide_roll_out(&facts, &new), RollOutStep::Wait(_)),
        "the report of an earlier leader proves nothing"
    );
}

#[test]
fn k14_a_lost_node_s_member_is_cloned_anew_when_another_streams() {
    let mut observed = observed();
    observed.pods[2].status =
        parse(json!({"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False"}]}));
    let claim = json!({"metadata": {"name": "pgdata-pg-2", "uid": "claim-2"}, "spec": {"volumeName": "pv"}});
    observed.claims = vec![parse(claim)];
    let host = VolumeHost { label: "openebs.io/nodename".to_owned(), name: "n3".to_owned() };
    observed.hosts = [("pgdata-pg-2".to_owned(), (host, NodeLookup::Missing))].into();

    let facts = facts_of(&reporting(3, [false, true, false]), &observed);
    let ReplacementStep::Replace(replacement) = decide_replacement(&facts) else { panic!("{facts:?}") };
    assert_eq!(
        (replacement.claim.name, replacement.claim.uid),
        ("pgdata-pg-2".to_owned(), "claim-2".to_owned())
    );

    for (epoch, streaming) in [(3, [true, false, true]), (2, [false, true, false])] {
        let facts = facts_of(&reporting(epoch, streaming), &observed);
        let held =
            matches!(decide_replacement(&facts), ReplacementStep::Held { why, .. } if why.contains("0 of 1"));
        assert!(held, "S6: no other copy is sure");
    }
}

#[test]
fn an_asynchronous_cluster_has_a_quorum_while_a_standby_streams() {
    for (streaming, wanted) in [([false, true, true], "True"), ([false, false, false], "False")] {
        let (cluster, observed) = (reporting(3, streaming), observed());
        let observed = observed_at(now(), &cluster, &observed);
        let status = compute_status(&StatusInputs::of_observed(&observed));
        let quorum = status.conditions.iter().find(|condition| condition.type_ == "QuorumAvailable").unwrap();
        assert_eq!(quorum.status, wanted, "{}", quorum.message);
    }
}
