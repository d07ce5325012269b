//! Tests restore drills, which restore a backup into a temporary cluster and run SQL checks on it. One drill
//! passes, and one fails its check.

use anyhow::{Context, Result, ensure};
use api::health::Kind;
use api::{LastDrill, PostgresCluster, names};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::{Value, json};

use super::{RESTORE_TIMEOUT, archive_all, sql, start_cluster};
use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::wait;
use crate::world::E2eWorld;

/// This scenario fails if the temporary cluster archives WAL, or if the SQL checks run as superuser. It also
/// fails if the operator lacks permission to create PostgresClusters, or if a drill leaves volumes behind.
pub(crate) async fn drills(world: &E2eWorld) -> Result<()> {
    let cluster = start_cluster(world, "backup-drill", 3).await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    sql(world, &cluster, "CREATE TABLE orders AS SELECT 1 AS a; ALTER TABLE orders OWNER TO app").await?;
    archive_all(world, &cluster).await?;

    let checks = ["select count(*) > 0 from orders", "select current_setting('is_superuser') = 'off'"];
    let passed = drill(world, &cluster, &json!(checks), "True").await?;
    ensure!(passed.restored_until.is_some(), "nobody says up to when the data was restored: {passed:?}");
    world.say(format!("a drill took {}", passed.duration));
    let failed = drill(world, &cluster, &json!(["select count(*) > 1 from orders"]), "False").await?;
    let error = failed.error.context("a drill has failed without a reason")?;
    ensure!(error.contains("count(*) > 1") && error.contains("false"), "{error}");

    let after = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    ensure!(after.leader() == before.leader(), "the leader has changed during the drills");
    world.remove_namespace(&cluster.namespace).await
}

/// Schedules a drill that runs the SQL `checks`. Waits until the condition `RestoreDrillPassed` has the given
/// `status`, and then until the temporary cluster and its volume are gone.
pub(crate) async fn drill(
    world: &E2eWorld,
    cluster: &Cluster,
    checks: &Value,
    status: &str,
) -> Result<LastDrill> {
    let clusters = world.api::<PostgresCluster>(&cluster.namespace);
    let wanted = json!({"cron": "* * * * *", "sql": checks});
    cluster.patch(world, &json!({"spec": {"backup": {"restoreDrill": wanted}}})).await?;
    let what = format!("a restore drill ends with {status}");
    let last = wait::until(&what, RESTORE_TIMEOUT, async || {
        let there = clusters.get(&cluster.name).await?.status.unwrap_or_default();
        let condition = there.operator.conditions.iter().find(|it| it.type_ == Kind::RestoreDrillPassed);
        let is_so = condition.is_some_and(|it| it.status == status);
        let last = there.restore_drill.clone().and_then(|drills| drills.last);
        Ok(last.filter(|_| is_so).ok_or_else(|| format!("{condition:?}, {:?}", there.restore_drill)))
    })
    .await?;
    // Remove the schedule, or the next drill would begin within a minute.
    cluster.patch(world, &json!({"spec": {"backup": {"restoreDrill": null}}})).await?;
    let name = names::restore_drill(&cluster.name);
    wait::until("nothing is left of the drill", FORM_TIMEOUT, async || {
        let there = clusters.get_opt(&name).await?.is_some();
        let claims = world.api::<PersistentVolumeClaim>(&cluster.namespace);
        let claim = claims.get_opt(&names::data_claim(&names::pod(&name, 0))).await?.is_some();
        wait::when(!there && !claim, || format!("cluster: {there}, volume: {claim}"))
    })
    .await?;
    Ok(last)
}
