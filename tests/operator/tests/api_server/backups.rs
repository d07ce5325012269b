//! Tests the two uses of a PostgresBackup object. The operator creates one for each backup that the leader
//! reports. A user creates one to request a backup.
//!
//! The test fails if the operator cannot create an object for a reported backup, or if the admission policy
//! lets the operator itself request a backup.

use api::PostgresBackup;
use api::backups::{BackupPhase, BackupRequest};
use api::names;
use kube::ResourceExt as _;
use kube::api::{DeleteParams, ListParams, PostParams};
use kubernetes::FieldManager;
use kubernetes::events::EventRecorder;
use operator::backups::{BackupsContext, reconcile_backups};
use operator::metrics::ReconcileMetrics;
use serde_json::{Value, json};

use crate::fixtures::cluster_without_agents;
use crate::world::{self, IDENTITY, OperatorWorld};

/// Returns a `BackupsContext` that has only the rights that the Helm chart grants the operator.
pub(crate) async fn context(world: &OperatorWorld) -> BackupsContext {
    let calls = world.as_user(IDENTITY).await.calls;
    BackupsContext::new(
        calls.clone(),
        EventRecorder::new(calls, "operator", "test"),
        ReconcileMetrics::new().0,
    )
}

/// Writes `status.backup`, as the leader does.
pub(crate) async fn report(world: &OperatorWorld, backup: &Value) {
    let cluster = world.cluster("pg").await;
    let status = json!({"backup": backup});
    world.calls.apply_status(FieldManager::AGENT_STATUS, &cluster, &status).await.unwrap();
}

fn request(name: &str) -> PostgresBackup {
    let spec = json!({"cluster": {"name": "pg"}, "type": "full"});
    serde_json::from_value(json!({
        "apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresBackup", "metadata": {"name": name}, "spec": spec,
    }))
    .unwrap()
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn backups_are_shown_and_requests_passed_on() {
    let (world, operator) = cluster_without_agents("backups").await;
    drop(operator);
    let s3 = json!({"bucket": "b", "endpoint": "s3.test", "credentialsSecret": "keys"});
    world
        .edit(
            "pg",
            json!({"backup": {"repositories": [{"name": "main", "encryptionSecret": "key", "s3": s3}]}}),
        )
        .await;
    let objects = world.api::<PostgresBackup>();
    let asked = objects.create(&PostParams::default(), &request("now")).await.unwrap();
    let context = context(&world).await;
    let reconcile = async || Box::pin(reconcile_backups(&context, &world.namespace, "pg")).await.unwrap();
    let requests = async || {
        let settings = world.get(&world::CONFIG_MAP, &names::settings("pg")).await.unwrap();
        let text = settings["data"][names::BACKUPS_KEY].as_str().unwrap_or("[]").to_owned();
        serde_json::from_str::<Vec<BackupRequest>>(&text).unwrap()
    };
    reconcile().await;
    let uid = asked.uid().unwrap();
    assert_eq!(requests().await.iter().map(|request| &request.uid).collect::<Vec<_>>(), [&uid]);

    let backup = |name: &str| {
        json!({
            "name": name, "type": "full", "startedAt": "2026-12-24T00:00:00Z", "duration": "90s",
            "restorableFrom": "2026-12-24T00:01:30Z", "size": 5000, "storedSize": 70,
        })
    };
    let mut all = [backup("20261220-010000F"), backup("20261224-010000F")];
    all[1]["request"] = json!(uid);
    report(&world, &json!({"clusterUid": "u", "repositories": [{"name": "main", "backups": all}]})).await;
    reconcile().await;
    assert_eq!(requests().await, []);
    let list = async || {
        let all = objects.list(&ListParams::default()).await.unwrap().items;
        let phase = |object: &PostgresBackup| object.status.clone().unwrap_or_default().phase;
        all.iter().map(|object| (object.name_any(), phase(object))).collect::<Vec<_>>()
    };
    let done = Some(BackupPhase::Completed);
    let both = [("now".to_owned(), done), ("pg-20261220-010000f".to_owned(), done)];
    assert_eq!(list().await, both);

    // The operator recreates a deleted PostgresBackup while the backup is still in the repository.
    objects.delete("pg-20261220-010000f", &DeleteParams::default()).await.unwrap();
    reconcile().await;
    assert_eq!(list().await, both);
    report(&world, &json!({"clusterUid": "u", "repositories": [{"name": "main", "backups": []}]})).await;
    reconcile().await;
    assert_eq!(list().await, [("now".to_owned(), Some(BackupPhase::Expired))]);

    let own = world.as_user(IDENTITY).await.api::<PostgresBackup>();
    let refused = own.create(&PostParams::default(), &request("own")).await.unwrap_err().to_string();
    assert!(refused.contains("nothing that people ask for"), "{refused}");
    let refused = own.delete("now", &DeleteParams::default()).await.map(drop).unwrap_err().to_string();
    assert!(refused.contains("nothing that people ask for"), "{refused}");
}
