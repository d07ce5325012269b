//! Tests that a volume with diverged WAL is not given up by itself, and that a deleted claim is reported.

use kube::ResourceExt as _;
use kubernetes::nodes::{NodeFacts, NodeLookup, VolumeHost};
use serde_json::json;

use super::{Model, NOW, crashing, dead, without_node};
use crate::common::parse;

const CLAIM: &str = "pgdata-pg-2";

/// `pg-2` has left the electorate, and no node takes it.
fn stranded_on(node: NodeLookup) -> Model {
    let mut it = Model::with_pools(&json!([]));
    it.edit(&json!({"failover": {"replaceAfter": "1m"}}));
    it.break_pod("pg-2", dead());
    it.settle();
    it.broken.clear();
    it.break_pod("pg-2", without_node());
    let host = VolumeHost { label: "kubernetes.io/hostname".to_owned(), name: "n3".to_owned() };
    it.objects.hosts.insert(CLAIM.to_owned(), (host, node));
    it
}

#[test]
fn reported_diverged_wal_holds_a_replacement_unless_the_node_is_gone() {
    let out_of_service = NodeFacts { out_of_service: true, ..NodeFacts::default() };
    for (node, is_deleted) in [
        (NodeLookup::Missing, true),
        (NodeLookup::Unknown, false),
        (NodeLookup::Known(NodeFacts::default()), false),
        (NodeLookup::Known(out_of_service), false),
    ] {
        let mut it = stranded_on(node);
        let report = json!({"name": "pg-2", "divergedWal": [{"path": "kept", "bytes": 1}]});
        it.cluster.status.as_mut().unwrap().leader.members.push(parse(report));
        assert_eq!(it.step().plan.delete_claim.is_some(), is_deleted);
    }
}

#[test]
fn noted_diverged_wal_holds_a_replacement_until_a_user_asks_for_it() {
    let mut it = stranded_on(NodeLookup::Unknown);
    it.objects.claims[2].annotations_mut().insert("matriarch.dev/diverged-wal".into(), "true".into());
    it.settle();
    assert!(it.deleted_claims.is_empty());
    it.assert_condition("Degraded", "True", "kubectl matriarch reclone pg-2");
    it.assert_condition("DivergedMember", "True", "pg-2");
    it.annotate("reclone", r#"{"member":"pg-2","claimUid":"pgdata-pg-2"}"#);
    it.step();
    it.step();
    assert_eq!(it.deleted_claims, [CLAIM]);
}

#[test]
fn a_deleted_claim_of_a_running_member_is_reported() {
    let mut it = Model::with_pools(&json!([]));
    it.objects.claims[0].metadata.deletion_timestamp = parse(json!(NOW));
    it.step();
    it.assert_condition("Degraded", "True", "pgdata-pg-0");
}

#[test]
fn a_correction_does_not_delete_a_failing_pod_whose_claim_is_being_deleted() {
    for is_claim_deleted in [false, true] {
        let mut it = Model::with_pools(&json!([]));
        it.objects.claims[0].metadata.deletion_timestamp = is_claim_deleted.then(|| parse(json!(NOW)));
        it.break_pod("pg-0", crashing());
        it.edit(&json!({"resources": {"limits": {"memory": "4Gi"}}}));
        it.step();
        it.step();
        assert_eq!(it.deleted.is_empty(), is_claim_deleted, "{:?}", it.deleted);
    }
}

#[test]
fn a_failing_pod_that_is_kept_for_its_claim_holds_up_no_other_repair() {
    for kept in ["pg-0", "pg--shadow-0"] {
        let mut it = Model::with_pools(&json!([{"name": "shadow", "role": "delayed", "delay": "1h"}]));
        let claim = it.objects.claims.iter_mut().find(|claim| claim.name_any().ends_with(kept)).unwrap();
        claim.metadata.deletion_timestamp = parse(json!(NOW));
        it.break_pod(kept, crashing());
        it.break_pod("pg-1", crashing());
        it.edit(&json!({"resources": {"limits": {"memory": "4Gi"}}}));
        it.step();
        it.step();
        it.broken.retain(|(pod, _)| *pod == kept);
        it.settle();
        assert!(it.deleted.iter().any(|pod| pod == "pg-1"), "{kept}: {:?}", it.deleted);
        assert!(it.deleted.iter().all(|pod| pod != kept), "{kept}: {:?}", it.deleted);
    }
}
