//! A standby site gets all that a store can deliver, and a promotion first catches up with that.

pub(super) mod obstacles;
mod slow_store;

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use postgres::Session;
use serde_json::json;

use super::fixture::{PromoteFlags, Sites, TestSite, execute, query};
use super::shared_store::SharedStore;
use crate::backups::store::SECRET;
use crate::objects::LONG_TIMEOUT;
use crate::test_cluster::until;

const NOTES: &str = "SELECT string_agg(note, ' ' ORDER BY note) FROM public.notes";
const FORCED: PromoteFlags = PromoteFlags { stop_partner: true, skip_wait: false };

/// Starts both sites, and gives them the note 1.
async fn start(sites: &Sites) -> Result<()> {
    sites.writer.stop();
    sites.east.change_settings(&json!({"init": {"walSegmentSize": "1Mi"}}));
    sites.start().await?;
    execute(sites.east.leader(), "CREATE TABLE public.notes (note text)").await?;
    archive_note(&sites.east, &sites.stores, 1).await?;
    sites.west.expect(NOTES, "1").await
}

/// Commits a note, and waits until the stores have it. Returns a segment that every later note needs.
async fn archive_note(site: &TestSite, stores: &[SharedStore], note: u8) -> Result<String> {
    execute(site.leader(), &format!("INSERT INTO public.notes VALUES ('{note}')")).await?;
    let segment = site.switch_wal().await?;
    for store in stores {
        store.wait_for_segment(&segment).await?;
    }
    Ok(segment)
}

/// Leaves both sites stopped. The archive has a gap after note 1, then a backup with note 2, and then note 3.
async fn lose_east_behind_a_gap(sites: &Sites) -> Result<()> {
    let Sites { east, west, stores, .. } = sites;
    start(sites).await?;
    west.kill();
    let missing = east.switch_wal().await?;
    archive_note(east, stores, 2).await?;
    east.take_backup(&stores[stores.len() - 1]).await?;
    archive_note(east, stores, 3).await?;
    east.kill();
    for store in stores {
        store.remove_segment(&missing).await?;
    }
    Ok(())
}

fn damage_files(store: &SharedStore, words: &str) -> Result<()> {
    let files = store.files(words);
    ensure!(!files.is_empty(), "the store has no {words}");
    Ok(files.iter().try_for_each(|file| fs::write(file, "damaged"))?)
}

/// The notes must be there as soon as the site accepts writes.
async fn expect_takeover(site: &TestSite, notes: &str, step: &str) -> Result<()> {
    site.wait_for_record("the takeover", |record| !record.is_standby_site()).await?;
    site.wait_until_serving().await?;
    let found = query(site.leader(), NOTES).await?;
    ensure!(found == notes, "the promoted site has the notes {found} instead of {notes}");
    site.wait_for_status("promotion", step).await
}

/// The site must take over with its old copy, and name the cause and both times.
async fn expect_shortfall(site: &TestSite, cause: &str) -> Result<()> {
    expect_takeover(site, "1", "FellShort").await?;
    let promotion = &site.status()["site"]["promotion"];
    ensure!(promotion["message"].to_string().contains(cause), "{promotion}");
    let reached = promotion["reached"].as_str();
    ensure!(reached.is_some() && reached < promotion["archivedUntil"].as_str(), "{promotion}");
    wait_for_staged_files(site, false).await
}

async fn wait_for_staged_files(site: &TestSite, wanted: bool) -> Result<()> {
    let staged = site.members[0].layout.staged_data();
    until("the staged files", || (staged.exists() == wanted).then_some(()).ok_or_else(|| wanted.to_string()))
        .await
}

pub(super) async fn promotion_crosses_a_gap(sites: &Sites) -> Result<()> {
    let west = &sites.west;
    lose_east_behind_a_gap(sites).await?;
    west.request_promotion(FORCED);
    west.start();
    expect_takeover(west, "1 2 3", "Complete").await?;
    west.expect(NOTES, "1 2 3").await
}

/// The site has followed without the Secret, so its promotion must not take the store for silent.
pub(super) async fn promotion_needs_no_secret(sites: &Sites) -> Result<()> {
    let Sites { east, west, stores, .. } = sites;
    start(sites).await?;
    west.api.remove_unwatched("secrets", SECRET);
    archive_note(east, stores, 2).await?;
    east.kill();
    west.request_promotion(FORCED);
    expect_takeover(west, "1 2", "Complete").await?;
    let promotion = &west.status()["site"]["promotion"];
    ensure!(!promotion.to_string().contains("without an answer"), "{promotion}");
    Ok(())
}

pub(super) async fn exchange_survives_a_crash_without_stores(sites: &Sites) -> Result<()> {
    let west = &sites.west;
    lose_east_behind_a_gap(sites).await?;
    let held = west.steps.hold("pg-0", |step| step == "moved pgdata to pgdata.old");
    west.request_promotion(FORCED);
    west.start();
    until("the exchange", || held.try_recv().map(|_agent| west.kill()).map_err(|it| it.to_string())).await?;
    sites.stores[0].stop();
    west.start();
    expect_takeover(west, "1 2", "without an answer").await
}

pub(super) async fn failed_restore_promotes_the_kept_copy(sites: &Sites) -> Result<()> {
    let west = &sites.west;
    lose_east_behind_a_gap(sites).await?;
    damage_files(&sites.stores[0], "backup.manifest")?;
    west.request_promotion(FORCED);
    west.start();
    expect_shortfall(west, "nor a readable backup").await
}

pub(super) async fn restore_is_withdrawn_and_skipped(sites: &Sites) -> Result<()> {
    let west = &sites.west;
    lose_east_behind_a_gap(sites).await?;
    // pgBackRest retries these files for a while, which keeps the restore running.
    damage_files(&sites.stores[0], "/bundle/")?;
    let epoch = west.request_promotion(FORCED);
    west.start();
    west.wait_for_status("promotion", "Restoring").await?;
    wait_for_staged_files(west, true).await?;
    west.change_settings(&json!({"siteOrder": null}));
    west.wait_for_answer(epoch).await?;
    wait_for_staged_files(west, false).await?;
    ensure!(west.is_standby(), "a withdrawn promotion has run");

    west.request_promotion(FORCED);
    wait_for_staged_files(west, true).await?;
    west.request_promotion(PromoteFlags { skip_wait: true, ..FORCED });
    expect_takeover(west, "1", "--skip-wait").await?;
    wait_for_staged_files(west, false).await
}

pub(super) async fn stranded_copy_is_rescued_and_restored(sites: &Sites) -> Result<()> {
    let Sites { east, west, stores, .. } = sites;
    start(sites).await?;
    stores[0].seen_from(east).stop();
    archive_note(east, &[], 2).await?;
    east.kill();
    west.promote().await?;
    archive_note(west, stores, 3).await?;
    west.kill();

    stores[0].resume().await?;
    east.start();
    east.wait_for_record("the resignation", ha::Record::is_standby_site).await?;
    east.request_promotion(FORCED);
    expect_takeover(east, "1 3", "Complete").await?;
    ensure!(east.leader().log(true).contains("saved the commits"), "note 2 was not rescued");
    Ok(())
}

pub(super) async fn silent_store_hides_no_other(sites: &Sites) -> Result<()> {
    let Sites { east, west, stores, .. } = sites;
    start(sites).await?;
    west.kill();
    for note in 2..=4 {
        archive_note(east, stores, note).await?;
    }
    east.kill();
    stores[0].hang();
    west.request_promotion(FORCED);
    west.start();
    expect_takeover(west, "1 2 3 4", "Complete").await
}

pub(super) async fn unread_store_refuses_a_plain_promotion(sites: &Sites) -> Result<()> {
    let Sites { east, west, stores, .. } = sites;
    start(sites).await?;
    // Each site reaches one store, and that of west has no recent report of east.
    stores[0].seen_from(west).hang();
    stores[1].seen_from(east).stop();
    west.kill();
    stores[1].files("/status.").iter().try_for_each(fs::remove_file)?;
    west.start();
    let epoch = west.request_promotion(PromoteFlags { stop_partner: false, skip_wait: true });
    west.wait_for_answer(epoch).await?;
    let answer = west.record().and_then(|record| record.site?.answer).context("no answer")?;
    ensure!(west.is_standby() && answer.has_unread_store, "{answer:?}");

    stores[1].seen_from(west).hang();
    let began = Instant::now();
    west.promote().await?;
    println!("promoted with silent stores in {:.1?}", began.elapsed());
    expect_takeover(west, "1", "without an answer").await
}

pub(super) async fn promotion_ends_a_query_and_a_pause(sites: &Sites) -> Result<()> {
    let Sites { east, west, stores, .. } = sites;
    west.change_settings(&json!({"postgres": {"parameters": {"max_standby_archive_delay": "1h"}}}));
    start(sites).await?;
    let report = Session::open_database(&west.members[0].layout, "app", LONG_TIMEOUT).await?;
    report
        .batch("name", "SET application_name = report; SET idle_in_transaction_session_timeout = 0")
        .await?;
    report.batch("read", "BEGIN; SELECT FROM public.notes; SELECT pg_wal_replay_pause()").await?;
    execute(east.leader(), "ALTER TABLE public.notes ADD author text").await?;
    // The feed stays within 64 segments of replay.
    for _ in 0..70 {
        east.switch_wal().await?;
    }
    archive_note(east, stores, 2).await?;
    // Segments are archived side by side, so an earlier one may still be on its way.
    east.expect("SELECT count(*)::text FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'", "0")
        .await?;
    east.kill();
    west.request_promotion(FORCED);
    expect_takeover(west, "1 2", "Complete").await
}

pub(super) async fn gap_heals_while_a_store_is_silent(sites: &Sites) -> Result<()> {
    let west = &sites.west;
    lose_east_behind_a_gap(sites).await?;
    sites.stores[0].hang();
    west.start();
    let has_given_up = || west.members[0].log(true).contains("is restored anew");
    until("the feed's end", || has_given_up().then_some(()).ok_or_else(String::new)).await?;
    west.expect(NOTES, "1 2 3").await
}

pub(super) async fn damaged_files_come_from_the_other_store(sites: &Sites) -> Result<()> {
    let Sites { east, west, stores, writer } = sites;
    writer.stop();
    east.start();
    east.wait_for_backup().await?;
    east.take_backup(&stores[0]).await?;
    execute(east.leader(), "CREATE TABLE public.notes (note text)").await?;
    let mut segments = Vec::new();
    for note in 1..=5 {
        segments.push(archive_note(east, stores, note).await?);
    }
    east.kill();
    damage_files(&stores[0], "backup.manifest")?;
    for (index, store) in stores.iter().enumerate() {
        store.damage_segment(&segments[index]).await?;
        // This file can be decrypted and unpacked, so only its checksum shows the damage.
        let other = store.wait_for_segment(&segments[4]).await?;
        fs::write(store.wait_for_segment(&segments[2 + index]).await?, fs::read(other)?)?;
    }
    west.start();
    west.wait_for_status("lastReplayedCommit", "T").await?;
    west.expect(NOTES, "1 2 3 4 5").await
}

pub(super) async fn idle_member_logs_little(sites: &Sites) -> Result<()> {
    start(sites).await?;
    let count = || sites.west.members[0].log(true).lines().count();
    let before = count();
    tokio::time::sleep(Duration::from_secs(10)).await;
    let lines = count() - before;
    println!("an idle member logs {lines} lines in 10 s");
    ensure!(lines <= 10, "{lines} lines in 10 s");
    Ok(())
}
