//! A user with the role `edit` makes a backup and restores it with `kubectl matriarch`.

use anyhow::{Result, ensure};
use api::PostgresCluster;

use super::start_cluster;
use crate::plugin::PluginUser;
use crate::steps::sql;
use crate::world::E2eWorld;

/// Fails if `restore` ends before the copy has the rows of that moment, or waits for a time that no backup covers.
pub(crate) async fn use_plugin(world: &E2eWorld) -> Result<()> {
    let cluster = start_cluster(world, "plugin-backups", 1).await?;
    let user = PluginUser::new(world, &cluster.namespace, "edit").await?;
    user.expect_words(1, "backup --repository mian", "choose one of main").await?;
    user.expect_words(0, "backup --type diff", "is complete").await?;
    let listed = user.expect_words(0, "backups", "differential   Completed").await?;
    world.say(format!("{listed}\n{}", user.expect_words(0, "status", "from main; last backup").await?));

    sql(world, &cluster, "CREATE TABLE kept AS SELECT 42").await?;
    let moment = sql(world, &cluster, "SELECT clock_timestamp()").await?;
    sql(world, &cluster, "DROP TABLE kept").await?;
    let manifest = user.expect(0, &["restore", "--to", "1 second ago", "--as", "copy", "--dry-run"]).await?;
    let manifest: PostgresCluster = serde_yaml::from_str(&manifest)?;
    ensure!(manifest.spec.backup.is_none() && manifest.spec.bootstrap.restore.is_some(), "{manifest:?}");
    world.say(user.expect(0, &["restore", "--to", &moment, "--as", "copy"]).await?);
    ensure!(user.sql(&["copy"], "TABLE kept").await? == "42");

    user.expect_words(1, "backup", "there are several clusters").await?;
    user.expect_words(1, "restore pg --as copy", "already exists").await?;
    world.say(user.expect(1, &["restore", "pg", "--to", "2 days ago", "--as", "early"]).await?);
    world.say(user.expect_words(3, "status", "Ready=False").await?);
    world.remove_namespace(&cluster.namespace).await
}
