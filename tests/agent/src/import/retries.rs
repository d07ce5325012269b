//! Imports that fail and are corrected, given up, or not begun at all.

use std::time::Duration;

use anyhow::{Result, ensure};
use libtest_mimic::Trial;
use serde_json::json;

use super::brake::{Brake, REFUSAL, times_in_phase, wait_for_copies, wait_for_obstacle, wait_for_status};
use super::comparison::Expected;
use super::fixture::{ImportingCluster, PASSWORD_SECRET, on_import};
use super::source::SOURCE_PASSWORD;
use crate::objects::{put_config_map, put_secret};
use crate::test_cluster::until;

pub(super) fn trials() -> Vec<Trial> {
    let trials = [
        on_import("corrected-obstacles", corrected_obstacles),
        on_import("edits-during-the-copy", edits_during_the_copy),
        on_import("refused-row", refused_row),
        on_import("three-failures", three_failures),
        on_import("existing-data", existing_data),
    ];
    trials.map(|trial| trial.with_kind("long")).into()
}

async fn corrected_obstacles(importing: &ImportingCluster) -> Result<()> {
    let (cluster, admin) = (&importing.cluster, importing.source.admin());
    importing.prepare_shop().await?;
    admin.sql("shop", "CREATE SCHEMA hidden; CREATE TABLE hidden.ledger ()").await?;
    cluster.change_settings(&json!({"import": {"passwordSecret": {"key": "pasword"}}}));
    put_secret(&cluster.api, PASSWORD_SECRET, &[("password", "mistyped")]);
    cluster.member("pg-0").start();
    wait_for_obstacle(cluster, "has no key pasword").await?;
    cluster.change_settings(&json!({"import": {"passwordSecret": {"key": "password"}}}));
    wait_for_obstacle(cluster, "password authentication failed").await?;
    put_secret(&cluster.api, PASSWORD_SECRET, &[("password", SOURCE_PASSWORD)]);
    println!("{}", importing.wait_for_problem("hidden").await?);
    wait_for_status(cluster, json!({"phase": "Checking"})).await?;
    ensure!(cluster.status()["members"].to_string().contains("hidden"), "the problem goes during a check");

    admin.sql("shop", "DROP SCHEMA hidden CASCADE").await?;
    cluster.wait_for_roles("the import", "pg-0", None).await?;
    wait_for_status(cluster, json!({"phase": "Done", "obstacles": null, "failedCopies": null})).await?;
    importing.compare(&Expected::database("shop")).await
}

async fn edits_during_the_copy(importing: &ImportingCluster) -> Result<()> {
    let (cluster, brake) = (&importing.cluster, Brake::in_shop(importing).await?);
    let member = cluster.member("pg-0");
    member.start();
    wait_for_copies(member, 1).await?;
    cluster.change_settings(&json!({"import": {"jobs": 32}}));
    wait_for_copies(member, 2).await?;
    brake.wait_for_row().await?;
    importing.source.admin().sql("shop", "ALTER ROLE shop PASSWORD 'rotated'").await?;
    put_secret(&cluster.api, PASSWORD_SECRET, &[("password", "rotated")]);
    let file = member.tls().join("import/pgpass");
    until("the new password", || {
        let is_new = std::fs::read_to_string(&file).is_ok_and(|it| it.contains("rotated"));
        is_new.then_some(()).ok_or_else(String::new)
    })
    .await?;

    // These mistakes must not cost the copy.
    cluster.change_settings(&json!({"init": {"sql": [{"configMap": {"name": "later", "key": "sql"}}]},
        "postgres": {"parameters": {"temp_buffers": "much"}}}));
    brake.release();
    wait_for_obstacle(cluster, "there is no ConfigMap later").await?;
    put_config_map(
        &cluster.api,
        "later",
        &json!({"sql": "CREATE TABLE public.later AS TABLE public.braked"}),
    );
    wait_for_obstacle(cluster, "temp_buffers").await?;
    cluster.change_settings(&json!({"postgres": {"parameters": {"temp_buffers": "9MB"}}}));
    cluster.wait_for_roles("the import", "pg-0", None).await?;
    let found = importing
        .target()?
        .sql("shop", "SELECT id, current_setting('temp_buffers') FROM public.later")
        .await?;
    ensure!(found == "1|9MB" && times_in_phase(member, "Rows") == 2, "{found}");
    ensure!(cluster.status()["import"]["report"]["changesUnknown"].is_null(), "the last connection failed");
    wait_for_status(cluster, json!({"phase": "Done", "obstacles": null, "failedCopies": null})).await
}

async fn refused_row(importing: &ImportingCluster) -> Result<()> {
    let (cluster, brake) = (&importing.cluster, Brake::in_shop(importing).await?);
    brake.fail();
    cluster.member("pg-0").start();
    wait_for_status(cluster, json!({"phase": "GivenUp", "failedCopies": 1, "nextAttempt": null})).await?;
    let problem = importing.wait_for_problem("brake() line").await?;
    ensure!(!problem.contains(REFUSAL), "a raised text may quote a row: {problem}");
    brake.release();
    cluster.change_settings(&json!({"restartedAt": "now"}));
    cluster.wait_for_roles("the import", "pg-0", None).await
}

async fn three_failures(importing: &ImportingCluster) -> Result<()> {
    let (cluster, brake) = (&importing.cluster, Brake::in_shop(importing).await?);
    let (first, second) = (cluster.member("pg-0"), cluster.member("pg-1"));
    brake.crash();
    first.start();
    wait_for_status(cluster, json!({"phase": "Failed", "failedCopies": 1})).await?;
    first.kill();
    first.start();
    second.start();
    wait_for_status(cluster, json!({"failedCopies": 2})).await?;
    wait_for_status(cluster, json!({"phase": "GivenUp", "failedCopies": 3, "nextAttempt": null})).await?;

    brake.release();
    first.kill();
    wait_for_status(cluster, json!({"phase": "GivenUp", "member": "pg-1"})).await?;
    first.start();
    println!("{}", importing.wait_for_problem("cannot copy the rows").await?);
    let attempts = [first, second].map(|member| times_in_phase(member, "Roles"));
    ensure!(attempts == [3, 0], "attempts: {attempts:?}");

    cluster.change_settings(&json!({"restartedAt": "now"}));
    cluster.wait_for_roles("the import", "pg-1", Some("pg-0")).await?;
    importing.compare(&Expected::database("shop")).await
}

/// The same manifest meets the volume of a rehearsal, and a member with an empty volume joins.
async fn existing_data(importing: &ImportingCluster) -> Result<()> {
    let (cluster, member) = (&importing.cluster, importing.cluster.member("pg-0"));
    importing.prepare_shop().await?;
    importing.import().await?;
    importing.target()?.sql("shop", "CREATE TABLE public.rehearsed ()").await?;
    member.kill();
    let mut object = cluster.api.get("postgresclusters", crate::objects::CLUSTER).unwrap();
    object["status"] = json!({});
    cluster.api.put("postgresclusters", object);
    cluster.change_settings(&json!({"import": {"jobs": 2}, "restartedAt": "now"}));

    cluster.member("pg-1").start();
    // A member of a new cluster would have begun by then.
    tokio::time::sleep(Duration::from_secs(7)).await;
    member.start();
    cluster.wait_for_roles("the old data", "pg-0", Some("pg-1")).await?;
    importing.target()?.sql("shop", "TABLE public.rehearsed").await?;
    ensure!(cluster.status()["import"].is_null(), "{}", cluster.status());
    Ok(())
}
