//! `bench backup` makes these comparisons:
//! - a backup through Matriarch against a manual pgBackRest run,
//! - pgbench with WAL archiving against pgbench without archiving,
//! - pushing and fetching WAL against pgBackRest's asynchronous mode, in [`super::distant`].
//!
//! The machine's speed varies, and this must not bias the results. So the two backups take turns at going
//! first. The two pgbench runs happen at the same time, in two pods with equal CPU shares. The CPU time for
//! archiving counts against the share of the pod that archives.

mod restore;
mod size;

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use api::PostgresBackup;
use api::backups::BackupPhase;
use api::names::{self, paths};
use kube::api::PostParams;
use kube::runtime::wait::await_condition;
use serde_json::json;

use super::{archive_all, backup, distant, sql, store, wait_for_backup};
use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::world::E2eWorld;

/// Inserts about 100 MB of rows that compress to half their size.
const INSERT_ROWS: &str =
    "INSERT INTO data SELECT (SELECT string_agg(md5((r + part)::text), '') FROM generate_series(1, 30) part)
    FROM (SELECT (random() * 1e15)::bigint AS r FROM generate_series(1, 100000)) seeds";
/// Only a backup that hangs takes this long.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// How many megabytes of rows are added to the pgbench tables before the backups.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(100..=5000))]
    megabytes: u32,
    /// The number of full backups with each method: through Matriarch, and with a manual pgBackRest run.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    reps: u32,
    /// The number of pgbench runs on each of the two clusters, with and without archiving.
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u32).range(1..=1000))]
    turns: u32,
    /// The duration of each pgbench run. It should be long enough to fill several WAL segments.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=600))]
    seconds: u32,
    /// The round trip to the store in milliseconds, while WAL is pushed and fetched.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=1000))]
    round_trip: u64,
    /// How many megabytes of WAL are pushed and fetched, `--reps` times.
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u32).range(100..=2000))]
    wal_megabytes: u32,
    /// Measures only pushing and fetching WAL.
    #[arg(long)]
    only_wal: bool,
    /// Instead, measures restores of `--megabytes` at `--round-trip` with this many processes.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=32), conflicts_with = "only_wal")]
    restore_processes: Option<u16>,
    /// Instead, times a clone, a backup and a verified restore, once for each of these numbers of tables of 0.25 MB.
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u32).range(100..=50_000),
        conflicts_with_all = ["only_wal", "restore_processes"])]
    tables: Vec<u32>,
}

pub(crate) async fn measure(world: &E2eWorld, arguments: &Arguments) -> Result<()> {
    if let Some(processes) = arguments.restore_processes {
        return Box::pin(restore::measure(world, arguments, processes)).await;
    }
    if !arguments.tables.is_empty() {
        return size::measure(world, &arguments.tables).await;
    }
    let Arguments { reps, round_trip, wal_megabytes, .. } = *arguments;
    let mut rows = Box::pin(distant::measure(world, reps, round_trip, wal_megabytes)).await?;
    if !arguments.only_wal {
        rows.extend(Box::pin(measure_backups(world, arguments)).await?);
    }
    println!("| what | compared with | repetitions | Matriarch | peer | share of peer % | target % |");
    println!("|---|---|---|---|---|---|---|\n{}", rows.join("\n"));
    Ok(())
}

async fn measure_backups(world: &E2eWorld, arguments: &Arguments) -> Result<[String; 2]> {
    let namespace = world.namespace("backup-speed").await?;
    store::start(world, &namespace).await?;
    let form = async |name: &str, backup| {
        // Autovacuum or a timed checkpoint in one cluster would disturb both pgbench runs at random times.
        let postgres = json!({"parameters": {"autovacuum": "off", "checkpoint_timeout": "1h"}});
        let spec =
            json!({"instances": 1, "storage": {"size": "50Gi"}, "postgres": postgres, "backup": backup});
        let change = json!({"metadata": {"name": name}, "spec": spec});
        let cluster = Cluster::minimal(world, &namespace, &change).await?;
        cluster.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
        run_in_member(world, &cluster, &["pgbench", "--username=postgres", "-iqs10", "app"]).await?;
        anyhow::Ok(cluster)
    };
    let (archived, plain) = (form("archived", Some(backup())).await?, form("plain", None).await?);
    wait_for_backup(world, &archived).await?;
    archive_all(world, &archived).await?;
    // After a checkpoint, PostgreSQL writes full-page images to the WAL. The first backup caused a checkpoint
    // only in `archived`. So run a checkpoint in both clusters, to give them the same starting state.
    for cluster in [&archived, &plain] {
        sql(world, cluster, "CHECKPOINT").await?;
    }
    let commits = compare(arguments.turns, async |_| {
        let seconds = arguments.seconds;
        tokio::try_join!(pgbench(world, &archived, seconds), pgbench(world, &plain, seconds))
    })
    .await?;
    plain.delete(world).await?;

    sql(world, &archived, "CREATE TABLE data (a text)").await?;
    for _ in 0..arguments.megabytes / 100 {
        run_in_member(world, &archived, &["psql", "--username=postgres", "-c", INSERT_ROWS, "app"]).await?;
    }
    let flush = ["psql", "--username=postgres", "-c", "VACUUM", "-c", "CHECKPOINT", "app"];
    run_in_member(world, &archived, &flush).await?;
    archive_all(world, &archived).await?;
    let size = sql(world, &archived, "SELECT sum(pg_database_size(oid)) / 1e6 FROM pg_database").await?;
    let megabytes: f64 = size.trim().parse()?;
    let rate = async |ours| {
        let began = Instant::now();
        if ours { request_backup(world, &archived).await } else { back_up_by_hand(world, &archived).await }?;
        anyhow::Ok(megabytes / began.elapsed().as_secs_f64())
    };
    let throughput = compare(arguments.reps, async |pair| {
        let we_begin = pair % 2 == 0;
        let (first, second) = (rate(we_begin).await?, rate(!we_begin).await?);
        Ok(if we_begin { (first, second) } else { (second, first) })
    })
    .await?;
    Ok([
        format!("| full backup of {megabytes:.0} MB, MB/s | pgBackRest by hand | {throughput} | 95 |"),
        format!("| pgbench with archiving, commits/s | a cluster without backups | {commits} | 97 |"),
    ])
}

/// Calls `measure_pair` `pairs` times. Each call returns Matriarch's rate and the reference rate.
/// Returns these cells of the results table: the number of pairs, the median of each rate, and Matriarch's
/// rate as a percentage of the reference (median, lowest and highest).
async fn compare(pairs: u32, measure_pair: impl AsyncFn(u32) -> Result<(f64, f64)>) -> Result<String> {
    let mut measured = Vec::new();
    for pair in 0..pairs {
        let (our, peer) = measure_pair(pair).await?;
        eprintln!("{} of {pairs}: {our:.1} against {peer:.1}", pair + 1);
        measured.push((our, peer));
    }
    Ok(cells(&measured))
}

pub(super) fn cells(measured: &[(f64, f64)]) -> String {
    let (mut our_rates, mut peer_rates): (Vec<_>, Vec<_>) = measured.iter().copied().unzip();
    let mut shares: Vec<_> = measured.iter().map(|(our, peer)| 100.0 * our / peer).collect();
    let pairs = measured.len();
    let [our, peer, share] = [&mut our_rates, &mut peer_rates, &mut shares].map(|values| {
        values.sort_by(f64::total_cmp);
        values[(values.len() - 1) / 2]
    });
    let (lowest, highest) = (shares[0], shares[shares.len() - 1]);
    format!("{pairs} | {our:.0} | {peer:.0} | {share:.1} ({lowest:.1} to {highest:.1})")
}

async fn pgbench(world: &E2eWorld, cluster: &Cluster, seconds: u32) -> Result<f64> {
    let time = format!("--time={seconds}");
    let command = ["pgbench", "--username=postgres", "--no-vacuum", "--client=8", &time, "app"];
    let report = run_in_member(world, cluster, &command).await?;
    let rate = report.split_once("tps = ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    rate.with_context(|| format!("pgbench reports no rate: {report}"))
}

/// Creates a PostgresBackup and waits until it is `Completed`. The measured time therefore includes the
/// delays of the operator and the API server.
async fn request_backup(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    let (objects, name) =
        (world.api::<PostgresBackup>(&cluster.namespace), format!("full-{}", world.next_number()));
    let request =
        json!({"metadata": {"name": name}, "spec": {"cluster": {"name": cluster.name}, "type": "full"}});
    objects.create(&PostParams::default(), &serde_json::from_value(request)?).await?;
    let is_complete = |object: Option<&PostgresBackup>| {
        object.and_then(|it| it.status.as_ref()?.phase) == Some(BackupPhase::Completed)
    };
    let completed =
        tokio::time::timeout(BACKUP_TIMEOUT, Box::pin(await_condition(objects, &name, is_complete))).await;
    completed.context("the backup was not completed")??;
    Ok(())
}

/// Runs pgBackRest with the agent's configuration file, so that compression and encryption match Matriarch's.
async fn back_up_by_hand(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    let program = format!("{}/pgbackrest", paths::PGBACKREST);
    let configuration = format!("--config={}/pgbackrest/backup-main/pgbackrest.conf", paths::TLS);
    let command = [
        &program,
        &configuration,
        "--stanza=postgres",
        "--type=full",
        "--no-expire-auto",
        "--start-fast",
        "backup",
    ];
    run_in_member(world, cluster, &command).await.map(drop)
}

/// Uses `kubectl exec`, because the benchmark's commands would exceed the timeout of `faults::exec`.
pub(super) async fn run_in_member(world: &E2eWorld, cluster: &Cluster, command: &[&str]) -> Result<String> {
    let pod = names::pod(&cluster.name, 0);
    world.rig(&[&["kubectl", "exec", "-n", &cluster.namespace, &pod, "--"], command].concat()).await
}
