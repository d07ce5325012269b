//! A restore drill tests backups by restoring them into a temporary cluster. The operator must create and
//! delete that cluster, even if the operator restarts in between. It must touch no other cluster.
//!
//! Fails if the operator lacks the right to create or delete the drill's PostgresCluster, or if it has the
//! right to delete a user's PostgresCluster.

use api::health::{Kind, Reason};
use api::{PostgresCluster, RestoreDrillStatus};
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;
use kubernetes::FieldManager;
use operator::backups::reconcile_backups;
use serde_json::{Value, json};

use crate::backups::{context, report};
use crate::fixtures::{cluster_without_agents, minimal_spec};
use crate::world::{IDENTITY, OperatorWorld};

const DRILL_CLUSTER: &str = "pg-drill";

/// Reconciles once with a new context, as if the operator had just restarted.
async fn step(world: &OperatorWorld) -> RestoreDrillStatus {
    Box::pin(reconcile_backups(&context(world).await, &world.namespace, "pg")).await.unwrap();
    world.status("pg").await.restore_drill.unwrap_or_default()
}

/// Makes a drill due by backdating the last one.
async fn make_due(world: &OperatorWorld) {
    let long_ago = Timestamp::now() - SignedDuration::from_hours(3);
    let last =
        json!({"startedAt": long_ago.strftime("%FT%TZ").to_string(), "duration": "90s", "passed": true});
    let status = json!({"restoreDrill": {"last": last}});
    world.calls.apply_status(FieldManager::DRILL_STATUS, &world.cluster("pg").await, &status).await.unwrap();
}

async fn temporary(world: &OperatorWorld) -> Option<PostgresCluster> {
    world.api().get_opt(DRILL_CLUSTER).await.unwrap()
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_drill_begins_ends_and_leaves_nothing() {
    let (world, operator) = cluster_without_agents("drills").await;
    drop(operator);
    let s3 = json!({"bucket": "b", "endpoint": "s3.test", "credentialsSecret": "keys"});
    // No scheduled time may pass while the test runs, because it would make another drill due.
    let minute = (Timestamp::now().as_second() / 60 + 30) % 60;
    let drill = json!({"cron": format!("{minute} * * * *"), "sql": ["select true"]});
    let spec = json!({"backup": {"repositories": [{"name": "main", "encryptionSecret": "key", "s3": s3}], "restoreDrill": drill}});
    world.edit("pg", spec).await;
    world.edit("pg", json!({"commonMetadata": {"labels": {"team": "shop"}}})).await;
    let last = json!({"name": "a", "finishedAt": "2026-12-24T00:00:00Z", "size": 1, "engineVersion": "2"});
    report(&world, &json!({"clusterUid": "u", "repositories": [{"name": "main", "lastBackup": last}]})).await;
    crate::storage::bind_claims(&world, "3Gi").await;
    make_due(&world).await;

    assert!(step(&world).await.running.is_some());
    assert!(temporary(&world).await.is_none(), "the status records the drill before its cluster is created");
    step(&world).await;
    let made = temporary(&world).await.unwrap();
    assert_eq!([&made.labels()["team"], &made.spec.common_metadata.labels["team"]], ["shop"; 2]);
    for labels in [made.labels(), &made.spec.common_metadata.labels] {
        assert_eq!(labels["velero.io/exclude-from-backup"], "true");
    }
    let owner = world.cluster("pg").await.uid().unwrap();
    assert_eq!(made.owner_references()[0].uid, owner);
    assert_eq!(made.spec.storage.size.to_string(), "3Gi", "as large as the members' volumes");
    assert!(step(&world).await.running.is_some(), "it goes on");
    assert_eq!(temporary(&world).await.unwrap().uid(), made.uid());

    let ready = json!({"type": Kind::Ready.as_str(), "status": "True", "reason": Reason::Writable, "message": "",
        "lastTransitionTime": "2026-12-24T00:00:00Z"});
    let status =
        json!({"conditions": [ready], "restored": {"lsn": "0/5", "lastCommit": "2026-12-24T01:00:00Z"}});
    world.calls.apply_status(FieldManager::OPERATOR_STATUS, &made, &status).await.unwrap();
    let ended = step(&world).await;
    let last = ended.last.unwrap();
    assert!(ended.running.is_none() && last.passed, "{last:?}");
    assert_eq!(last.restored_until.unwrap().0.to_string(), "2026-12-24T01:00:00Z");
    step(&world).await;
    assert!(temporary(&world).await.is_none(), "it is cleaned up");
    assert!(step(&world).await.running.is_none(), "the next one is not due yet");

    // A user's cluster happens to have the same name as the drill's temporary cluster.
    let theirs = world.create(DRILL_CLUSTER, minimal_spec()).await;
    make_due(&world).await;
    step(&world).await;
    let obstacle = step(&world).await.running.unwrap().obstacle.unwrap().message;
    assert!(obstacle.contains("there is a PostgresCluster of that name already"), "{obstacle}");
    world.edit("pg", json!({"backup": {"restoreDrill": Value::Null}})).await;
    assert_eq!(step(&world).await, RestoreDrillStatus::default());
    assert_eq!(temporary(&world).await.unwrap().uid(), theirs.uid());
    let operator = world.as_user(IDENTITY).await;
    let refused = operator.calls.delete(&theirs, kubernetes::delete::Deletion::SAME).await.unwrap_err();
    let refused = format!("{refused:?}");
    assert!(refused.contains("nothing that people ask for"), "{refused}");
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_refused_backup_object_holds_up_no_drill() {
    let (world, operator) = cluster_without_agents("drills-refused").await;
    drop(operator);
    let s3 = json!({"bucket": "b", "endpoint": "s3.test", "credentialsSecret": "keys"});
    let backup = json!({"repositories": [{"name": "main", "encryptionSecret": "key", "s3": s3}], "restoreDrill": {"cron": "0 * * * *"}});
    world.edit("pg", json!({"backup": backup})).await;
    let last = json!({"name": "a", "finishedAt": "2026-12-24T00:00:00Z", "size": 1, "engineVersion": "2"});
    // The API server refuses an object that is named after this backup.
    let stored = json!({
        "name": "no name", "type": "full", "startedAt": "2026-12-24T00:00:00Z", "duration": "90s",
        "restorableFrom": "2026-12-24T00:01:30Z", "size": 5000, "storedSize": 70,
    });
    let repository = json!({"name": "main", "lastBackup": last, "backups": [stored]});
    report(&world, &json!({"clusterUid": "u", "repositories": [repository]})).await;
    make_due(&world).await;
    Box::pin(reconcile_backups(&context(&world).await, &world.namespace, "pg")).await.unwrap_err();
    assert!(world.status("pg").await.restore_drill.unwrap().running.is_some());
}
