//! Tests what the status says while a cluster has too few copies to commit or to elect.

use api::{Phase, PostgresCluster, WhenShort};
use operator::build::{config_map, plan::actions::MemberInstructions};
use operator::dereference::objects::ObservedObjects;
use serde_json::{Value, json};

use crate::common::{accepted, led_by_pg_0, member_pod, nothing, parse, plain_settings, record, with_spec};
use crate::status::{assert_condition, healthy, status_of, write_route};
use crate::warnings::BACKUP;

fn reporting(status: Value) -> PostgresCluster {
    PostgresCluster { status: parse(status), ..with_spec("") }
}

/// `pg-0` leads without a standby. It accepts writes only if it may commit alone.
pub(crate) fn without_standbys(may_commit_alone: bool) -> ObservedObjects {
    let leader = json!({"name": "pg-0", "incarnation": "0000000000000000"});
    let mut content = led_by_pg_0(3, &json!([{"members": [], "acks": 0, "leader": leader}]));
    content["mayCommitAlone"] = json!(may_commit_alone);
    ObservedObjects {
        record: record(&content),
        pods: (0..3).map(|ordinal| member_pod(ordinal, may_commit_alone && ordinal == 0)).collect(),
        slices: if may_commit_alone { write_route(3, "uid-0") } else { [].into() },
        ..nothing()
    }
}

#[test]
fn a_new_cluster_shows_the_clone_of_its_first_standby_and_no_fault() {
    let cloning = json!({"name": "pg-1", "progress": "cloning: 3 of 40 GiB", "problem": "busy", "problemCode": "NotReady"});
    let status = status_of(&reporting(json!({"members": [cloning]})), &without_standbys(false));
    assert_eq!(status.phase, Some(Phase::Initialising));
    let message = assert_condition(&status, "Ready", "False", "Initialising");
    assert!(message.ends_with("pg-1: cloning: 3 of 40 GiB"), "{message}");
    assert_condition(&status, "QuorumAvailable", "False", "Initialising");
}

/// Alerts ignore the reason `Initialising`.
#[test]
fn a_failing_clone_and_a_cluster_that_has_served_are_not_merely_initialising() {
    let failing =
        json!({"name": "pg-1", "problem": "cloning fails: no space", "problemCode": "OperationFails"});
    for (status, words) in
        [(json!({"members": [failing]}), "pg-1: cloning fails"), (json!({"epoch": 2}), "have a copy;")]
    {
        let status = status_of(&reporting(status), &without_standbys(false));
        let message = assert_condition(&status, "Ready", "False", "RoutePending");
        assert!(message.contains(words) && message.contains("whenShort to continue"), "{message}");
        assert_condition(&status, "QuorumAvailable", "False", "NoQuorum");
    }
}

#[test]
fn a_leader_that_was_forced_or_alone_says_that_it_commits_alone() {
    let status = status_of(&reporting(json!({"epoch": 3})), &without_standbys(true));
    assert!(assert_condition(&status, "Ready", "True", "Writable").contains("commits alone"));
    assert!(assert_condition(&status, "QuorumAvailable", "False", "NoQuorum").contains("promoted by force"));
    let status = status_of(&reporting(json!({"epoch": 3})), &healthy());
    assert!(!assert_condition(&status, "Ready", "True", "Writable").contains("alone"));
}

#[test]
fn an_election_that_waits_without_a_limit_is_reported_until_a_leader_serves() {
    let waits =
        json!({"name": "pg-1", "problem": "the election waits for pg-2", "problemCode": "ElectionWaits"});
    let cluster = reporting(json!({"epoch": 3, "members": [waits]}));
    let status = status_of(&cluster, &ObservedObjects { slices: [].into(), ..healthy() });
    assert_eq!(assert_condition(&status, "Ready", "False", "NoMaster"), "the election waits for pg-2");
    assert_condition(&status_of(&cluster, &healthy()), "Ready", "True", "Writable");
}

#[test]
fn members_block_unless_the_spec_says_continue() {
    let in_effect = |spec| plain_settings(&accepted(spec)).durability.when_short;
    assert_eq!([in_effect(""), in_effect("  durability: {acks: 1}")], [WhenShort::Block; 2]);
    assert_eq!(in_effect("  durability: {whenShort: continue}"), WhenShort::Continue);
}

#[test]
fn continue_draws_a_warning_where_a_member_could_be_lost_without_it() {
    for (spec, warns) in [
        ("", false),
        ("  durability: {whenShort: continue}", true),
        ("  durability: {whenShort: continue, acks: 2}", false),
        ("  durability: {whenShort: continue, mode: async}", false),
        ("  durability: {whenShort: continue}\n  instances: 2", false),
        ("  durability: {whenShort: continue}\n  instances: 2\n  pools: [{name: a, role: spare}]", true),
    ] {
        let status = status_of(&with_spec(&format!("{BACKUP}{spec}")), &healthy());
        let reason = if warns { "AcceptedWithWarnings" } else { "Accepted" };
        let message = assert_condition(&status, "SpecValid", "True", reason);
        assert_eq!(message.contains("whenShort"), warns, "{spec}: {message}");
    }
}

#[test]
fn a_single_member_learns_that_spares_will_follow() {
    let only_first =
        MemberInstructions { members: ["pg-0".to_owned()].into(), ..MemberInstructions::default() };
    for (pools, awaits) in [("[]", false), ("[{name: a, role: spare, instances: 2}]", true)] {
        let cluster = accepted(&format!("  instances: 1\n  pools: {pools}"));
        assert_eq!(config_map::member_settings(&cluster, &only_first, &[]).durability.awaits_spares, awaits);
    }
}
