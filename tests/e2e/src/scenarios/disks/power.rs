//! All nodes lose their power, and volumes return with less than was written to them.

use anyhow::{Result, ensure};
use api::names::paths;
use futures::future::try_join_all;

use super::DiskTrial;
use crate::client::{ClientOptions, ClientPod};
use crate::cluster::HANG_LIMIT;
use crate::faults::{self, MemberDisk, Victim};
use crate::wait;
use crate::world::E2eWorld;

pub(crate) async fn cut_everywhere(world: &E2eWorld) -> Result<()> {
    let mut trial = DiskTrial::start(world).await?;
    trial.wait_for_rows().await?;
    trial.cut_all_power().await?;
    trial.heal().await?;
    trial.client.finish_on_every_member(world, &trial.cluster).await?;

    // The control: if no row is lost without flushes either, the first half has shown nothing.
    let options = ClientOptions { only_kept: true, returns: true, ..ClientOptions::default() };
    trial.client = ClientPod::start(world, &trial.cluster, &options).await?;
    try_join_all(trial.members().map(|member| turn_off_fsync(&trial, member))).await?;
    trial.wait_for_rows().await?;
    trial.cut_all_power().await?;
    faults::end_all(world).await?;
    trial.wait_for_rows().await?;
    let (found, lost) = trial.client.judge(world, &trial.cluster).await?.found_and_lost();
    world.say(format!("without fsync: {lost} acknowledged rows lost, {found} found"));
    ensure!(lost > 0, "the power cut has kept what was not flushed");
    Ok(())
}

pub(crate) async fn roll_back_leader(world: &E2eWorld) -> Result<()> {
    let trial = DiskTrial::start(world).await?;
    let disk = MemberDisk::of(world, &trial.leader).await?;
    disk.save(world).await?;
    trial.wait_for_rows().await?;
    trial.cluster.snapshot(world).await?.ensure_no_failover_since(&trial.before)?;
    trial.cut_all_power().await?;
    disk.roll_back(world).await?;
    trial.finish().await
}

/// The spec refuses this parameter, and the agent corrects its file. So the line stays only for one reload.
async fn turn_off_fsync(trial: &DiskTrial<'_>, member: &Victim) -> Result<()> {
    let script = r#"set -e; cd "$0"; echo fsync=off >>postgresql.auto.conf
        psql -U postgres -c CHECKPOINT -c 'SELECT pg_reload_conf()' -c 'SELECT pg_sleep(0.5)'
        sed -i /^fsync=off/d postgresql.auto.conf; sync --file-system ."#;
    wait::until("fsync is off", HANG_LIMIT, async || {
        trial.exec(member, &["sh", "-c", script, paths::PGDATA]).await?;
        let shown = trial.sql(member, "SHOW fsync").await?;
        wait::when(shown == "off", || shown.clone())
    })
    .await
}
