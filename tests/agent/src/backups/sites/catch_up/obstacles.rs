//! A promotion meets a slow, absent or damaged store, a crash of the partner, or a small volume.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rustix::mount::{MountFlags, mount};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::{
    FORCED, NOTES, archive_note, expect_shortfall, expect_takeover, lose_east_behind_a_gap, slow_store, start,
};
use crate::backups::sites::fixture::{Sites, TestSite, execute, query};
use crate::backups::sites::shared_store::SharedStore;
use crate::test_cluster::until;

pub(in crate::backups::sites) async fn slow_store_is_awaited(sites: &Sites) -> Result<()> {
    /// These 800 kB cannot be compressed, so their segment takes 40 s.
    const WRITE_NOISE: &str = "SELECT pg_walfile_name(pg_logical_emit_message(true, 'test', \
        string_agg(sha256(int4send(n)), ''::bytea))) FROM generate_series(1, 25000) n";
    let Sites { east, west, stores, .. } = sites;
    start(sites).await?;
    west.kill();
    let large = query(east.leader(), WRITE_NOISE).await?;
    archive_note(east, stores, 2).await?;
    stores[0].remove_segment(&large).await?;
    stores[1].wait_for_segment(&large).await?;
    east.kill();

    let port = slow_store::start(stores[1].seen_from(west).port()).await?;
    let mut slow = stores[1].repository(west);
    slow["s3"]["endpoint"] = json!(format!("localhost:{port}"));
    west.change_settings(&json!({"backup": {"repositories": [stores[0].repository(west), slow]}}));
    west.request_promotion(FORCED);
    let began = Instant::now();
    west.start();
    expect_takeover(west, "1 2", "with all that the repositories held").await?;
    let took = began.elapsed();
    println!("promoted through a slow store in {took:.1?}");
    ensure!(took >= Duration::from_secs(40), "the segment did not come from the slow store");
    Ok(())
}

/// Kills the site when the store has the beginning of a record whose end is only in memory. Returns the
/// segment in which that record begins.
async fn crash_within_a_record(site: &TestSite, store: &SharedStore) -> Result<String> {
    const OVERFLOW_BUFFERS: &str = "SELECT pg_walfile_name(pg_current_wal_insert_lsn()) || left(\
        pg_logical_emit_message(false, 'test', \
        repeat('x', pg_size_bytes(current_setting('wal_buffers'))::int + 2500000))::text, 0)";
    // These processes would flush the rest.
    for title in [": walwriter", ": checkpointer"] {
        kill_process(site.leader().process(title).and_then(Pid::from_raw).context(title)?, Signal::STOP)?;
    }
    let segment = query(site.leader(), OVERFLOW_BUFFERS).await?;
    store.wait_for_segment(&segment).await?;
    site.kill();
    Ok(segment)
}

/// Starts the killed member on another node and forces it to lead. Only that begins a new timeline.
async fn recover(site: &TestSite) -> Result<()> {
    let epoch = site.record().context("no record")?.epoch;
    site.change_settings(&json!({"promote": {"member": "pg-0", "epoch": epoch}}));
    site.leader()
        .start_with(&[("CLUSTER_UID", site.name.to_owned()), ("NODE_NAME", format!("node-{epoch}"))]);
    site.wait_for_record("an election", |record| record.epoch > epoch).await?;
    site.wait_until_serving().await
}

/// The copy has the beginning of the record that the first crash cuts off, and nothing of the second.
pub(in crate::backups::sites) async fn timeline_switches_are_crossed(sites: &Sites) -> Result<()> {
    let Sites { east, west, stores, .. } = sites;
    start(sites).await?;
    for note in [2, 3] {
        let cut_off = crash_within_a_record(east, &stores[0]).await?;
        if west.members[0].runs() {
            let archived = fs::read(east.members[0].layout.wal().join(&cut_off))?;
            let fed = west.members[0].layout.wal().join(&cut_off);
            let is_fed = || fs::read(&fed).is_ok_and(|found| found == archived);
            until("the record's beginning", || is_fed().then_some(()).ok_or_else(String::new)).await?;
            west.kill();
        }
        recover(east).await?;
        let last = archive_note(east, stores, note).await?;
        ensure!(last[..8] > cut_off[..8], "{last} is on the timeline of {cut_off}");
        // The new timeline has this segment only if it forks before the record.
        stores[0].wait_for_segment(&format!("{}{}", &last[..8], &cut_off[8..])).await?;
    }
    east.kill();
    west.request_promotion(FORCED);
    west.start();
    expect_takeover(west, "1 2 3", "with all that the repositories held").await?;
    ensure!(!west.leader().log(true).contains("beside the data"), "WAL alone should have sufficed");
    Ok(())
}

pub(in crate::backups::sites) async fn restore_outlasts_an_outage(sites: &Sites) -> Result<()> {
    let Sites { west, stores, .. } = sites;
    lose_east_behind_a_gap(sites).await?;
    west.request_promotion(FORCED);
    west.start();
    let staged = west.members[0].layout.staged_data().join("base");
    until("the restore", || staged.exists().then_some(()).ok_or_else(String::new)).await?;
    stores[0].stop();
    tokio::time::sleep(Duration::from_secs(15)).await;
    ensure!(west.is_standby() && staged.exists(), "the restore has ended without the store");
    stores[0].resume().await?;
    expect_takeover(west, "1 2 3", "with all that the repositories held").await
}

/// Damages both copies of `backup.info`, and the history of the timeline of `segment`. Returns the files
/// with their former contents.
fn damage_catalog(store: &SharedStore, segment: &str) -> Result<Vec<(PathBuf, Vec<u8>)>> {
    let mut originals = Vec::new();
    for words in ["/backup.info".to_owned(), format!("/{}.history", &segment[..8])] {
        for file in store.files(&words) {
            let content = fs::read(&file)?;
            originals.push((file, content));
        }
        super::damage_files(store, &words)?;
    }
    Ok(originals)
}

pub(in crate::backups::sites) async fn damaged_catalog_hides_no_other(sites: &Sites) -> Result<()> {
    let Sites { east, west, stores, writer } = sites;
    writer.stop();
    east.change_settings(&json!({"init": {"walSegmentSize": "1Mi"}}));
    east.start();
    east.wait_for_backup().await?;
    east.kill();
    recover(east).await?;
    execute(east.leader(), "CREATE TABLE public.notes (note text)").await?;
    let last = archive_note(east, stores, 1).await?;
    // A running site would repair the files.
    east.kill();
    let originals = damage_catalog(&stores[0], &last)?;
    west.start();
    west.wait_for_status("lastReplayedCommit", "T").await?;
    west.expect(NOTES, "1").await?;
    west.kill();

    // The promotion needs a new history, and a backup because of a gap.
    originals.into_iter().try_for_each(|(file, content)| fs::write(file, content))?;
    recover(east).await?;
    let missing = archive_note(east, stores, 2).await?;
    east.take_backup(&stores[1]).await?;
    let last = archive_note(east, stores, 3).await?;
    east.kill();
    for store in stores {
        store.remove_segment(&missing).await?;
    }
    damage_catalog(&stores[0], &last)?;
    west.request_promotion(FORCED);
    west.start();
    expect_takeover(west, "1 2 3", "with all that the repositories held").await
}

pub(in crate::backups::sites) async fn small_volume_keeps_its_copy(sites: &Sites) -> Result<()> {
    let west = &sites.west;
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    mount("tmpfs", west.members[0].layout.volume(), "tmpfs", flags, c"size=170m")?;
    lose_east_behind_a_gap(sites).await?;
    west.request_promotion(FORCED);
    west.start();
    expect_shortfall(west, "no room").await
}
