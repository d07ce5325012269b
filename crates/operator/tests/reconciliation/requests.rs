//! Tests what the operator does for each request, and what it reports.

use api::{
    PostgresCluster, PostgresClusterStatus,
    names::labels,
    requests::{Promote, Reclone, Request, RequestReason as Reason, Restart, RotateCa, Switchover},
};
use jiff::Timestamp;
use kube::ResourceExt as _;
use operator::{
    apply::ApplyOutcome,
    build::{DesiredMembers, build, network_policy::OperatorPods, plan::actions::HeldMember},
    dereference::{facts::template_hash, objects::ObservedObjects},
    status::{StatusInputs, compute_status},
    validate::validate,
};
use serde_json::{Value, json};

use crate::{
    common::{
        MINIMAL, accepted, cluster, default_template, defaults, led_by_pg_0, member_pod, observed_at, parse,
        record, rolled_out,
    },
    status::write_route,
};

mod faults;
mod logical_slots;

const TO_PG_1: &str = r#"{"epoch":3,"to":"pg-1"}"#;
const PG_2_ANEW: &str = r#"{"member":"pg-2","claimUid":"claim-2"}"#;

/// A healthy cluster of three that `pg-0` leads in epoch 3.
struct Fixture {
    cluster: PostgresCluster,
    objects: ObservedObjects,
    record: Value,
    rotation: Option<String>,
    unconfirmed: Option<HeldMember>,
}

fn electorate(standbys: &[u8]) -> Value {
    let member =
        |ordinal: &u8| json!({"name": format!("pg-{ordinal}"), "incarnation": format!("{ordinal:016x}")});
    json!([{"members": standbys.iter().map(member).collect::<Vec<_>>(), "acks": 1, "leader": member(&0)}])
}

impl Fixture {
    fn asking<R: Request>(text: &str) -> Self {
        let valid = accepted("");
        let template = default_template(&valid);
        let hash = template_hash(template.metadata.as_ref()).unwrap();
        let pod = |ordinal| {
            let mut pod = member_pod(ordinal, true);
            pod.annotations_mut().insert(labels::TEMPLATE_HASH.to_owned(), hash.to_owned());
            pod
        };
        let claim =
            |n| parse(json!({"metadata": {"name": format!("pgdata-pg-{n}"), "uid": format!("claim-{n}")}}));
        let objects = ObservedObjects {
            pods: (0..3).map(pod).collect(),
            claims: (0..3).map(claim).collect(),
            slices: write_route(3, "uid-0"),
            ..rolled_out(&valid)
        };
        let mut cluster =
            PostgresCluster { status: Some(PostgresClusterStatus::default()), ..cluster(MINIMAL) };
        cluster.annotations_mut().insert(R::ANNOTATION.to_owned(), text.to_owned());
        let mut record = led_by_pg_0(3, &electorate(&[1, 2]));
        record["clusterUid"] = json!(valid.identity);
        Self { cluster, objects, record, rotation: None, unconfirmed: None }
    }

    fn lead(&mut self, ordinal: u8, epoch: u64) {
        self.record["epoch"] = json!(epoch);
        self.record["leader"]["name"] = json!(format!("pg-{ordinal}"));
        self.record["leader"]["podUid"] = json!(format!("uid-{ordinal}"));
        self.objects.slices = write_route(epoch, &format!("uid-{ordinal}"));
    }

    fn set_ready(&mut self, ordinal: u8, ready: bool) {
        self.objects.pods[usize::from(ordinal)].status = member_pod(ordinal, ready).status;
    }

    /// Reconciles once, stores the status, and asserts the request's reason and a part of its message.
    #[track_caller]
    fn expect(&mut self, reason: Reason, words: &str) -> DesiredMembers {
        self.objects.record = record(&self.record);
        let observed = observed_at(Timestamp::UNIX_EPOCH, &self.cluster, &self.objects);
        let validation = validate(&observed, &defaults());
        let operator = OperatorPods { namespace: "system".to_owned(), labels: [].into() };
        let desired = build(&observed, &validation, &operator).unwrap();
        let mut applied = ApplyOutcome::default();
        applied.rotation.state.clone_from(&self.rotation);
        applied.changes.unconfirmed.clone_from(&self.unconfirmed);
        let status =
            compute_status(&StatusInputs::new(&observed, &validation, Some(&desired), &applied, None));
        let [entry] = status.requests.values().collect::<Vec<_>>().try_into().unwrap();
        assert!(entry.reason == reason && entry.message.contains(words), "{entry:?}");
        self.cluster.status =
            Some(PostgresClusterStatus { operator: status, ..PostgresClusterStatus::default() });
        desired.members.clone()
    }

    /// Like `expect`, and asserts that nothing is asked of the members and nothing is deleted.
    #[track_caller]
    fn expect_idle(&mut self, reason: Reason, words: &str) {
        let DesiredMembers { plan, settings, .. } = self.expect(reason, words);
        assert_eq!((settings.switchover, settings.promote), (None, None));
        assert_eq!((plan.delete, plan.delete_claim), (None, None));
        assert!(settings.handover_away.is_empty() || self.cluster.spec.instances < 3);
    }
}

#[test]
fn a_switchover_runs_once_and_stays_done() {
    let mut it = Fixture::asking::<Switchover>(TO_PG_1);
    let passed = it.expect(Reason::InProgress, "hands over to pg-1").settings.switchover.unwrap();
    assert_eq!((passed.epoch, passed.to.as_deref()), (3, Some("pg-1")));
    it.record["handover"] = json!({"to": "pg-1", "request": {"epoch": 3, "to": "pg-1"}});
    it.set_ready(0, false);
    it.expect(Reason::InProgress, "the leader is stopping");
    (it.record["handover"], it.record["switchedOver"]) = (Value::Null, json!({"epoch": 3, "to": "pg-1"}));
    it.lead(1, 4);
    it.set_ready(1, false);
    it.expect_idle(Reason::InProgress, "does not accept writes yet");
    it.set_ready(1, true);
    it.expect_idle(Reason::Completed, "pg-1 took over");
    // An operator that has missed all of that, and a later failover, comes to the same result.
    it.lead(2, 5);
    it.cluster.status = Some(PostgresClusterStatus::default());
    it.expect_idle(Reason::Completed, "pg-1 took over");
}

#[test]
fn a_failover_that_comes_first_is_not_reported_as_the_switchover() {
    let mut it = Fixture::asking::<Switchover>(r#"{"epoch":3}"#);
    it.expect(Reason::InProgress, "pg-1 or pg-2");
    it.lead(1, 4);
    it.expect_idle(Reason::EpochOver, r#"matriarch.dev/switchover='{"epoch":4}'"#);
}

#[test]
fn a_mistaken_switchover_is_refused_with_the_annotation_to_write() {
    for (text, reason, words) in [
        ("pg-1", Reason::Unreadable, r#"='{"epoch":3}'"#),
        (r#"{"epoch":3,"too":"pg-1"}"#, Reason::Unreadable, "unknown field `too`"),
        (r#"{"epoch":3,"to":"pg1'"}"#, Reason::UnknownMember, r#"='{"epoch":3}'"#),
        (r#"{"epoch":3,"to":"pg-0"}"#, Reason::IsLeader, "pg-0 was the leader"),
        (r#"{"epoch":2,"to":"pg-1"}"#, Reason::EpochOver, r#"='{"epoch":3,"to":"pg-1"}'"#),
        (r#"{"epoch":4,"to":"pg-1"}"#, Reason::EpochAhead, "the current epoch 3"),
    ] {
        Fixture::asking::<Switchover>(text).expect_idle(reason, words);
    }
    let mut it = Fixture::asking::<Switchover>(r#"{"epoch":3,"to":"pg-2"}"#);
    it.cluster.spec.instances = 2;
    it.expect_idle(Reason::NotElectable, "spec.instances");
}

#[test]
fn a_refused_switchover_does_not_run_when_its_epoch_comes() {
    let mut it = Fixture::asking::<Switchover>(r#"{"epoch":4}"#);
    it.expect_idle(Reason::EpochAhead, "");
    it.lead(0, 4);
    it.expect_idle(Reason::EpochAhead, "remove the annotation");
}

#[test]
fn a_switchover_says_what_it_waits_for() {
    let mut it = Fixture::asking::<Switchover>(TO_PG_1);
    it.cluster.spec.paused = true;
    it.expect_idle(Reason::Paused, "spec.paused");
    it.cluster.spec.paused = false;
    it.set_ready(1, false);
    it.expect_idle(Reason::MemberNotReady, "pg-1 is not ready");
    it.set_ready(1, true);
    it.record["electorates"] = electorate(&[2]);
    it.expect_idle(Reason::MemberNotReady, "pg-1 does not keep up");
    it.record["electorates"] = electorate(&[1, 2]);
    it.cluster.status = parse(json!({"members": [{"name": "pg-1", "lagsForSwitchover": true}]}));
    assert!(it.expect(Reason::MemberLags, "on pg-1").settings.switchover.is_some());

    let mut it = Fixture::asking::<Switchover>(r#"{"epoch":3}"#);
    it.cluster.spec.instances = 1;
    it.expect_idle(Reason::SingleMember, "the only member");
}

#[test]
fn a_reclone_deletes_its_claim_after_the_member_has_left_and_never_another() {
    let mut it = Fixture::asking::<Reclone>(PG_2_ANEW);
    for _ in 0..2 {
        let leaves = it.expect(Reason::InProgress, "leaves");
        assert!(leaves.settings.handover_away.contains("pg-2") && leaves.plan.delete.is_none());
    }
    it.record["electorates"] = electorate(&[1]);
    it.cluster.status = Some(PostgresClusterStatus::default());
    assert_eq!(it.expect(Reason::InProgress, "").plan.delete, None, "the status must have the entry first");
    it.unconfirmed = Some(HeldMember { pod: "pg-2".to_owned(), why: "no answer".to_owned() });
    let waits = "pg-2 keeps its volume for now: no answer";
    it.expect(Reason::CopyNeeded, waits);
    let conditions = &it.cluster.status.as_ref().unwrap().operator.conditions;
    assert!(conditions.iter().any(|it| it.type_ == "Progressing" && it.message == waits), "{conditions:?}");
    it.unconfirmed = None;
    // The second round is that of an operator which crashed between the two deletions.
    for _ in 0..2 {
        let plan = it.expect(Reason::InProgress, "").plan;
        let claim = plan.delete_claim.unwrap();
        assert_eq!((claim.name, claim.uid), ("pgdata-pg-2".to_owned(), "claim-2".to_owned()));
        assert_eq!(plan.delete.unwrap().uid, "uid-2");
        it.objects.claims[2].metadata.deletion_timestamp = parse(json!("2026-01-01T00:00:00Z"));
    }
    it.objects.claims[2] = parse(json!({"metadata": {"name": "pgdata-pg-2", "uid": "new"}}));
    it.set_ready(2, false);
    it.expect_idle(Reason::InProgress, "clones the data");
    let (cloning, instances) = (it.cluster.status.clone(), std::mem::take(&mut it.cluster.spec.instances));
    it.expect(Reason::Completed, "the old claim is deleted");
    (it.cluster.status, it.cluster.spec.instances) = (cloning, instances);
    it.set_ready(2, true);
    it.expect_idle(Reason::Completed, "cloned anew");
    it.cluster.status = Some(PostgresClusterStatus::default());
    it.expect_idle(Reason::OtherClaim, r#""claimUid":"new""#);
}

#[test]
fn s6_a_reclone_keeps_a_copy_that_may_be_needed() {
    for standbys in [&[1, 2][..], &[1]] {
        for (unready, words) in [(0, "the leader pg-0 is not ready"), (1, "0 of 1 standbys")] {
            let mut it = Fixture::asking::<Reclone>(PG_2_ANEW);
            it.record["electorates"] = electorate(standbys);
            it.set_ready(unready, false);
            it.expect_idle(Reason::CopyNeeded, words);
            it.expect_idle(Reason::CopyNeeded, words);
        }
    }
    let mut it = Fixture::asking::<Reclone>(r#"{"member":"pg-1","claimUid":"claim-1"}"#);
    it.cluster.spec.instances = 2;
    it.expect_idle(Reason::TooFewMembers, "spec.instances to 3");
}

#[test]
fn a_reclone_of_the_leader_stays_refused_after_a_failover() {
    let mut it = Fixture::asking::<Reclone>(r#"{"member":"pg-0","claimUid":"claim-0"}"#);
    it.expect_idle(Reason::IsLeader, "switch over first");
    it.lead(1, 4);
    it.expect_idle(Reason::IsLeader, "switch over first");
    Fixture::asking::<Reclone>(r#"{"member":"pg-2"}"#).expect_idle(Reason::Unreadable, "claimUid");
    Fixture::asking::<Reclone>(r#"{"member":"pg-3","claimUid":"u"}"#)
        .expect_idle(Reason::UnknownMember, "pg-0, pg-1, pg-2");
}

#[test]
fn a_forced_promotion_is_reported_and_an_unreadable_one_leaves_the_spec_valid() {
    let asking = |epoch| Fixture::asking::<Promote>(&Promote { member: "pg-1".to_owned(), epoch }.write());
    Fixture::asking::<Promote>(r#"{"member":"pg-1","epoch":3}"#)
        .expect_idle(Reason::Unreadable, "allowDataLoss");
    asking(2).expect_idle(Reason::EpochOver, "the current epoch is 3");
    asking(4).expect_idle(Reason::EpochAhead, "the current epoch is 3");
    let mut it = asking(3);
    let passed = it.expect(Reason::InProgress, "pg-1").settings.promote.unwrap();
    assert_eq!((passed.member.as_str(), passed.epoch), ("pg-1", 3));
    let mut after_power_cut = asking(3);
    after_power_cut.objects.pods = (0..2).map(|ordinal| crate::common::member_pod(ordinal, false)).collect();
    assert!(after_power_cut.expect(Reason::InProgress, "pg-1").settings.promote.is_some());
    it.lead(1, 4);
    it.record["history"] = json!([{"epoch": 4, "timeline": 4}]);
    it.record["dataLoss"] = json!({"epoch": 4, "kept": ha::Position { timeline: ha::Timeline(3), lsn: ha::Lsn(1) },
        "member": {"name": "pg-1", "incarnation": "0000000000000001"}});
    it.expect_idle(Reason::Completed, "lastDataLoss");
}

#[test]
fn a_restart_and_a_rotation_are_reported_until_they_are_done() {
    let mut it = Fixture::asking::<Restart>("now");
    it.expect(Reason::InProgress, "pg-2");
    for pod in &mut it.objects.pods {
        pod.annotations_mut().insert(labels::RESTARTED_AT.to_owned(), "now".to_owned());
    }
    it.expect(Reason::Completed, "");

    let mut it = Fixture::asking::<RotateCa>("now");
    it.expect(Reason::InProgress, "about to be made");
    it.objects.certificates.authority =
        Some(parse(json!({"metadata": {"annotations": {"matriarch.dev/rotated-for": "now"}}})));
    it.rotation = Some("waiting until pg-1 trusts it".to_owned());
    it.expect(Reason::InProgress, "pg-1 trusts it");
    it.rotation = None;
    it.expect(Reason::Completed, "");
}
