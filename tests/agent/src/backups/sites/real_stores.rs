//! Sites work with stores that charge for requests, throttle, lag, fall silent or damage a file.

mod group_files;

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::json;
use tokio::time::sleep;

use super::fixture::{PromoteFlags, Sites, TestSite, execute, query};
use super::shared_store::SharedStore;
use crate::test_cluster::until;
use group_files::PlantedFolder;

const MAX_LISTS_A_MINUTE: usize = 100;
/// Five seconds until the next look, and three for its requests and the write of the record.
const MAX_TIME_TO_RESIGN: Duration = Duration::from_secs(8);

async fn count_lists_of_a_minute(store: &SharedStore, what: &str) -> usize {
    let count = || {
        let requests = store.requests();
        ["s3_ListObjects", "s3_PutObject", "s3_GetObject", "s3_HeadObject"]
            .map(|kind| requests.iter().filter(|line| line.contains(kind)).count())
    };
    let before = count();
    sleep(Duration::from_secs(60)).await;
    let after = count();
    let [lists, puts, gets, heads] = std::array::from_fn(|kind| after[kind] - before[kind]);
    println!("{what}: {lists} LIST, {puts} PUT, {gets} GET and {heads} HEAD in a minute");
    lists
}

async fn expect_resignation(site: &TestSite, successor: &PlantedFolder) -> Result<()> {
    let began = Instant::now();
    successor.promote_over(&site.record().unwrap())?;
    site.wait_for_record("the resignation", ha::Record::is_standby_site).await?;
    let took = began.elapsed();
    println!("{} resigned after {took:.1?}", site.name);
    ensure!(took <= MAX_TIME_TO_RESIGN, "{} accepted writes for {took:.1?} after the notice", site.name);
    Ok(())
}

/// The refusal must come without a stop of the primary, and the status must already explain it.
async fn expect_refused_switchover(sites: &Sites, explanation: &[&str]) -> Result<()> {
    const STARTED: &str = "SELECT pg_postmaster_start_time()::text";
    let started = query(sites.east.leader(), STARTED).await?;
    ensure!(!sites.try_switchover().await?, "the switchover ran");
    ensure!(query(sites.east.leader(), STARTED).await? == started, "the primary was stopped");
    let message = sites.east.status()["site"]["message"].to_string();
    ensure!(explanation.iter().all(|words| message.contains(words)), "{message}");
    Ok(())
}

async fn expect_refused_promotion(site: &TestSite) -> Result<()> {
    let epoch = site.request_promotion(PromoteFlags { stop_partner: false, skip_wait: false });
    site.wait_for_answer(epoch).await?;
    ensure!(site.is_standby(), "{} was promoted without --stop-partner", site.name);
    Ok(())
}

pub(super) async fn idle_pair_lists_little(sites: &Sites) -> Result<()> {
    let store = &sites.stores[0];
    sites.writer.stop();
    for site in sites.both() {
        site.change_settings(&json!({"site": {"archiveTimeout": "10s"}}));
    }
    sites.start().await?;
    sites.west.expect("SELECT pg_is_in_recovery()::text", "true").await?;
    // The last WAL of the setup must have arrived. A new server still writes some after a minute, probably
    // because autovacuum takes that long to visit every database once.
    sleep(Duration::from_secs(100)).await;
    let fresh = count_lists_of_a_minute(store, "an idle pair").await;

    let old = (0..10).map(|number| PlantedFolder::new(store, &format!("old{number}"), "west"));
    let old = old.collect::<Result<Vec<_>>>()?;
    old.iter().try_for_each(PlantedFolder::abandon)?;
    sleep(Duration::from_secs(12)).await;
    let aged = count_lists_of_a_minute(store, "with ten old folders").await;
    ensure!(fresh > 0 && fresh.max(aged) <= MAX_LISTS_A_MINUTE, "{fresh} and {aged} LISTs a minute");
    let status = &sites.east.status()["site"];
    ensure!(status["state"] == "Current" && status["conflict"].is_null(), "{status}");
    expect_resignation(&sites.east, &old[7]).await
}

pub(super) async fn stalled_writes_delay_no_look(sites: &Sites) -> Result<()> {
    let east = &sites.east;
    let store = &sites.stores[0];
    sites.writer.stop();
    east.start();
    east.wait_for_backup().await?;
    until("a report", || store.files("status.json").pop().map(drop).ok_or_else(String::new)).await?;
    let own = PlantedFolder::new(store, "east", "east")?;
    let successor = PlantedFolder::new(store, "west", "east")?;

    // Only writes fetch this file. The store hangs on a pipe, so they stall as they do when throttled.
    let info = own.files.with_file_name("archive.info");
    fs::remove_file(&info)?;
    ensure!(Command::new("mkfifo").arg(&info).status()?.success(), "the pipe was not made");
    // The next report is due within 15 s.
    sleep(Duration::from_secs(17)).await;
    expect_resignation(east, &successor).await?;
    east.wait_for_status("message", "repository a: it does not answer").await
}

pub(super) async fn late_or_damaged_report_is_no_silence(sites: &Sites) -> Result<()> {
    let Sites { east, west, .. } = sites;
    let store = &sites.stores[0];
    sites.writer.stop();
    sites.start().await?;
    east.kill();
    let folder = PlantedFolder::new(store, "east", "east")?;
    let checks = async {
        expect_refused_promotion(west).await?;
        west.wait_for_status("warnings", "LateReports").await
    };
    folder.report_during(Duration::from_secs(120), checks).await?;

    // A new agent remembers no earlier report.
    west.kill();
    fs::write(folder.files.join("status.json"), "damaged")?;
    west.start();
    west.wait_for_status("conflict", "is damaged").await?;
    west.wait_for_status("unreadRepositories", r#"["a"]"#).await?;
    expect_refused_promotion(west).await?;

    store.stop();
    west.promote().await?;
    west.wait_for_status("message", "east cannot learn of this site's promotion because").await?;
    west.wait_for_status("repositoriesWithoutNotice", r#"["a"]"#).await?;
    store.resume().await?;
    west.wait_for_status("repositoriesWithoutNotice", "[]").await?;

    let notice = store.files("00003-begun.json").pop().unwrap();
    let whole = fs::read(&notice)?;
    fs::write(&notice, "damaged")?;
    let is_whole = || fs::read(&notice).is_ok_and(|found| found == whole);
    until("the notice's repair", || is_whole().then_some(()).ok_or_else(String::new)).await
}

pub(super) async fn second_cluster_of_a_name_is_a_conflict(sites: &Sites) -> Result<()> {
    sites.writer.stop();
    sites.start().await?;
    let namesake = PlantedFolder::new(&sites.stores[0], "other", "west")?;

    // This is what a site has left that was deleted just now and made anew.
    namesake.report(Duration::ZERO)?;
    sleep(Duration::from_secs(25)).await;
    for site in sites.both() {
        let conflict = &site.status()["site"]["conflict"];
        ensure!(conflict.is_null(), "{conflict}");
    }

    let checks = async {
        for site in sites.both() {
            site.wait_for_status("conflict", "two clusters report as the site west").await?;
        }
        sites.west.kill();
        expect_refused_switchover(sites, &["with other and west"]).await
    };
    namesake.report_during(Duration::ZERO, checks).await
}

pub(super) async fn switchover_refuses_before_it_stops(sites: &Sites) -> Result<()> {
    sites.start().await?;
    sites.stores[0].hang();
    expect_refused_switchover(sites, &["repository a", "remove it from spec.backup.repositories"]).await?;
    for site in sites.both() {
        site.change_settings(&json!({"backup": {"repositories": [sites.stores[1].repository(site)]}}));
    }
    sites.switch_over().await?;
    sites.verify_rows().await
}

pub(super) async fn silent_store_blocks_no_copy_or_rescue(sites: &Sites) -> Result<()> {
    const TABLES: &str = "SELECT string_agg(tablename, ' ') FROM pg_tables WHERE tablename LIKE 'only\\_%'";
    let Sites { east, west, .. } = sites;
    sites.writer.stop();
    east.start();
    east.wait_for_backup().await?;
    sites.stores[0].hang();
    west.start();
    west.expect("SELECT pg_is_in_recovery()::text", "true").await?;
    west.wait_for_status("state", "StoreFails").await?;

    sites.stores[1].seen_from(east).stop();
    execute(east.leader(), "CREATE TABLE public.only_east ()").await?;
    west.promote().await?;
    execute(west.leader(), "CREATE TABLE public.only_west ()").await?;
    west.wait_for_status("state", "RolesDiffer").await?;
    west.wait_for_status("message", "repository a: ").await?;
    west.wait_for_status("repositoriesWithoutNotice", r#"["a"]"#).await?;

    sites.stores[1].resume().await?;
    east.wait_for_status("abandoned", r#""repository":"b""#).await?;
    east.expect(TABLES, "only_west").await
}
