//! Makes mistakes in `spec.backup` and its Secrets while the cluster runs.
//!
//! This scenario fails if an error message does not say what to correct, or if a correction needs a restart.
//! It also fails if a running leader does not initialize a repository whose location has changed.

use anyhow::{Result, ensure};
use api::health::Kind;
use serde_json::json;

use super::{expect_condition, sql, start_cluster, store};
use crate::cluster::merge;
use crate::steps::set_secret;
use crate::world::E2eWorld;

pub(crate) async fn correct_mistakes(world: &E2eWorld) -> Result<()> {
    const STARTED: &str = "SELECT pg_postmaster_start_time()";
    let cluster = start_cluster(world, "backup-mistakes", 1).await?;
    let started = sql(world, &cluster, STARTED).await?;
    let mut secret =
        json!({"passphrase": "wrong", "AWS_ACCESS_KEY_ID": "matriarch", "AWS_SECRET_ACCESS_KEY": "wrong"});
    set_secret(world, &cluster.namespace, "wrong", &secret).await?;
    for (mistake, advice) in [
        (json!({"s3": {"bucket": "typo"}}), "create the bucket"),
        (json!({"s3": {"region": "eu-west-1"}}), "set region"),
        (json!({"s3": {"credentialsSecret": "typo"}}), "there is no Secret typo"),
        (json!({"s3": {"credentialsSecret": store::KEY}}), "has no key AWS_ACCESS_KEY_ID"),
        (json!({"encryptionSecret": "wrong"}), "another key than the one in encryptionSecret"),
        (
            json!({"s3": {"credentialsSecret": "wrong", "prefix": "moved"}}),
            "check the keys in credentialsSecret",
        ),
    ] {
        let mut repository = store::s3();
        merge(&mut repository, &mistake);
        cluster.patch(world, &json!({"spec": {"backup": {"repositories": [repository]}}})).await?;
        expect_condition(world, &cluster, Kind::BackupHealthy, "False", advice).await?;
    }
    // Correct only the Secret. The new value has a byte order mark and CRLF, like a file saved on Windows.
    // The S3 prefix is still `moved`, which holds no backup yet, so the leader must take a first backup.
    secret["AWS_SECRET_ACCESS_KEY"] = json!(format!("\u{feff}{}\r\n", store::CREDENTIALS[1].1));
    set_secret(world, &cluster.namespace, "wrong", &secret).await?;
    expect_condition(world, &cluster, Kind::BackupHealthy, "True", "").await?;

    for (cron, status, words) in
        [("0 25 * * *", "False", "backup.schedules[0].cron"), ("0 1 * * *", "True", "")]
    {
        let schedules = json!([{"name": "nightly", "cron": cron, "type": "full"}]);
        cluster.patch(world, &json!({"spec": {"backup": {"schedules": schedules}}})).await?;
        expect_condition(world, &cluster, Kind::SpecValid, status, words).await?;
    }
    ensure!(sql(world, &cluster, STARTED).await? == started, "a mistake has restarted PostgreSQL");
    world.remove_namespace(&cluster.namespace).await
}
