//! Tests what the operator tells restoring members about their original, and what it reports about a restore.

use api::{PostgresCluster, settings::Original};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use operator::{
    build::original,
    dereference::objects::ObservedObjects,
    status::{StatusInputs, compute_status},
};
use serde_json::{Value, json};

use crate::common::{MINIMAL, cluster, nothing, observed_at, parse, with_spec};

const NOW: &str = "2026-01-01T00:10:00Z";

/// The original has answered a request for 00:05:00. The copy was applied at 00:09:00.
fn describe(restore: &str, instances: u8) -> Option<Original> {
    let source = PostgresCluster {
        status: parse(json!({
            "backup": {"clusterUid": "first", "repositories": [{"name": "main", "problem": "no bucket"}, {"name": "other"}]},
            "walSwitch": {"covers": "2026-01-01T00:05:00Z", "lsn": "0/500100", "segment": "000000010000000000000001"},
        })),
        ..with_spec(&format!("  instances: {instances}"))
    };
    describe_source(restore, source)
}

fn describe_source(restore: &str, source: PostgresCluster) -> Option<Original> {
    let mut copy = with_spec(&format!("  bootstrap: {{restore: {restore}}}"));
    copy.metadata.creation_timestamp = parse(json!("2026-01-01T00:00:00Z"));
    copy.metadata.managed_fields = parse(json!([{"time": "2026-01-01T00:09:00Z"}]));
    let objects = ObservedObjects { restore_source: Some(Box::new(source)), ..nothing() };
    original::describe(&observed_at(NOW.parse().unwrap(), &copy, &objects))
}

#[test]
fn a_position_of_the_original_counts_only_if_it_covers_the_target() {
    let is_answered = |restore| describe(restore, 3).map(|original| original.position.is_some());
    assert_eq!(is_answered("{cluster: pg, target: {time: '2026-01-01T00:04:59.5Z'}}"), Some(true));
    assert_eq!(is_answered("{cluster: pg, target: {time: '2026-01-01T00:05:00.5Z'}}"), Some(false));
    assert_eq!(is_answered("{cluster: pg}"), Some(false), "the present is the last edit");
    assert_eq!(is_answered("{cluster: pg, clusterUid: another}"), None);
    assert_eq!(is_answered("{cluster: pg, target: {immediate: true}}"), None);
    assert!(!describe("{cluster: pg}", 0).unwrap().stopped, "its primary may still archive");
    assert_eq!(describe("{cluster: pg}", 3).unwrap().problem.as_deref(), Some("no bucket"));
    assert_eq!(describe("{cluster: pg, repository: other}", 3).unwrap().problem, None);
}

/// A cluster whose stop in epoch 3 left WAL unarchived. `epoch` is that of its last primary.
fn stopped(epoch: u8, report: &Value) -> PostgresCluster {
    let end =
        json!({"covers": "2026-01-01T00:01:00Z", "lsn": "0/800000", "segment": "000000010000000000000001"});
    PostgresCluster {
        status: parse(json!({
            "instances": 0, "epoch": epoch, "timeline": 2, "backup": {"clusterUid": "first", "repositories": [report]},
            "lastStop": {"epoch": 3, "walEnd": end, "unarchivedIn": ["main"]},
        })),
        ..with_spec(
            "  instances: 0\n  backup: {repositories: [{name: main, gcs: {bucket: b, credentialsSecret: key}}]}",
        )
    }
}

#[test]
fn a_stopped_original_tells_where_its_wal_ends_or_what_it_last_reported() {
    let gap = json!({"lastSegment": "000000010000000000000001", "cause": "Dropped"});
    let describe = |epoch, report: &Value| describe_source("{cluster: pg}", stopped(epoch, report)).unwrap();
    for (report, is_problem) in [
        (json!({"name": "main"}), false),
        (json!({"name": "main", "problem": "no bucket"}), true),
        (json!({"name": "main", "behind": true}), true),
        (json!({"name": "main", "gap": gap}), true),
    ] {
        assert_eq!(describe(3, &report).position.unwrap().lsn, "0/800000");
        let ran_again = describe(4, &report);
        assert_eq!(
            (ran_again.stopped, ran_again.position, ran_again.problem.is_some()),
            (true, None, is_problem)
        );
    }
}

#[test]
fn a_stop_matters_for_its_own_timeline_also_after_the_next_start() {
    for (timeline, instances, matters) in [(2, 0, true), (2, 1, true), (1, 0, false)] {
        let mut source = stopped(3, &json!({"name": "main"}));
        source.spec.instances = instances;
        let restore = format!("{{repository: main, clusterUid: first, target: {{timeline: {timeline}}}}}");
        assert_eq!(describe_source(&restore, source).is_some(), matters, "{timeline} {instances}");
    }
}

#[test]
fn a_stop_that_left_wal_unarchived_is_a_failure_of_the_backups() {
    for (epoch, fails) in [(3, true), (4, false)] {
        let observed =
            observed_at(NOW.parse().unwrap(), &stopped(epoch, &json!({"name": "main"})), &nothing());
        let conditions = compute_status(&StatusInputs::of_observed(&observed)).conditions;
        assert_eq!(conditions.iter().any(|it| it.reason == "BackupFails"), fails, "{conditions:?}");
    }
}

#[test]
fn abandoned_wal_and_a_silent_original_leave_a_restore_in_doubt() {
    for (restored, reason, words) in [
        (
            json!({"lsn": "0/1", "end": "Target", "abandonedTimelines": [1, 2]}),
            "WalAbandoned",
            "target.timeline set to 1 or 2",
        ),
        (json!({"lsn": "0/1", "end": "EndOfArchive", "laterTimeline": 3}), "WalAbandoned", "timeline 3"),
        (json!({"lsn": "0/1", "end": "Target", "missingModules": "vector"}), "ModulesMissing", "vector"),
        (
            json!({"lsn": "0/1", "end": "EndOfArchive", "unconfirmedBy": "old"}),
            "EndUnconfirmed",
            "old has not told",
        ),
    ] {
        let condition = condition(json!({"restored": restored}), "Restored").unwrap();
        assert_eq!((&*condition.status, &*condition.reason), ("Unknown", reason));
        assert!(condition.message.contains(words), "{}", condition.message);
    }
}

#[test]
fn a_postgres_backup_is_restored_by_its_name() {
    let repository = |name| {
        format!("{{name: {name}, encryptionSecret: key, gcs: {{bucket: {name}, credentialsSecret: key}}}}")
    };
    let source = PostgresCluster {
        status: parse(json!({"backup": {"clusterUid": "first"}})),
        ..with_spec(&format!("  backup: {{repositories: [{}, {}]}}", repository("main"), repository("far")))
    };
    let resolve = |restore: &str, phase: Option<&str>| {
        let stored = json!({"name": "20261224-150150F", "type": "full", "startedAt": NOW, "duration": "9s",
            "restorableFrom": NOW, "size": 1, "storedSize": 1});
        let object = phase.map(|phase| {
            parse(json!({"metadata": {"name": "before"}, "spec": {"cluster": {"name": "old"}},
                "status": {"phase": phase, "repository": "far", "clusterUid": "earlier", "backup": stored}}))
        });
        let objects = ObservedObjects {
            restore_source: Some(Box::new(source.clone())),
            restore_backup: object,
            ..nothing()
        };
        let copy = with_spec(&format!("  bootstrap: {{restore: {restore}}}"));
        let observed = observed_at(NOW.parse().unwrap(), &copy, &objects);
        let validated = operator::validate::validate(&observed, &crate::common::defaults()).cluster;
        validated.map(|it| it.spec.bootstrap.restore.unwrap()).map_err(|refusal| refusal.to_string())
    };
    let restore = resolve("{cluster: old, backup: before}", Some("Completed")).unwrap();
    assert_eq!(
        (restore.backup.as_deref(), restore.repository.as_deref()),
        (Some("20261224-150150F"), Some("old/far"))
    );
    assert_eq!(restore.cluster_uid.as_deref(), Some("earlier"), "the backup is from before a restore");
    let by_label = resolve("{cluster: old, backup: 20260101-000000F}", None).unwrap();
    assert_eq!(by_label.backup.as_deref(), Some("20260101-000000F"));
    for (restore, phase, words) in [
        ("{cluster: old, backup: before}", None, "the PostgresBackup before does not exist"),
        ("{cluster: old, backup: before}", Some("Running"), "is not complete yet"),
        ("{cluster: old, backup: before}", Some("Failed"), "has failed"),
        ("{cluster: old, backup: before}", Some("Expired"), "has expired"),
        ("{cluster: other, backup: before}", Some("Completed"), "write cluster: old"),
        ("{cluster: old, repository: main, backup: before}", Some("Completed"), "write repository: far"),
    ] {
        let refusal = resolve(restore, phase).unwrap_err();
        assert!(refusal.contains(words), "{words}: {refusal}");
    }
}

fn condition(status: Value, type_: &str) -> Option<Condition> {
    let cluster = PostgresCluster { status: parse(status), ..cluster(MINIMAL) };
    let observed = observed_at(NOW.parse().unwrap(), &cluster, &nothing());
    compute_status(&StatusInputs::of_observed(&observed)).conditions.into_iter().find(|it| it.type_ == type_)
}

#[test]
fn the_progress_of_a_restore_is_shown_and_is_no_failure() {
    let members = json!({"members": [{"name": "pg-0", "progress": "copying the backup: 3.1 of 41 GiB"}]});
    let ready = condition(members, "Ready").unwrap();
    assert_eq!(ready.reason, "Initialising");
    assert!(ready.message.ends_with("pg-0: copying the backup: 3.1 of 41 GiB"), "{}", ready.message);
}

#[test]
fn a_restore_that_may_lack_writes_says_how_far_before_the_target_it_ends() {
    let restored = |restored| condition(json!({"restored": restored}), "Restored");
    let short = restored(json!({"lsn": "0/1", "end": "BeforeTarget", "secondsBeforeTarget": 3720})).unwrap();
    assert_eq!((&*short.status, &*short.reason), ("Unknown", "EndsBeforeTarget"));
    assert!(short.message.starts_with("the archive ends 1h 2m before"), "{}", short.message);
    assert_eq!(restored(json!({"lsn": "0/1", "end": "Target"})).unwrap().status, "True");
    let stale = json!({"lsn": "0/1", "end": "EndOfArchive", "clusterUid": "a", "laterClusterUid": "b"});
    let stale = restored(stale).unwrap();
    assert_eq!((&*stale.status, &*stale.reason), ("Unknown", "LaterWritesMissing"));
    let dropped = restored(json!({"lsn": "0/1", "end": "Target", "unusableDatabases": ["shop"]})).unwrap();
    assert_eq!((&*dropped.status, &*dropped.reason), ("Unknown", "DatabaseUnusable"));
    assert!(dropped.message.contains("accept no connections: shop; drop them again"), "{}", dropped.message);
    assert_eq!(
        restored(json!({"lsn": "0/1"})),
        None,
        "an older agent does not say whether it reached the target"
    );
}
