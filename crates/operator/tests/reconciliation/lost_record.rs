//! Tests how the operator restores a lost record: which members it asks, and whose copy it uses.

use std::collections::{BTreeMap, BTreeSet};

use crate::common::{MINIMAL, cluster, nothing, parse, uninitialised_record};
use api::PostgresCluster;
use ha::{Boot, Electorate, Epoch, Incarnation, Kept, LeaderId, MemberId, MemberName, Phase, Record};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kubernetes::record::RecordRead;
use operator::{
    dereference::objects::ObservedObjects,
    lost_record::{Inquiry, NoCopyReason, Replies, choose_record, inquiry},
};
use serde_json::json;

fn ours() -> PostgresCluster {
    let mut cluster = cluster(MINIMAL);
    cluster.metadata.uid = Some("the-cluster".to_owned());
    cluster
}

fn claim(name: &str) -> PersistentVolumeClaim {
    let labels = json!({"matriarch.dev/cluster-uid": "the-first"});
    serde_json::from_value(json!({"metadata": {"name": name, "labels": labels}})).expect("a claim")
}

fn pod(ordinal: u8, set: &str, phase: &str) -> Pod {
    let owner = json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "pg", "uid": set}]);
    let metadata =
        json!({"name": format!("pg-{ordinal}"), "uid": format!("u{ordinal}"), "ownerReferences": owner});
    let status = json!({"phase": phase, "podIPs": [{"ip": format!("10.0.0.{ordinal}")}]});
    serde_json::from_value(json!({"metadata": metadata, "status": status})).expect("a pod")
}

fn lost() -> ObservedObjects {
    let owner = json!([{"apiVersion": "v1", "kind": "PostgresCluster", "name": "pg", "uid": "the-cluster"}]);
    let set = json!({"metadata": {"name": "pg", "uid": "the-set", "ownerReferences": owner}});
    ObservedObjects {
        stateful_set: Some(serde_json::from_value(set).expect("a set")),
        claims: ["pgdata-pg-0", "pgdata-pg-1", "pgdata-pg-2"].map(claim).into(),
        pods: (0..3).map(|ordinal| pod(ordinal, "the-set", "Running")).collect(),
        ..nothing()
    }
}

fn name(ordinal: u64) -> MemberName {
    MemberName(format!("pg-{ordinal}"))
}

fn names(ordinals: &[u64]) -> BTreeSet<MemberName> {
    ordinals.iter().copied().map(name).collect()
}

#[test]
fn every_member_with_a_volume_must_answer() {
    let asked = inquiry(&ours(), &lost()).expect("an inquiry");
    assert_eq!(asked.members, names(&[0, 1, 2]));
    assert_eq!(asked.addresses[&name(2)].to_string(), "10.0.0.2");
    assert_eq!(asked.identity, "the-first", "the UID of the data, not of the PostgresCluster");

    let mut observed = lost();
    observed.claims.extend(["pgdata-pg-7", "pgdata-other-0", "pgwal-pg-8", "pgdata-pg-09"].map(claim));
    let asked = inquiry(&ours(), &observed).expect("an inquiry");
    assert_eq!(asked.members, names(&[0, 1, 2]));
    assert_eq!(asked.former, names(&[7]), "a former member's volume counts, others' do not");
    assert!(!asked.addresses.contains_key(&name(7)));
}

#[test]
fn only_pods_of_this_very_cluster_are_asked() {
    let mut observed = lost();
    observed.pods[0] = pod(0, "another-set", "Running");
    observed.pods[1] = pod(1, "the-set", "Failed");
    observed.pods[2].status = None;
    let asked = inquiry(&ours(), &observed).expect("an inquiry");
    assert!(asked.addresses.is_empty() && asked.members == names(&[0, 1, 2]), "{asked:?}");

    let mut recreated = ours();
    recreated.metadata.uid = Some("another".to_owned());
    assert!(
        inquiry(&recreated, &lost()).expect("an inquiry").addresses.is_empty(),
        "the StatefulSet has another owner"
    );
}

#[test]
fn members_are_only_asked_about_a_record_that_is_known_to_be_lost() {
    let there = uninitialised_record();
    assert!(matches!(there, RecordRead::Known(_)));
    let unknown = RecordRead::Unknown { why: "503".into(), denied: false };
    let tampered = RecordRead::Tampered { why: "edited".into() };
    for record in [there, unknown, tampered] {
        assert_eq!(inquiry(&ours(), &ObservedObjects { record, ..lost() }), None);
    }
    assert_eq!(inquiry(&ours(), &nothing()), None, "a new cluster never had a record");
    let mut leaving = ours();
    leaving.metadata.deletion_timestamp = parse(json!("2026-01-01T00:00:00Z"));
    assert_eq!(inquiry(&leaving, &lost()), None);
    let set_alone = ObservedObjects { claims: Vec::new(), pods: Vec::new(), ..lost() };
    assert!(inquiry(&ours(), &set_alone).is_some(), "it had volumes once");
}

fn id(n: u64) -> MemberId {
    MemberId { name: name(n), incarnation: Incarnation(10 + n) }
}

fn kept(n: u64, generation: u64) -> Kept {
    let mut record = Record::uninitialised("the-first");
    (record.phase, record.epoch, record.generation) = (Phase::Running, Epoch(3), generation);
    record.lease_uid = Some("of the lost one".to_owned());
    record.leader = Some(LeaderId {
        name: id(0).name,
        pod_uid: "u0".to_owned(),
        boot: Boot(1),
        incarnation: id(0).incarnation,
        node: String::new(),
        stopped: false,
    });
    record.electorates = vec![Electorate::new(id(0), [id(1), id(2)].into(), 1)];
    Kept {
        member: id(n),
        cluster_uid: "the-first".to_owned(),
        record: Some(record),
        boot: ha::Boot(1),
        older_life: false,
        sealed_below: None,
    }
}

fn asked() -> Inquiry {
    inquiry(&ours(), &lost()).expect("an inquiry")
}

fn replies() -> Replies {
    BTreeMap::from([(name(0), Ok(kept(0, 7))), (name(1), Ok(kept(1, 9))), (name(2), Ok(kept(2, 8)))])
}

#[test]
fn the_newest_copy_is_restored_unchanged() {
    let expected = Record { lease_uid: None, ..kept(1, 9).record.expect("one") };
    assert_eq!(choose_record(&asked(), &replies()), Ok(expected));
}

#[test]
fn a_silent_member_blocks_the_restoration_and_is_named() {
    let mut all = replies();
    all.insert(name(1), Err(NoCopyReason::NoCopy));
    let why = choose_record(&asked(), &all).expect_err("one is silent");
    assert_eq!(why, "pg-1 did not say what it keeps (pg-1 does not say that the record is gone)");
    all.insert(name(2), Err(NoCopyReason::Unanswered(wire::AskError::Timeout)));
    let why = choose_record(&asked(), &all).expect_err("two are silent");
    assert_eq!(
        why,
        "pg-1, pg-2 did not say what it keeps (pg-1 does not say that the record is gone, pg-2 does not answer in time)"
    );
    let why = choose_record(&asked(), &Replies::new()).expect_err("no member answered");
    assert!(why.starts_with("pg-0, pg-1, pg-2 did not say"), "all must be named: {why}");
    all = replies();
    all.remove(&name(2));
    let without = Inquiry { members: names(&[0, 1]), ..asked() };
    let why = choose_record(&without, &all).expect_err("the record names a member without a volume");
    assert_eq!(why, "pg-2 did not say what it keeps (pg-2 has no running pod)");
}

#[test]
fn a_former_member_may_be_silent_and_one_that_the_cluster_still_has_may_not() {
    let mut all = replies();
    for kept in all.values_mut().filter_map(|reply| reply.as_mut().ok()) {
        kept.sealed_below = Some(Epoch(3));
    }
    let former = Inquiry { former: names(&[3]), ..asked() };
    assert!(choose_record(&former, &all).is_ok());
    let member = Inquiry { members: names(&[0, 1, 2, 3]), ..asked() };
    let why = choose_record(&member, &all).expect_err("a user may have forced pg-3 to lead");
    assert_eq!(why, "pg-3 did not say what it keeps (pg-3 has no running pod)");
}

#[test]
fn a_removed_member_that_must_answer_is_called_removed() {
    let mut observed = lost();
    observed.claims.push(claim("pgdata-pg-3"));
    let asked = inquiry(&ours(), &observed).expect("an inquiry");
    let mut all = replies();
    for kept in all.values_mut().filter_map(|reply| reply.as_mut().ok()) {
        kept.sealed_below = Some(Epoch(3));
        kept.boot = Boot(2);
    }
    all.insert(name(3), Err(NoCopyReason::NoPod));
    let why = choose_record(&asked, &all).expect_err("the leader has restarted");
    assert!(why.contains("pg-3 was removed") && why.contains("restore the record yourself"), "{why}");

    all.remove(&name(0));
    let why = choose_record(&asked, &all).expect_err("the leader is silent");
    assert!(why.contains("pg-0 has no running pod") && !why.contains("yourself"), "{why}");
}

#[test]
fn a_passive_member_is_removed_only_with_its_pool() {
    let mut observed = lost();
    observed.claims.push(claim("pgdata-pg--reports-0"));
    let passive = BTreeSet::from([MemberName("pg--reports-0".to_owned())]);
    let mut cluster = ours();
    assert_eq!(inquiry(&cluster, &observed).expect("an inquiry").removed, passive);

    cluster.spec.pools = parse(json!([{"name": "reports", "role": "reporting", "instances": 1}]));
    let asked = inquiry(&cluster, &observed).expect("an inquiry");
    assert_eq!(asked.former, passive);
    assert!(asked.removed.is_empty());
}

#[test]
fn nothing_is_restored_without_a_copy_of_this_clusters_record() {
    let none = |n| (name(n), Ok(Kept { record: None, ..kept(n, 1) }));
    let all: Replies = (0..3).map(none).collect();
    let why = choose_record(&asked(), &all).expect_err("no member has a copy");
    assert_eq!(why, "no member keeps the record of a cluster that has had data");
    let other = Inquiry { identity: "another".to_owned(), ..asked() };
    assert!(choose_record(&other, &replies()).expect_err("foreign").contains("another cluster"));
}
