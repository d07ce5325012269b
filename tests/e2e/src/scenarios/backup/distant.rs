//! WAL that travels to and from a distant store, several segments at once.
//!
//! The benchmark's peer is pgBackRest's asynchronous mode with four processes. It runs in the member's pod, on
//! the same segments, and is called once for each as PostgreSQL would. Only Matriarch's times also include
//! PostgreSQL's work of writing and replaying the WAL.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use api::health::Kind;
use api::names::{self, paths};
use jiff::Timestamp;
use serde_json::json;

use super::speed::{cells, run_in_member};
use super::{
    archive_all, backup, begin_restore, expect_condition, expect_rows, leader_time, request_backup, sql,
    start_cluster, store, wait_for_backup,
};
use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::wait;
use crate::world::E2eWorld;

/// The default size of a segment in megabytes.
const SEGMENT: f64 = 4.194_304;
/// Writes WAL that compresses to half its size, in records of 4 MB, for which a replay has nothing to do.
const WRITE: &str =
    "SELECT count(pg_logical_emit_message(false, 'e2e', a || '')) FROM payload, generate_series";
const PAYLOAD: &str = "CREATE TABLE payload (a text); ALTER TABLE payload ALTER a SET STORAGE EXTERNAL;
    INSERT INTO payload SELECT string_agg(md5(i::text), '') FROM generate_series(1, 125000) i";

/// Fails unless a restore waits for an overtaken segment while the original runs, and then ends with a warning.
pub(crate) async fn restore_up_to_a_hole(world: &E2eWorld) -> Result<()> {
    let original = start_cluster(world, "restore-hole", 1).await?;
    let mut segments = Vec::new();
    for write in
        ["CREATE TABLE kept AS SELECT 1 AS a", "INSERT INTO kept VALUES (2)", "INSERT INTO kept VALUES (3)"]
    {
        sql(world, &original, write).await?;
        segments.push(archive_all(world, &original).await?);
    }
    let target = json!({"target": {"time": leader_time(world, &original).await?}});
    let (run, hole) = (pgbackrest(), &segments[1]);
    let remove =
        format!("{run} repo-rm archive/postgres/$({run} repo-ls archive/postgres --recurse | grep {hole}-)");
    run_in_member(world, &original, &["sh", "-c", &remove]).await?;
    let copy = begin_restore(world, &original, "copy", store::s3(), &target).await?;
    expect_condition(world, &copy, Kind::Ready, "False", "pg has not archived its WAL").await?;
    original.delete_and_wait(world).await?;
    expect_rows(world, &copy, "1").await?;
    expect_condition(world, &copy, Kind::Restored, "Unknown", hole).await?;
    world.remove_namespace(&original.namespace).await
}

/// Returns the rows of the table of results.
pub(super) async fn measure(
    world: &E2eWorld,
    reps: u32,
    round_trip: u64,
    megabytes: u32,
) -> Result<Vec<String>> {
    let namespace = world.namespace("wal-speed").await?;
    store::start(world, &namespace).await?;
    let spec =
        json!({"instances": 1, "storage": {"size": "50Gi"}, "deletionPolicy": "Delete", "backup": backup()});
    let cluster = Cluster::minimal(world, &namespace, &json!({"spec": spec})).await?;
    cluster.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    wait_for_backup(world, &cluster).await?;
    sql(world, &cluster, PAYLOAD).await?;
    delay_store(world, &cluster, round_trip).await?;

    let (mut pushes, mut fetches) = (Vec::new(), Vec::new());
    let mut earlier = Vec::new();
    for rep in 0..reps {
        // The sides take turns at going first. The peer then moves the segments of the repetition before.
        let peer_first =
            if rep % 2 == 1 { Some(run_peer(world, &cluster, rep, &earlier).await?) } else { None };
        request_backup(world, &cluster, &format!("full-{rep}")).await?;
        let before = archive_all(world, &cluster).await?;
        let began = Instant::now();
        let write = format!("{WRITE}(1, {})", megabytes / 4);
        run_in_member(world, &cluster, &["psql", "--username=postgres", "-c", &write, "app"]).await?;
        let last = archive_all(world, &cluster).await?;
        let seconds = began.elapsed().as_secs_f64();
        let segments = segments_after(&before, &last)?;
        let our_push = rate(&segments, seconds);
        let our_fetch = rate(&segments, restore(world, &cluster, rep, &before, &last).await?);
        let (peer_fetch, peer_push) = match peer_first {
            Some(rates) => rates,
            None => run_peer(world, &cluster, rep, &segments).await?,
        };
        earlier = segments;
        let (push, fetch) = ((our_push, peer_push), (our_fetch, peer_fetch));
        eprintln!("{} of {reps}: pushed {push:.1?}, fetched {fetch:.1?}", rep + 1);
        pushes.push(push);
        fetches.push(fetch);
    }
    world.remove_namespace(&namespace).await?;
    let row = |what, measured| {
        let peer = "pgBackRest, asynchronous with four processes";
        format!("| WAL {what} at a round trip of {round_trip} ms, MB/s | {peer} | {} | 95 |", cells(measured))
    };
    Ok(vec![row("pushed", &pushes), row("fetched", &fetches)])
}

/// Megabytes per second.
fn rate(segments: &[String], seconds: f64) -> f64 {
    f64::from(u32::try_from(segments.len()).unwrap_or_default()) * SEGMENT / seconds
}

/// pgBackRest with the agent's configuration, so that compression and encryption are the same.
pub(crate) fn pgbackrest() -> String {
    let configuration = format!("{}/pgbackrest/archive-main/pgbackrest.conf", paths::TLS);
    format!("{}/pgbackrest --config={configuration} --stanza=postgres", paths::PGBACKREST)
}

fn segments_after(before: &str, last: &str) -> Result<Vec<String>> {
    const PER_DIRECTORY: u64 = 1024;
    let number = |name: &str| {
        anyhow::Ok(
            u64::from_str_radix(&name[8..16], 16)? * PER_DIRECTORY + u64::from_str_radix(&name[16..], 16)?,
        )
    };
    let name = |number| format!("{}{:08X}{:08X}", &last[..8], number / PER_DIRECTORY, number % PER_DIRECTORY);
    Ok((number(before)? + 1..=number(last)?).map(name).collect())
}

/// Fetches the segments, and pushes them into another directory of the store. Returns the rate of each.
async fn run_peer(world: &E2eWorld, cluster: &Cluster, rep: u32, segments: &[String]) -> Result<(f64, f64)> {
    let data = sql(world, cluster, "SHOW data_directory").await?;
    // pgBackRest looks for waiting segments only within the data directory.
    let (scratch, names) = (format!("{data}/peer"), segments.join(" "));
    let run = format!("{} --archive-async --process-max=4 --spool-path={scratch}/spool", pgbackrest());
    let other = format!("--repo1-path=/peer-{rep}");
    let timed = async |script: String| time_script(world, cluster, &script).await;
    timed(format!("mkdir -p {scratch}/wal/archive_status; {} {other} stanza-create", pgbackrest())).await?;
    let fetch = timed(format!("for s in {names}; do {run} archive-get $s {scratch}/wal/$s; done")).await?;
    timed(format!("for s in {names}; do touch {scratch}/wal/archive_status/$s.ready; done")).await?;
    let push =
        format!("{run} {other} archive-push {scratch}/wal/$s; rm {scratch}/wal/archive_status/$s.ready");
    let push = timed(format!("for s in {names}; do {push}; done")).await?;
    timed(format!("rm -r {scratch}")).await?;
    Ok((rate(segments, fetch), rate(segments, push)))
}

/// Runs a script in the member, and returns its seconds.
async fn time_script(world: &E2eWorld, cluster: &Cluster, script: &str) -> Result<f64> {
    let script = format!("a=$(date +%s%N); {script}; echo $(( ($(date +%s%N) - a) / 1000000 ))");
    Ok(run_in_member(world, cluster, &["bash", "-ec", &script]).await?.trim().parse::<f64>()? / 1000.0)
}

/// Restores the cluster, and returns the seconds between the replay of the segments `before` and `last`.
async fn restore(world: &E2eWorld, cluster: &Cluster, rep: u32, before: &str, last: &str) -> Result<f64> {
    let options = json!({"skipVerification": true});
    let copy = begin_restore(world, cluster, &format!("copy{rep}"), store::s3(), &options).await?;
    copy.wait_until_whole(world, 1, super::RESTORE_TIMEOUT).await?;
    let pod = names::pod(&copy.name, 0);
    let log = world.rig(&["kubectl", "logs", "--timestamps", "-n", &copy.namespace, &pod]).await?;
    let restored_at = |segment: &str| {
        let line = log.lines().find(|line| line.contains("restored log file") && line.contains(segment));
        let time = line.and_then(|line| line.split(' ').next()?.parse::<Timestamp>().ok());
        time.with_context(|| format!("PostgreSQL has not logged {segment}"))
    };
    let seconds = restored_at(last)?.duration_since(restored_at(before)?).as_secs_f64();
    ensure!(seconds > 0.0, "the segments were not replayed in order");
    copy.delete(world).await?;
    Ok(seconds)
}

pub(crate) async fn delay_store(world: &E2eWorld, cluster: &Cluster, round_trip: u64) -> Result<()> {
    let line =
        format!("setsid -f {} delay-line {round_trip} > /dev/null 2>&1", std::env::current_exe()?.display());
    store::run_beside(world, &cluster.namespace, &line).await?;
    wait::until("the store is distant", FORM_TIMEOUT, async || {
        let took = time_script(world, cluster, ": < /dev/tcp/s3/7070").await?;
        wait::when(took >= Duration::from_millis(round_trip).as_secs_f64(), || format!("{took} s to connect"))
    })
    .await
}
