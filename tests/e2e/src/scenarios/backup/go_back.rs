//! Follows `docs/go-back-in-time.md` after a bad `DELETE`, and first makes the mistake that the page warns of.

use anyhow::{Result, ensure};
use api::health::Kind;
use serde_json::json;

use super::{archive_all, backup, expect_condition, expect_rows, sql, start_cluster};
use crate::cluster::{Cluster, merge};
use crate::walkthrough::ManualWalkthrough;
use crate::world::E2eWorld;

const PAGE: &str = include_str!("../../../../../docs/go-back-in-time.md");
const NOW: &str = r#"SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')"#;
const SUPERUSER_METHODS: &str = "SELECT string_agg(DISTINCT auth_method, ',') FROM pg_hba_file_rules \
    WHERE type <> 'local' AND user_name = '{postgres}'";

/// The part of the page about the plugin's command, and that with the steps by hand.
pub(super) fn page() -> (&'static str, &'static str) {
    PAGE.split_once("\n## Steps").unwrap_or_default()
}

/// This scenario fails if:
/// - a cluster that found old volumes is ready although its restore was skipped,
/// - the superuser's lines of `pg_hba.conf` differ after the cluster was applied again, or
/// - the page's steps do not bring the rows back.
pub(crate) async fn go_back_in_time(world: &E2eWorld) -> Result<()> {
    let cluster = start_cluster(world, "go-back", 1).await?;
    let namespace = cluster.namespace.clone();
    let mut manual = ManualWalkthrough::new(world, &[page().1]).await?;
    sql(world, &cluster, "CREATE TABLE kept AS SELECT generate_series(1, 2) AS a").await?;
    let time = sql(world, &cluster, NOW).await?;
    sql(world, &cluster, "DELETE FROM kept").await?;
    archive_all(world, &cluster).await?;
    let logins = sql(world, &cluster, SUPERUSER_METHODS).await?;
    ensure!(logins == "reject", "the superuser's lines of pg_hba.conf have {logins:?}");

    let uid = manual.run(&namespace, "status.backup.clusterUid").await?;
    let mut change = manual.yaml("clusterUid:")?;
    let restore = json!({"clusterUid": uid.trim(), "target": {"time": time}});
    merge(
        &mut change,
        &json!({"spec": {"instances": 1, "backup": backup(), "bootstrap": {"restore": restore}}}),
    );

    cluster.delete_and_wait(world).await?;
    let skipped = Cluster::minimal(world, &namespace, &change).await?;
    expect_condition(world, &skipped, Kind::Ready, "False", "nothing was restored").await?;
    expect_condition(world, &skipped, Kind::RestoreSkipped, "True", "go-back-in-time.md").await?;
    let again = sql(world, &skipped, SUPERUSER_METHODS).await?;
    ensure!(again == logins, "the superuser's lines of pg_hba.conf now have {again:?}");

    manual.run(&namespace, "kubectl delete lease").await?;
    let restored = Cluster::minimal(world, &namespace, &change).await?;
    manual.run(&namespace, "condition=Ready").await?;
    expect_rows(world, &restored, "1,2").await?;

    restored.delete_and_wait(world).await?;
    let adopted = Cluster::minimal(world, &namespace, &change).await?;
    expect_condition(world, &adopted, Kind::RestoreSkipped, "False", "this restore made").await?;
    expect_condition(world, &adopted, Kind::Ready, "True", "accepts writes").await?;
    ensure!(manual.unread.is_empty(), "no step runs these blocks: {:?}", manual.unread);
    world.remove_namespace(&namespace).await
}
