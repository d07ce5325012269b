//! One byte of WAL or of a table goes bad.

use anyhow::{Context, Result, ensure};
use api::VolumeFault;
use api::requests::{Request as _, Switchover};

use super::DiskTrial;
use crate::cluster::HANG_LIMIT;
use crate::faults::{self, MemberDisk, Victim};
use crate::snapshot::ClusterSnapshot;
use crate::world::E2eWorld;

const LOAD: &str = "INSERT INTO bulk SELECT repeat('x', 1000) FROM generate_series(1, 25000)";
const COUNT: &str = "SELECT count(*) FROM pages";

/// The damaged standby is the one that wins among equals.
pub(crate) async fn damage_backlog(world: &E2eWorld) -> Result<()> {
    let trial = DiskTrial::start(world).await?;
    let [leader, damaged, intact] = trial.members();
    let copies = trial.identify_copies().await?;
    for standby in &trial.standbys {
        trial.sql(standby, "SELECT pg_wal_replay_pause()").await?;
    }
    trial.sql(leader, &format!("CREATE TABLE bulk (v text); {LOAD}")).await?;
    // The middle of a page within a long record is neither a header nor padding, which no checksum covers.
    let within = "SELECT file_name, file_offset / 8192 * 8192 + 4096 \
                  FROM pg_walfile_name_offset(pg_logical_emit_message(true, '', repeat('x', 40000)) - 20000)";
    let place = trial.sql(leader, within).await?;
    let (file, offset) = place.split_once('|').context("no position")?;
    // The log must end some segments behind the damage, or the search for its end would already find that.
    trial.sql(leader, &format!("{LOAD}; {LOAD}")).await?;
    trial.wait_for_rows().await?;
    // Commits pause, so that both logs are equally long. A commit that only the damaged standby has
    // acknowledged would be on two failed copies, and the cluster would rightly wait.
    let pause = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = 'app'";
    trial.sql(leader, "ALTER DATABASE app CONNECTION LIMIT 0").await?;
    trial.wait_for_answer(leader, pause, "0").await?;
    let have_backlog = "SELECT count(*) FROM pg_stat_replication \
                        WHERE flush_lsn = pg_current_wal_flush_lsn() AND flush_lsn - replay_lsn > 75e6";
    trial.wait_for_answer(leader, have_backlog, "2").await?;
    MemberDisk::of(world, damaged).await?.damage(world, &format!("pg_wal/{file}"), offset.parse()?).await?;
    faults::cut_power(world, &leader.node).await?;

    trial.wait_for_answer(intact, "SELECT pg_is_in_recovery()", "f").await?;
    trial.wait_for_answer(intact, "ALTER DATABASE app CONNECTION LIMIT -1", "").await?;
    trial.wait_for_rows().await?;
    trial.heal().await?;
    for member in trial.members() {
        trial.wait_for_answer(member, "SELECT count(*) FROM bulk", "75000").await?;
    }
    ensure!(trial.identify_copies().await? != copies, "no member was cloned");
    trial.finish().await
}

pub(crate) async fn damage_pages(world: &E2eWorld) -> Result<()> {
    let trial = DiskTrial::start(world).await?;
    let (cluster, standby) = (&trial.cluster, &trial.standbys[0]);
    let create = "CREATE EXTENSION pg_buffercache; \
                  CREATE TABLE pages AS SELECT repeat('x', 100) FROM generate_series(1, 5000)";
    trial.sql(&trial.leader, create).await?;
    trial.sql(&trial.leader, "VACUUM (FREEZE, ANALYZE) pages").await?;
    let end = trial.sql(&trial.leader, "SELECT pg_current_wal_insert_lsn()").await?;
    trial.wait_for_answer(standby, &format!("SELECT pg_last_wal_replay_lsn() >= '{end}'"), "t").await?;

    // So little data would otherwise be repaired between two looks at the status.
    faults::stop_checkpoints(world, &trial.leader).await?;
    damage_page(&trial, standby).await?;
    trial.expect_fault(standby, VolumeFault::PagesDamaged).await?;
    // The request is refused, or carried out after the repair.
    let epoch = trial.before.epoch().context("there is no record")?;
    cluster.patch(world, &Switchover { epoch, to: Some(standby.pod.clone()) }.patch()).await?;
    let is_answered = |seen: &ClusterSnapshot| seen.cluster.as_ref().and_then(Switchover::status).is_some();
    let seen = cluster.wait_until(world, "the request is answered", HANG_LIMIT, is_answered).await?;
    world.say(format!("{:?}", seen.cluster.as_ref().and_then(Switchover::status)));
    faults::end_all(world).await?;
    trial.wait_for_answer(standby, COUNT, "5000").await?;
    cluster.patch(world, &Switchover::withdrawal()).await?;
    let repaired = trial.heal().await?;
    if repaired.leader() != Some(&standby.pod) {
        repaired.ensure_no_failover_since(&trial.before).context("the damaged member may have led")?;
    }

    let leader = Victim::of(cluster, repaired.leader_pod()?)?;
    damage_page(&trial, &leader).await?;
    cluster
        .wait_until(world, "another leader", HANG_LIMIT, |seen| seen.leader() != repaired.leader())
        .await?;
    for member in trial.members() {
        trial.wait_for_answer(member, COUNT, "5000").await?;
    }
    trial.finish().await
}

/// Damages a page of the table `pages`, and lets a reader run into it.
async fn damage_page(trial: &DiskTrial<'_>, member: &Victim) -> Result<()> {
    let evict = "SELECT count(pg_buffercache_evict(bufferid)) FROM pg_buffercache \
                 WHERE relfilenode = pg_relation_filenode('pages')";
    trial.wait_for_answer(member, evict, "0").await?;
    let file = trial.sql(member, "SELECT pg_relation_filepath('pages')").await?;
    MemberDisk::of(trial.world, member).await?.damage(trial.world, &file, 86_000).await?;
    let read = trial.sql(member, COUNT).await;
    ensure!(
        read.as_ref().is_err_and(|it| format!("{it:#}").contains("invalid page")),
        "the reader got {read:?}"
    );
    Ok(())
}
