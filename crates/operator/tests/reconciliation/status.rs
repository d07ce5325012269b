//! Tests how the status of a PostgresCluster is computed from the observed objects.

use std::collections::BTreeMap;

use crate::common::{
    MINIMAL, cluster, led_by_pg_0, member_pod, nothing, observed_at, parse, record, uninitialised_record,
    with_spec,
};
use crate::{obstacles::waiting_container, renewal, warnings::BACKUP};
use api::{OperatorStatus, Phase, PostgresCluster, PostgresClusterStatus, health::Reason};
use jiff::Timestamp;
use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::Condition};
use kubernetes::{endpoint_slices::SliceState, record::RecordRead};
use operator::{
    build::plan::{
        RequestedSteps, actions::Progress, make_plan, targets::Targets, template::decide_template,
    },
    dereference::{
        ObservedCluster, facts::ClusterFacts, objects::ObservedObjects, template_memory::TemplateMemory,
    },
    status::{StatusInputs, compute_status, differs},
    validate::{
        image_update::{ImageReport, PostponedImage, Postponement},
        release::PostgresRelease,
    },
};
use serde_json::{Value, json};

const NOW: &str = "2026-01-01T00:10:00Z";

/// The EndpointSlice of the Service `pgwrite`, as written in `epoch`. Its endpoint is the pod with `uid`.
pub(crate) fn write_route(epoch: u64, uid: &str) -> BTreeMap<String, SliceState> {
    let slice = parse(json!({
        "metadata": {"name": "pg-pgwrite-ipv4", "annotations": {"matriarch.dev/epoch": epoch.to_string()}},
        "addressType": "IPv4", "endpoints": [{"addresses": ["10.0.0.1"], "targetRef": {"uid": uid}}],
    }));
    [("pg-pgwrite-ipv4".to_owned(), SliceState::of(slice))].into()
}

pub(crate) fn healthy() -> ObservedObjects {
    let member =
        |ordinal: u8| json!({"name": format!("pg-{ordinal}"), "incarnation": format!("{ordinal:016x}")});
    let electorates = json!([{"members": [member(1), member(2)], "acks": 1, "leader": member(0)}]);
    ObservedObjects {
        record: record(&led_by_pg_0(3, &electorates)),
        pods: (0..3).map(|ordinal| member_pod(ordinal, true)).collect(),
        slices: write_route(3, "uid-0"),
        ..nothing()
    }
}

pub(crate) fn observe(cluster: &PostgresCluster, objects: &ObservedObjects) -> ObservedCluster {
    observed_at(NOW.parse().unwrap(), cluster, objects)
}

pub(crate) fn status_of(cluster: &PostgresCluster, objects: &ObservedObjects) -> OperatorStatus {
    compute_status(&StatusInputs::of_observed(&observe(cluster, objects)))
}

fn reporting(members: &Value) -> PostgresCluster {
    PostgresCluster { status: parse(json!({"members": members})), ..cluster(MINIMAL) }
}

fn find(status: &OperatorStatus, type_: &str) -> Option<Condition> {
    status.conditions.iter().find(|condition| condition.type_ == type_).cloned()
}

/// Asserts the status and reason of a condition, and returns its message.
#[track_caller]
pub(crate) fn assert_condition(status: &OperatorStatus, type_: &str, value: &str, reason: &str) -> String {
    let condition = find(status, type_).unwrap();
    assert_eq!((&*condition.status, &*condition.reason), (value, reason), "{}", condition.message);
    condition.message
}

#[test]
fn a_cluster_whose_restore_was_skipped_is_not_shown_as_healthy() {
    let cluster = with_spec("  bootstrap: {restore: {repository: main, clusterUid: the-first}}");
    assert_eq!(status_of(&cluster, &healthy()).phase, Some(Phase::Degraded));
}

/// The conditions that Helm and Flux read before `Ready`, each with its reason.
fn summary(status: &OperatorStatus) -> String {
    let found = ["Stalled", "Reconciling"].into_iter().filter_map(|type_| find(status, type_));
    found.flat_map(|it| [it.type_, it.reason]).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_writable_cluster_is_stalled_or_reconciling_until_it_is_as_its_spec_says() {
    let observed = observe(&cluster(MINIMAL), &healthy());
    let settled = || StatusInputs::of_observed(&observed);
    let rolling = || StatusInputs { progress: Progress::Rolling("pg-2".into()), ..settled() };
    for (inputs, wanted) in [
        (settled(), ""),
        (rolling(), "Reconciling Rolling"),
        (StatusInputs { halted: Some("no image".into()), ..rolling() }, "Stalled FirstMemberUnhealthy"),
        (StatusInputs { refusal: Some((Reason::Refused, "acks".into())), ..settled() }, "Stalled Refused"),
    ] {
        assert_eq!(summary(&compute_status(&inputs)), wanted);
    }
    let mut short = healthy();
    short.pods.pop();
    assert_eq!(summary(&status_of(&cluster(MINIMAL), &short)), "Reconciling MembersMissing");
}

#[test]
fn only_a_refusal_of_the_current_parameters_stalls_a_cluster() {
    for (generation, code, wanted) in
        [(4, "Parameters", "Stalled"), (3, "Parameters", "Reconciling"), (4, "HbaSecret", "Reconciling")]
    {
        let mut cluster = reporting(&json!([{"name": "pg-0", "observedGeneration": generation,
            "parametersRefused": "no", "parametersRefusedCode": code}]));
        cluster.metadata.generation = Some(4);
        assert_eq!(summary(&status_of(&cluster, &healthy())), format!("{wanted} ParametersRefused"));
    }
}

#[test]
fn a_healthy_cluster_is_ready() {
    let status = status_of(&cluster(MINIMAL), &healthy());
    assert_condition(&status, "Ready", "True", "Writable");
    assert_condition(&status, "QuorumAvailable", "True", "Quorum");
    assert_eq!((status.phase, status.ready_instances), (Some(Phase::Healthy), Some(3)));
    assert_eq!(status.system_identifier.as_deref(), Some("7345000000000000001"));
    assert_eq!(status.electorates[0].members, ["pg-1", "pg-2"]);
}

#[test]
fn ready_means_that_the_route_of_this_epoch_leads_to_this_pod() {
    let cluster = cluster(MINIMAL);
    for (slices, why) in [
        (write_route(2, "uid-0"), "the route of an older epoch"),
        (write_route(3, "uid-1"), "the route leads to another pod"),
        (BTreeMap::new(), "no route"),
    ] {
        let observed = ObservedObjects { slices, ..healthy() };
        let status = status_of(&cluster, &observed);
        assert_condition(&status, "Ready", "False", "RoutePending");
        assert_eq!(status.phase, Some(Phase::FailingOver), "{why}");
    }
    let mut gone = healthy();
    gone.pods.remove(0);
    let status = status_of(&cluster, &gone);
    assert_condition(&status, "Ready", "False", "NoMaster");
}

#[test]
fn writes_are_unknown_while_kubernetes_and_the_probe_disagree_about_the_leader() {
    for (is_ready, answers, value, reason, phase) in [
        (true, true, "True", "Writable", Phase::Healthy),
        (true, false, "Unknown", "Unknown", Phase::Degraded),
        (false, true, "Unknown", "Unknown", Phase::Degraded),
        (false, false, "False", "RoutePending", Phase::FailingOver),
    ] {
        let mut objects = healthy();
        objects.pods[0] = member_pod(0, is_ready);
        let observed = observe(&cluster(MINIMAL), &objects);
        let status = compute_status(&StatusInputs {
            leader_answers: Some(answers),
            ..StatusInputs::of_observed(&observed)
        });
        assert_condition(&status, "Ready", value, reason);
        assert_eq!(status.phase, Some(phase));
    }
}

fn status_with_problem(member: &str, epoch: u64, code: &str) -> OperatorStatus {
    let members = json!([{"name": member, "problem": "it is so", "problemCode": code}]);
    let status = parse(json!({"epoch": epoch, "members": members}));
    status_of(&PostgresCluster { status, ..cluster(MINIMAL) }, &healthy())
}

#[test]
fn waiting_commits_show_although_all_pods_are_ready() {
    let status = status_with_problem("pg-0", 3, "CommitsWait");
    assert_eq!(assert_condition(&status, "Ready", "False", "CommitsWait"), "pg-0 leads, but it is so");
    assert_condition(&status, "QuorumAvailable", "False", "NoQuorum");
    assert_eq!(status.phase, Some(Phase::Degraded));
    assert_eq!(summary(&status), "Reconciling CommitsWait");
}

#[test]
fn waiting_commits_count_only_if_the_current_leader_reports_them() {
    for (member, epoch, code) in
        [("pg-1", 3, "CommitsWait"), ("pg-0", 2, "CommitsWait"), ("pg-0", 3, "VolumeNearlyFull")]
    {
        let status = status_with_problem(member, epoch, code);
        assert_condition(&status, "Ready", "True", "Writable");
        assert_condition(&status, "QuorumAvailable", "True", "Quorum");
    }
}

#[test]
fn a_missing_standby_degrades_the_cluster() {
    let mut observed = healthy();
    observed.pods[2] = member_pod(2, false);
    let status = status_of(&cluster(MINIMAL), &observed);
    assert_condition(&status, "Degraded", "True", "MembersMissing");
    // The quorum needs only one of the two standbys.
    assert_condition(&status, "QuorumAvailable", "True", "Quorum");
    assert_eq!(status.phase, Some(Phase::Degraded));
}

#[test]
fn a_copied_lease_is_reported_with_its_remedy() {
    let copied = ObservedObjects { record: RecordRead::Tampered { why: "another UID".into() }, ..healthy() };
    let status = status_of(&cluster(MINIMAL), &copied);
    assert_condition(&status, "Ready", "Unknown", "RecordLost");
    assert_eq!((status.phase, &*summary(&status)), (Some(Phase::Degraded), "Stalled RecordLost"));
    let status = status_of(&cluster(MINIMAL), &ObservedObjects { slices: BTreeMap::new(), ..copied });
    let message = assert_condition(&status, "Ready", "False", "RecordLost");
    assert!(message.contains("kubectl delete lease pg -n ") && message.contains("prefix"), "{message}");
    assert_eq!(summary(&status), "Stalled RecordLost");
}

#[test]
fn k15_a_lost_record_is_never_made_anew() {
    let claim =
        json!({"metadata": {"name": "pgdata-pg-0", "labels": {"matriarch.dev/cluster-uid": "the-first"}}});
    let lost = ObservedObjects { claims: vec![parse(claim)], ..nothing() };
    assert!(nothing().is_new_cluster() && !lost.is_new_cluster());
    assert_eq!(lost.data_identity().as_deref(), Some("the-first"));
    let status = status_of(&cluster(MINIMAL), &lost);
    assert_condition(&status, "Ready", "False", "RecordLost");
    assert_eq!(status.phase, Some(Phase::NoMaster));
    let why = "pg-2 did not say what it keeps (pg-2 has no running pod)";
    let observed = observe(&cluster(MINIMAL), &lost);
    let status = compute_status(&StatusInputs {
        lost_record: Some(why.to_owned()),
        ..StatusInputs::of_observed(&observed)
    });
    let message = assert_condition(&status, "Ready", "False", "RecordLost");
    let end = format!(": {why}; see docs/failover.md#a-lost-record");
    assert!(message.ends_with(&end), "{message}");

    let unknown =
        ObservedObjects { record: RecordRead::Unknown { why: "503".into(), denied: false }, ..nothing() };
    assert!(!unknown.is_new_cluster(), "a failed read does not prove that there is no record");
}

#[test]
fn a_stuck_image_is_reported_in_words_that_stay_the_same() {
    let waiting = |reason: &str| {
        let mut observed = healthy();
        observed.pods[2] = member_pod(2, false);
        let container = waiting_container(reason, "port 12345: timeout");
        observed.pods[2].status.as_mut().unwrap().container_statuses = parse(json!([container]));
        status_of(&cluster(MINIMAL), &observed)
    };
    let (one, other) = (waiting("ErrImagePull"), waiting("ImagePullBackOff"));
    assert_eq!(one.conditions, other.conditions);
    let degraded = find(&one, "Degraded").unwrap();
    assert_eq!(degraded.message, "not ready: pg-2 (postgres: cannot pull image r/p:1)");
}

#[test]
fn l2_a_status_that_says_nothing_new_is_not_written() {
    let mut cluster = with_spec("");
    let first = status_of(&cluster, &healthy());
    assert!(differs(None, &first));
    let mut there = PostgresClusterStatus { operator: first, ..PostgresClusterStatus::default() };
    there.leader.master = Some("pg-0".to_owned());
    there.leader.epoch = Some(3);
    there.leader.databases = vec![api::databases::Applied::default()];
    there.leader.roles_without_resource = vec!["orders".to_owned()];
    cluster.status = Some(there);
    let again = status_of(&cluster, &healthy());
    assert!(!differs(cluster.status.as_ref(), &again));
    let (observed, progress) = (observe(&cluster, &healthy()), Progress::Rolling("pg-2".to_owned()));
    let rolling = compute_status(&StatusInputs { progress, ..StatusInputs::of_observed(&observed) });
    assert!(differs(cluster.status.as_ref(), &rolling));
}

#[test]
fn pending_restarts_are_read_from_the_leaders_report() {
    let mut cluster = with_spec("");
    cluster.metadata.generation = Some(4);
    let mut plan = |of: Option<i64>| {
        let entry =
            |(name, pending)| json!({"name": name, "pendingRestart": pending, "observedGeneration": of});
        let members = [("pg-0", true), ("pg-1", true), ("pg-2", false)].map(entry);
        cluster.status = Some(parse(json!({"members": members})));
        let facts = ClusterFacts::new(&cluster, &healthy(), NOW.parse().unwrap());
        make_plan(&facts, &Targets::of_default_pool("h", None), &RequestedSteps::default())
    };
    let now = plan(Some(4));
    assert_eq!(now.instructions.restart, ["pg-1".to_owned()].into());
    assert!(matches!(now.progress, Progress::Restarting(_)));
    let older_agents = plan(None);
    assert_eq!(
        older_agents.instructions.restart, now.instructions.restart,
        "they go on until their pods are replaced"
    );
    let of_former_parameters = plan(Some(3));
    assert!(of_former_parameters.instructions.restart.is_empty());
    assert!(
        matches!(of_former_parameters.progress, Progress::Restarting(_)),
        "the members have not reported yet: not settled"
    );
}

#[test]
fn diverged_wal_that_a_member_keeps_is_reported_until_it_is_gone() {
    let condition_for =
        |members: Value| find(&status_of(&reporting(&members), &healthy()), "DivergedMember").unwrap();
    let nothing = condition_for(json!([{"name": "pg-0"}, {"name": "pg-1"}]));
    assert_eq!((nothing.status.as_str(), nothing.reason.as_str()), ("False", "NothingKept"));
    let kept = json!([{"path": "/var/lib/postgresql/data/diverged/1", "bytes": 16_777_216}]);
    let shown = condition_for(json!([{"name": "pg-0"}, {"name": "pg-1", "divergedWal": kept}]));
    assert_eq!((shown.status.as_str(), shown.reason.as_str()), ("True", "DivergedWalKept"));
    assert_eq!(shown.observed_generation, nothing.observed_generation);
    assert!(shown.observed_generation.is_some());
    let piece = "pg-1 keeps 16777216 bytes in /var/lib/postgresql/data/diverged/1; look at it with `kubectl matriarch diverged-wal";
    assert!(shown.message.contains(piece) && shown.message.contains("then delete"), "{}", shown.message);
}

#[test]
fn a_password_that_was_changed_by_sql_is_a_condition_until_the_secret_has_it() {
    let condition_for =
        |members: Value| find(&status_of(&reporting(&members), &healthy()), "PasswordsDiffer");
    let shown =
        condition_for(json!([{"name": "pg-0", "passwordsDiffer": "because"}, {"name": "pg-1"}])).unwrap();
    assert_eq!((shown.status.as_str(), shown.reason.as_str()), ("True", "ChangedBySql"));
    assert_eq!(shown.message, "because; see docs/operations.md#passwords");
    assert_eq!(condition_for(json!([{"name": "pg-0"}, {"name": "pg-1"}])), None);
}

fn unscheduled_pod(ordinal: u8, why: &str) -> Pod {
    let status = parse(json!({"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False",
        "reason": "Unschedulable", "message": format!("0/3 nodes are available: {why}")}]}));
    Pod { status, ..member_pod(ordinal, false) }
}

/// A cluster that has never had a leader. Only the pod `pg-0` exists.
fn without_data() -> ObservedObjects {
    ObservedObjects { record: uninitialised_record(), pods: vec![member_pod(0, false)], ..nothing() }
}

#[test]
fn each_initialization_problem_is_reported_once_with_its_members() {
    let ready = |cluster: &PostgresCluster, observed: &ObservedObjects| {
        let ready = find(&status_of(cluster, observed), "Ready").unwrap();
        let failing = ready.message.contains("cannot be made");
        assert_eq!(ready.reason, if failing { "CannotInitialise" } else { "Initialising" });
        ready.message
    };
    assert_eq!(ready(&cluster(MINIMAL), &without_data()), "the first primary is being made");
    let problem = "initialise fails: invalid locale name \"en_US.UTF-8\"";
    let members = json!([{"name": "pg-0", "problem": problem}, {"name": "pg-1", "problem": problem}]);
    assert_eq!(
        ready(&reporting(&members), &without_data()),
        format!("the first primary cannot be made: pg-0, pg-1: {problem}")
    );
    let pending = unscheduled_pod(0, "pod has unbound immediate PersistentVolumeClaims.");
    let claim = json!({"metadata": {"name": "pgdata-pg-0"}, "spec": {"storageClassName": "fast"}});
    let without_volume =
        ObservedObjects { pods: vec![pending], claims: vec![parse(claim)], ..without_data() };
    let shown = ready(&with_spec(""), &without_volume);
    assert!(
        shown.contains("the StorageClass fast does not exist or makes none; correct spec.storage"),
        "{shown}"
    );
}

#[test]
fn before_there_is_data_refused_parameters_have_no_fallback() {
    let cluster = reporting(
        &json!([{"name": "pg-0", "parametersRefused": "invalid value", "parametersRefusedCode": "Parameters"}]),
    );
    let status = status_of(&cluster, &without_data());
    let message = assert_condition(&status, "SpecValid", "False", "ParametersRefused");
    assert_eq!(
        message,
        "pg-0 refuses parameters, the first primary needs others: invalid value; correct spec.postgres.parameters"
    );
}

#[test]
fn the_code_of_a_refusal_names_the_field_whatever_the_message_says() {
    for (code, field) in [
        ("Parameters", "spec.postgres.parameters"),
        ("Hba", "spec.postgres.hba"),
        ("HbaSecret", "the Secret or spec.postgres.hba"),
        ("OfNextYear", "spec.postgres"),
    ] {
        for why in ["invalid value for parameter \"work_mem\": \"pg_hba.conf\"", "no"] {
            let member = json!({"name": "pg-1", "parametersRefused": why, "parametersRefusedCode": code});
            let status = status_of(&reporting(&json!([member])), &healthy());
            let message = assert_condition(&status, "SpecValid", "False", "ParametersRefused");
            assert!(message.ends_with(&format!("{why}; correct {field}")), "{message}");
        }
    }
}

#[test]
fn a_password_in_clear_text_is_accepted_and_reported() {
    let line = "hostssl all all all ldap ldapserver=a ldapbindpasswd=hunter2";
    let cluster = with_spec(&format!("{BACKUP}  postgres: {{hba: [\"{line}\"]}}"));
    let status = status_of(&cluster, &healthy());
    let message = assert_condition(&status, "SpecValid", "True", "AcceptedWithWarnings");
    assert_eq!(
        message,
        "the spec is accepted, but postgres.hba[0] has ldapbindpasswd in clear text: store the password in a Secret, name that in postgres.hbaSecret, and write ldapbindpasswd=$(key)"
    );
}

#[test]
fn old_minor_versions_are_reported_with_what_to_do() {
    let now: Timestamp = NOW.parse().unwrap();
    let outdated = |image: Option<&str>, versions: [Option<&str>; 3], report: ImageReport| {
        let members = versions.iter().enumerate();
        let members = members.map(|(at, version)| json!({"name": format!("pg-{at}"), "version": version}));
        let mut cluster = reporting(&members.collect());
        cluster.spec.image = image.map(str::to_owned);
        let observed = observe(&cluster, &healthy());
        let status = compute_status(&StatusInputs { image: report, ..StatusInputs::of_observed(&observed) });
        (find(&status, "ImageOutdated").unwrap(), find(&status, "UpdateWaiting"))
    };
    let known = || ImageReport {
        default: Some("postgres:17.12".to_owned()),
        newest: PostgresRelease::parse("17.12"),
        postponed: None,
    };
    let all = |version| [Some(version); 3];

    let (current, waiting) = outdated(None, all("17.12"), known());
    assert_eq!((current.status.as_str(), waiting), ("False", None));
    let (old, _) = outdated(Some("mine:17"), [Some("17.12"), Some("17.9"), Some("17.12")], known());
    assert_eq!(old.status, "True");
    assert_eq!(
        old.message,
        "PostgreSQL 17.12 has fixes that pg-1 (17.9) lacks: write an image of 17.12 in spec.image, with the same extensions; if you use none beyond PostgreSQL's own, you can remove spec.image to follow the operator's"
    );

    let (unknown, _) = outdated(None, [Some("17.12"), None, Some("17.12")], known());
    assert_eq!(unknown.status, "Unknown", "{}", unknown.message);
    let vague = ImageReport { default: Some("postgres:17".to_owned()), ..ImageReport::default() };
    let (unknown, _) = outdated(None, all("17.12"), vague);
    assert!(
        unknown.status == "Unknown" && unknown.message.contains("postgres:17 does not name one"),
        "{unknown:?}"
    );

    let postponement =
        Postponement { reason: Reason::OutsideWindow, until: "for Sunday".to_owned(), begins: Some(now) };
    let (image, current) = ("postgres:17.12".to_owned(), "postgres:17.6".to_owned());
    let postponed = Some(PostponedImage { image, current, postponement });
    let report = ImageReport { postponed, ..known() };
    let (old, waiting) = outdated(None, all("17.6"), report);
    assert!(old.message.contains("see the condition UpdateWaiting"), "{}", old.message);
    let waiting = waiting.unwrap();
    assert_eq!((waiting.status.as_str(), waiting.reason.as_str()), ("True", "OutsideWindow"));
    assert!(
        waiting.message.starts_with("postgres:17.12 replaces postgres:17.6 later: it waits for Sunday"),
        "{}",
        waiting.message
    );
}

#[test]
fn a_pod_without_a_node_is_reported_with_the_schedulers_words_and_is_no_failure() {
    let words = "waits for a node: 0/3 nodes are available: 3 Insufficient cpu.";
    let message = |observed: &ObservedObjects, type_: &str| {
        let found = find(&status_of(&cluster(MINIMAL), observed), type_).unwrap();
        (found.reason, found.message)
    };
    let mut observed = healthy();
    observed.pods[2] = unscheduled_pod(2, "3 Insufficient cpu.");
    assert_eq!(message(&observed, "Degraded").1, format!("not ready: pg-2 ({words})"));
    let pods = (0..3).map(|ordinal| unscheduled_pod(ordinal, "3 Insufficient cpu.")).collect();
    let new = ObservedObjects { pods, ..without_data() };
    let first =
        ("Initialising".to_owned(), format!("the first primary is being made: pg-0, pg-1, pg-2: {words}"));
    assert_eq!(message(&new, "Ready"), first);
}

#[test]
fn a_pod_that_kubernetes_does_not_create_is_reported_with_what_to_do() {
    let why =
        "pods \"pg-2\" is forbidden: exceeded quota: all, requested: pods=1, used: pods=2, limited: pods=2";
    let mut observed = healthy();
    observed.pods.pop();
    observed.warnings = [("pg-2".to_owned(), why.to_owned())].into();
    let status = status_of(&cluster(MINIMAL), &observed);
    let degraded = find(&status, "Degraded").expect("the condition");
    assert_eq!(
        degraded.message,
        format!(
            "not ready: pg-2 (Kubernetes does not create the pod: {why}; raise that ResourceQuota, or ask for less in spec.resources)"
        )
    );
    let new = ObservedObjects { pods: Vec::new(), warnings: observed.warnings, ..without_data() };
    let status = status_of(&cluster(MINIMAL), &new);
    assert_condition(&status, "Ready", "False", "CannotInitialise");
}

#[test]
fn kubectl_rollout_restart_replaces_the_pods_that_are_older() {
    let replaced = |asked: &str| {
        let template = json!({"metadata": {"annotations": {"kubectl.kubernetes.io/restartedAt": asked}}});
        let set = json!({"metadata": {"name": "pg"}, "spec": {"replicas": 3, "selector": {}, "serviceName": "pg-pods",
            "template": template}});
        let mut observed = ObservedObjects { stateful_set: parse(set), ..healthy() };
        let annotations = observed.pods[2].metadata.annotations.get_or_insert_default();
        annotations.insert("kubectl.kubernetes.io/restartedAt".to_owned(), asked.to_owned());
        let facts = ClusterFacts::new(&cluster(MINIMAL), &observed, NOW.parse().expect("a time"));
        make_plan(&facts, &Targets::of_default_pool("h", None), &RequestedSteps::default())
            .instructions
            .handover_away
    };
    assert_eq!(replaced("2026-01-01T01:09:00+01:00"), ["pg-1".to_owned()].into(), "pg-2 is new already");
    assert!(replaced("2025-12-30T00:00:00Z").is_empty(), "an earlier operator ignored it");
}

#[test]
fn k12_neither_a_long_recovery_nor_a_short_pause_halts_a_roll_out() {
    let template =
        |hash: &str| parse(json!({"metadata": {"annotations": {"matriarch.dev/template-hash": hash}}}));
    let halts = |unready_since: &str, recovering: bool| {
        let cluster = reporting(&json!([{"name": "pg-2", "recovering": recovering}]));
        let mut objects = healthy();
        objects.pods[2].status = parse(json!({
            "phase": "Running",
            "conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": unready_since}],
            "containerStatuses": [{"name": "postgres", "state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}}}],
        }));
        let facts = observe(&cluster, &objects).facts;
        let memory = TemplateMemory { last_good: Some(template("old")), given_up: None };
        decide_template(&facts, &facts.default_pool(), template("h"), &memory).halted.is_some()
    };
    assert!(halts("2026-01-01T00:00:00Z", false));
    assert!(!halts("2026-01-01T00:00:00Z", true), "it has been cloning for ten minutes");
    assert!(!halts("2026-01-01T00:09:58Z", false), "it was ready until two seconds ago");
}

#[test]
fn ready_members_that_could_not_fail_over_are_not_healthy() {
    let leader = json!({"name": "pg-0", "incarnation": "0000000000000000"});
    let electorates = json!([{"members": [], "acks": 0, "leader": leader}]);
    let mut alone = ObservedObjects { record: record(&led_by_pg_0(3, &electorates)), ..healthy() };
    let unheard = reporting(&json!([{"name": "pg-1", "problemCode": "NotHeard", "problem": "silent"}]));
    for status in [status_of(&cluster(MINIMAL), &alone), status_of(&unheard, &healthy())] {
        assert_eq!(status.phase, Some(Phase::Degraded));
        assert_condition(&status, "Ready", "True", "Writable");
    }
    alone.pods.truncate(1);
    assert_eq!(status_of(&with_spec("  instances: 1"), &alone).phase, Some(Phase::Healthy));
}

#[test]
fn an_expired_certificate_is_not_healthy_until_it_is_renewed() {
    let cluster = cluster(MINIMAL);
    let objects = ObservedObjects { certificates: renewal::issued().secrets, ..healthy() };
    let observed = observed_at(renewal::day(91), &cluster, &objects);
    let mut inputs = StatusInputs::of_observed(&observed);
    assert_eq!(compute_status(&inputs).phase, Some(Phase::Degraded));

    *inputs.certificates = renewal::renewed(&inputs.certificates, None, 91);
    assert_eq!(compute_status(&inputs).phase, Some(Phase::Healthy));
}
