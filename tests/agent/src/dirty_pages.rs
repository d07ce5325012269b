//! A switchover with many dirty pages: a test that its checkpoints are paced, and a benchmark of its pause.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use postgres::command::stall::Sample;
use postgres::server::checkpoint::{checkpoint, has_much_to_write};
use postgres::{Layout, Session};
use serde_json::json;

use crate::member::LocalMember;
use crate::test_cluster::{TestCluster, postgres_binaries, until};

/// Only a hang takes this long. It is less than a spread checkpoint needs by itself for the test's pages.
const TIMEOUT_PER_GIGABYTE: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Fails if the old or the new leader writes its dirty pages in an immediate checkpoint.
pub(crate) async fn scenario(cluster: &TestCluster) -> Result<()> {
    const MEGABYTES: u32 = 48;
    start_with_dirty_pages(cluster, MEGABYTES, 100).await?;
    cluster.change_settings(&json!({"handoverAway": ["pg-0"]}));
    cluster.wait_for_roles("the switchover", "pg-1", None).await?;
    let successor = &cluster.member("pg-1").layout;
    wait_until(MEGABYTES, async || is_clean(successor).await).await?;
    ensure!(
        cluster.member("pg-0").log(true).contains("the paced checkpoint is done"),
        "the leader has hurried"
    );
    let log = cluster.member("pg-1").log(true);
    let (_, as_primary) = log.split_once(r#""message":"promoted""#).unwrap_or_default();
    let is_forced =
        ["immediate", "fast"].iter().any(|it| as_primary.contains(&format!("checkpoint starting: {it}")));
    ensure!(!as_primary.is_empty() && !is_forced, "the successor has hurried");
    cluster.writer.verify_rows(successor, None).await
}

/// Each row fills `fillfactor` percent of a page or less. A low value makes many pages from little WAL.
pub(crate) async fn start_with_dirty_pages(
    cluster: &TestCluster,
    megabytes: u32,
    fillfactor: u32,
) -> Result<()> {
    let parameters = json!({"shared_buffers": format!("{}MB", megabytes + megabytes / 8 + 32),
        "max_wal_size": "32GB", "max_slot_wal_keep_size": "32GB", "checkpoint_timeout": "1h",
        "max_connections": "100", "autovacuum": "off"});
    cluster.change_settings(&json!({"postgres": {"parameters": parameters}}));
    cluster.start_both().await?;
    until("the first write", || if cluster.writer.acknowledged() > 0 { Ok(()) } else { Err("none".into()) })
        .await?;
    let rows = megabytes * 128 * (fillfactor * 7 / 100).max(1);
    let fill = format!(
        "CREATE TABLE public.dirty (x text) WITH (fillfactor = {fillfactor});
         INSERT INTO public.dirty SELECT repeat('x', 1000) FROM generate_series(1, {rows})"
    );
    let leader = Session::open(&cluster.member("pg-0").layout, timeout(megabytes)).await?;
    leader.batch("write much", &fill).await?;
    let end: String =
        leader.value("read the position", "SELECT pg_current_wal_insert_lsn()::text", &[]).await?;
    let standby = Session::open(&cluster.member("pg-1").layout, timeout(megabytes)).await?;
    let replayed = "SELECT pg_last_wal_replay_lsn() >= $1::text::pg_lsn";
    wait_until(megabytes, async || standby.value("read the replay", replayed, &[&end]).await.unwrap_or(false))
        .await
}

/// Whether the server is a primary that has written its dirty pages.
async fn is_clean(layout: &Layout) -> bool {
    has_much_to_write(layout).await.is_ok_and(|much| !much)
}

fn timeout(megabytes: u32) -> Duration {
    TIMEOUT_PER_GIGABYTE * megabytes.div_ceil(1024)
}

async fn wait_until(megabytes: u32, is_done: impl AsyncFn() -> bool) -> Result<()> {
    let began = Instant::now();
    while !is_done().await {
        ensure!(began.elapsed() < timeout(megabytes), "no end after {:?}", began.elapsed());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Measures the longest pause of a writing client, alternately with paced and with immediate checkpoints.
#[derive(Debug, Parser)]
struct Arguments {
    /// The size of the dirty pages. Each of the two members needs a little more memory than this.
    #[arg(long, value_parser = clap::value_parser!(u32).range(512..=65536))]
    megabytes: u32,
    #[arg(long)]
    reps: u32,
}

pub(crate) fn benchmark() -> ExitCode {
    let arguments = Arguments::parse_from(std::env::args().skip(1));
    println!(
        "| checkpoints | longest pause until the new leader serves, ms | afterwards, ms | new leader serves after, s |"
    );
    println!("|---|---|---|---|");
    for paced in (0..arguments.reps).flat_map(|_| [true, false]) {
        // A runtime of its own ends the API server of each cluster.
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let measured = runtime.block_on(async {
            let mut cluster = TestCluster::new(1, &postgres_binaries()).await;
            cluster.members = cluster.members.drain(..).map(LocalMember::unwatched).collect();
            measure(&cluster, arguments.megabytes, paced).await.inspect_err(|_| cluster.print_logs())
        });
        if let Err(error) = measured {
            eprintln!("error: {error:#}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

async fn measure(cluster: &TestCluster, megabytes: u32, paced: bool) -> Result<()> {
    // The product's default timings.
    cluster
        .change_settings(&json!({"failover": {"detectionMs": 2000, "fenceMs": 3000, "shrinkAfterMs": 5000}}));
    start_with_dirty_pages(cluster, megabytes, 10).await?;
    let [leader, successor] = ["pg-0", "pg-1"].map(|name| &cluster.member(name).layout);
    // A `CHECKPOINT` makes a paced checkpoint run at full speed. The leader's may be ended by its stop.
    let hurry = async |layout| {
        if !paced {
            let _ = checkpoint(layout, Sample::unknown).await;
        }
    };
    let writes_again = async || {
        let before = cluster.writer.acknowledged();
        wait_until(megabytes, async || cluster.writer.acknowledged() > before).await
    };
    writes_again().await?;
    cluster.writer.take_longest_pause();

    let began = Instant::now();
    cluster.change_settings(&json!({"handoverAway": ["pg-0"]}));
    hurry(leader).await;
    let has_switched = async || {
        let committed = cluster.record().filter(|record| record.fence_xid.is_some());
        committed.and_then(|record| record.leader).is_some_and(|leader| leader.name.0 == "pg-1")
    };
    wait_until(megabytes, has_switched).await?;
    writes_again().await?;
    let (before, took) = (cluster.writer.take_longest_pause(), began.elapsed());

    hurry(successor).await;
    wait_until(megabytes, async || is_clean(successor).await).await?;
    writes_again().await?;
    let after = cluster.writer.take_longest_pause();
    cluster.writer.verify_rows(successor, None).await?;
    let kind = if paced { "paced" } else { "immediate" };
    println!("| {kind} | {} | {} | {:.0} |", before.as_millis(), after.as_millis(), took.as_secs_f64());
    Ok(())
}
