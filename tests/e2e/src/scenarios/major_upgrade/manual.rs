//! Upgrades with the plugin, by the commands of the manual.

use anyhow::{Result, ensure};
use api::major_upgrade::UpgradeStep;
use serde_json::json;

use super::writers::{Workload, Writers, measure_pause};
use super::{
    MAX_PAUSE_SECONDS, RELATIONS, create, ensure_same_files, identify_files, verify_leader, wait_for_step,
    wait_until_settled,
};
use crate::plugin::PluginUser;
use crate::scenarios::proxy::PROXIED;
use crate::steps::sql;
use crate::walkthrough::ManualWalkthrough;
use crate::workbench::Workbench;
use crate::world::E2eWorld;

const PAGE: &str = include_str!("../../../../../docs/major-upgrade.md");

/// Fails if the check upgrades, if a session ends or loses a row, or if the standby is cloned.
pub(crate) async fn follow_manual(world: &E2eWorld) -> Result<()> {
    let cluster =
        create(world, &json!({"version": 15, "instances": 2, "durability": {"whenShort": "block"}})).await?;
    let mut page = ManualWalkthrough::new(world, &[PAGE]).await?;
    page.set("OPTIONS", &format!("--yes --without-backup --max-pause {MAX_PAUSE_SECONDS}s"));
    sql(world, &cluster, RELATIONS).await?;
    let bench = Workbench::start(world, &cluster, None).await?;
    let uri = bench.uri(PROXIED).await?;
    let session = bench.open_session(&uri).await?;
    let files = identify_files(world, &cluster).await?;

    world.say(page.run(&cluster.namespace, "--check").await?);
    ensure!(session.run("SHOW server_version;").await?.starts_with("15."), "the check has upgraded");
    let writers = Writers::start(&bench, &uri, Workload::Inserts).await?;
    let done = wait_for_step(world, &cluster, UpgradeStep::Done);
    let (printed, _) = tokio::try_join!(page.run(&cluster.namespace, "upgrade pg --to"), done)?;
    world.say(printed);
    measure_pause(world, &cluster, 17).await?;
    writers.finish(world, &cluster).await?;
    session.check().await?;
    ensure_same_files(world, &cluster, &files).await?;
    let status = page.run(&cluster.namespace, "status.upgrade").await?;
    ensure!(status.contains("Done"), "{status}");
    Ok(())
}

/// Fails if a mistyped version is accepted, if the check omits an obstacle, or if a cancellation leaves something
/// that hinders the next upgrade. That one is the page's edit of the manifest.
pub(crate) async fn block_and_cancel(world: &E2eWorld) -> Result<()> {
    let cluster = create(world, &json!({"version": 15, "instances": 1})).await?;
    let mut page = ManualWalkthrough::new(world, &[PAGE]).await?;
    let user = PluginUser::new(world, &cluster.namespace, "edit").await?;
    sql(world, &cluster, RELATIONS).await?;
    sql(world, &cluster, "CREATE TABLE hindrance (function regproc)").await?;
    let mistyped = cluster.patch(world, &json!({"spec": {"version": 17}})).await;
    ensure!(mistyped.is_err(), "a higher version alone is accepted");

    let obstacles = user.expect_words(3, "upgrade --to 17 --yes", "hindrance").await?;
    ensure!(obstacles.contains("withoutBackup"), "{obstacles}");
    world.say(obstacles);
    user.expect_words(3, "status", "UpgradeBlocked").await?;
    world.say(page.run(&cluster.namespace, "--cancel").await?);
    wait_until_settled(world, &cluster).await?;
    sql(world, &cluster, "DROP TABLE hindrance").await?;

    let mut edit = page.yaml("major:")?;
    let major = &mut edit["spec"]["update"]["major"];
    (major["withoutBackup"], major["maxPause"]) = (json!(true), json!(format!("{MAX_PAUSE_SECONDS}s")));
    cluster.patch(world, &edit).await?;
    wait_for_step(world, &cluster, UpgradeStep::Done).await?;
    user.expect_words(1, "upgrade --cancel", "only a restore").await?;
    wait_until_settled(world, &cluster).await?;
    verify_leader(world, &cluster).await
}
