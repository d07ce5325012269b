//! Tests what the operator does about faulty volumes and about an outdated record.

use api::{
    Phase, PostgresClusterStatus,
    names::labels,
    requests::{Reclone, RequestReason as Reason, Switchover},
};
use ha::{Kept, Record};
use http::Method;
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;
use operator::{
    apply::ApplyOutcome,
    build::{build, network_policy::OperatorPods, plan::ClusterPlan},
    dereference::ObservedCluster,
    lost_record::outdated::{RecordCheck, delete_if_outdated},
    status::{StatusInputs, compute_status},
    validate::validate,
};
use serde_json::{Value, json};

use super::{Fixture, PG_2_ANEW, TO_PG_1, electorate};
use crate::{
    common::{defaults, lease, observed_at, parse, record},
    fake_api::{failure, fake_api},
};

impl Fixture {
    fn idle() -> Self {
        let mut it = Self::asking::<Switchover>("");
        it.cluster.annotations_mut().clear();
        it.report([None; 3]);
        it
    }

    fn status(&mut self) -> &mut PostgresClusterStatus {
        self.cluster.status.as_mut().unwrap()
    }

    fn report(&mut self, faults: [Option<&str>; 3]) {
        let member = |(n, fault): (usize, Option<&str>)| {
            parse(json!({"name": format!("pg-{n}"), "pendingRestart": false, "volumeFault": fault,
                "problem": fault.map(|_| "do this"), "problemCode": fault.map(|_| "VolumeFaulty")}))
        };
        self.status().leader.members = faults.into_iter().enumerate().map(member).collect();
    }

    fn observe(&mut self, seconds: i64) -> ObservedCluster {
        self.objects.record = record(&self.record);
        let start: Timestamp = "2026-01-02T00:00:00Z".parse().unwrap();
        observed_at(start + SignedDuration::from_secs(seconds), &self.cluster, &self.objects)
    }

    fn reconcile(&mut self, observed: &ObservedCluster) -> ClusterPlan {
        let (validation, applied) = (validate(observed, &defaults()), ApplyOutcome::default());
        let operator = OperatorPods { namespace: "system".to_owned(), labels: [].into() };
        let desired = build(observed, &validation, &operator).unwrap();
        let status =
            compute_status(&StatusInputs::new(observed, &validation, Some(&desired), &applied, None));
        self.status().operator = status;
        desired.members.plan
    }

    fn plan_at(&mut self, seconds: i64) -> ClusterPlan {
        let observed = self.observe(seconds);
        self.reconcile(&observed)
    }

    fn deleted_at<const N: usize>(&mut self, times: [i64; N]) -> [String; N] {
        times.map(|seconds| {
            let plan = self.plan_at(seconds);
            assert_eq!(plan.delete_claim, None);
            plan.delete.map_or_default(|it| it.uid)
        })
    }

    fn condition(&mut self, type_: &str) -> String {
        let found = self.status().operator.conditions.iter().find(|it| it.type_ == type_);
        found.map_or_default(|it| format!("{} {} {}", it.status, it.reason, it.message))
    }
}

#[test]
fn a_fault_is_shown_until_its_member_answers_again() {
    for (fault, ready) in
        [("Stalled", "False VolumeFaulty"), ("IoError", "False VolumeFaulty"), ("PagesDamaged", "True")]
    {
        let mut it = Fixture::idle();
        it.report([Some(fault), None, None]);
        it.plan_at(0);
        assert_eq!(it.condition("VolumeFaulty"), format!("True {fault} pg-0 ({fault}): do this"));
        assert!(it.condition("Ready").starts_with(ready) && it.condition("Degraded").starts_with("True"));
        it.lead(1, 4);
        it.report([None; 3]);
        for (code, is_ready) in [(Some(api::ProblemCode::NotHeard), true), (None, false)] {
            it.status().leader.members[0].problem_code = code;
            it.set_ready(0, is_ready);
            it.plan_at(1);
            assert!(it.condition("VolumeFaulty").contains("its last report"));
            assert!(it.condition("Ready").starts_with("True"));
            assert_eq!(it.status().operator.phase, Some(Phase::Degraded));
        }
        it.set_ready(0, true);
        it.plan_at(2);
        assert_eq!(
            (it.condition("VolumeFaulty"), it.status().operator.phase),
            (String::new(), Some(Phase::Healthy))
        );
    }
}

#[test]
fn one_pod_an_hour_is_deleted_after_two_minutes_of_errors() {
    let mut it = Fixture::idle();
    it.report([Some("IoError"); 3]);
    assert_eq!(it.deleted_at([0, 118, 119, 120, 121]), ["", "", "", "", "uid-1"]);
    it.objects.pods[1].metadata.uid = Some("new".to_owned());
    assert_eq!(it.deleted_at([122, 3718, 3719, 3720, 3721]), ["", "", "", "", "uid-2"]);
}

#[test]
fn a_noted_remount_is_checked_again() {
    let changes: [fn(&mut Fixture); 6] = [
        |it| it.cluster.spec.paused = true,
        |it| it.lead(1, 4),
        |it| it.report([None; 3]),
        |it| it.report([None, Some("Stalled"), None]),
        |it| it.record = Value::Null,
        |it| it.objects.claims[1].metadata.deletion_timestamp = parse(json!("2026-01-01T00:00:00Z")),
    ];
    for change in changes {
        let mut it = Fixture::idle();
        it.report([None, Some("IoError"), None]);
        it.deleted_at([0, 120]);
        assert!(it.status().operator.last_remount.is_some());
        change(&mut it);
        assert_eq!(it.deleted_at([121, 9000, 9001]), [""; 3]);
    }
}

#[test]
fn no_request_relies_on_a_faulty_member() {
    let damaged = Some("PagesDamaged");
    let expect = |mut it: Fixture, faults, reason, words| {
        it.report(faults);
        it.expect_idle(reason, words);
    };
    let (switchover, reclone) = (Fixture::asking::<Switchover>, Fixture::asking::<Reclone>);
    expect(switchover(TO_PG_1), [None, damaged, None], Reason::VolumeFaulty, "any standby");
    expect(switchover(r#"{"epoch":3}"#), [None, damaged, damaged], Reason::MemberNotReady, "pages");
    expect(reclone(PG_2_ANEW), [None, damaged, None], Reason::CopyNeeded, "0 of 1");
    expect(reclone(PG_2_ANEW), [damaged, None, None], Reason::CopyNeeded, "pages");
    let mut it = Fixture::asking::<Reclone>(PG_2_ANEW);
    it.report([None, None, damaged]);
    it.expect(Reason::InProgress, "are deleted");
}

#[test]
fn a_fault_blocks_a_major_upgrade() {
    let mut it = Fixture::idle();
    it.report([None, Some("WalDamaged"), None]);
    it.cluster.spec.version = Some(18);
    it.cluster.spec.update.major = parse(json!({"to": 18, "withoutBackup": true}));
    it.plan_at(0);
    let blocked = it.condition("UpgradeBlocked");
    assert!(blocked.starts_with("True VolumeFaulty") && blocked.contains("pg-1"), "{blocked}");
}

#[test]
fn an_intact_member_keeps_running_beside_a_fault_and_with_an_outdated_record() {
    let changes: [fn(&mut Fixture); 3] = [
        |it| _ = it.objects.pods[2].annotations_mut().insert(labels::TEMPLATE_HASH.into(), "old".into()),
        |it| it.status().leader.members[2].pending_restart = Some(true),
        |it| it.cluster.spec.instances = 2,
    ];
    for change in changes {
        for (fault, outdated) in [(None, None), (Some("PagesDamaged"), None), (None, Some("do that"))] {
            let mut it = Fixture::idle();
            it.record["electorates"] = electorate(&[1]);
            it.report([None, fault, None]);
            change(&mut it);
            let mut observed = it.observe(0);
            observed.facts.outdated_record = outdated.map(str::to_owned);
            let plan = it.reconcile(&observed);
            let stays = plan.delete.is_none()
                && plan.replicas == 3
                && plan.instructions.restart.is_empty()
                && plan.instructions.handover_away.is_empty();
            assert_eq!(stays, fault.or(outdated).is_some(), "{plan:?}");
            assert_eq!(it.condition("Ready").starts_with("Unknown RecordOutdated"), outdated.is_some());
        }
    }
}

/// The operator has observed write 5, a member knows write 6 with `change`, and the Lease now has `in_lease`.
/// Returns the outcome, and whether the operator has tried the deletion, to which the server answers `code`.
async fn check(in_lease: u64, code: u16, change: fn(&mut Record)) -> (RecordCheck, bool) {
    let mut it = Fixture::idle();
    it.record["generation"] = json!(5);
    let observed = it.observe(0);
    let mut copy = Record { generation: 6, lease_uid: Some("lease".to_owned()), ..parse(it.record.clone()) };
    change(&mut copy);
    let leader = copy.leader.clone().unwrap();
    let kept: Kept = parse(json!({"member": leader.member(), "clusterUid": copy.cluster_uid, "record": copy,
        "boot": leader.boot, "olderLife": false}));
    it.record["generation"] = json!(in_lease);
    let mut now = lease(&it.record);
    (now["metadata"]["namespace"], now["metadata"]["resourceVersion"]) = (json!("shop"), json!("2"));
    let (calls, requests) = fake_api(move |request| {
        if request.method() == Method::GET || code == 200 {
            (200, now.clone())
        } else {
            failure(code, "", "no")
        }
    });
    let outcome = delete_if_outdated(&calls, &observed, &[kept]).await;
    let requests = requests.lock().unwrap();
    let sent = requests.iter().find(|it| it.method() == Method::DELETE);
    assert!(
        sent.is_none_or(|it| it.body()["preconditions"] == json!({"uid": "lease", "resourceVersion": "2"}))
    );
    (outcome, sent.is_some())
}

#[tokio::test]
async fn only_an_earlier_version_of_the_members_own_lease_is_deleted() {
    use RecordCheck::{Changed, Deleted, Outdated, Passed};
    let check = |in_lease, code, change: fn(&mut Record)| Box::pin(check(in_lease, code, change));
    assert!(matches!(check(5, 200, |_| ()).await, (Deleted(_), true)));
    assert_eq!(check(6, 200, |_| ()).await, (Changed, false), "an ordinary write");
    assert_eq!(check(5, 409, |_| ()).await, (Changed, true));
    assert!(matches!(check(5, 403, |_| ()).await, (Outdated(_), true)));
    assert!(matches!(check(5, 200, |it| it.lease_uid = None).await, (Outdated(_), false)));
    assert!(matches!(check(5, 200, |it| it.lease_uid = Some("other".into())).await, (Outdated(_), false)));
    assert_eq!(check(5, 200, |it| it.generation = 5).await, (Passed, false));
    assert_eq!(check(5, 200, |it| it.cluster_uid = "other".into()).await, (Passed, false));
}
