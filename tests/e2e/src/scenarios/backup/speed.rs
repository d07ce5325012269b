//! `bench backup` makes these comparisons:
//! - pgbench with WAL archiving against pgbench without archiving,
//! - pushing and fetching WAL against pgBackRest's asynchronous mode, in [`super::distant`].
//!
//! The machine's speed varies, and this must not bias the results. So the two pgbench runs happen at the same time,
//! in two pods with equal CPU shares. The CPU time for archiving counts against the share of the pod that archives.

use anyhow::{Context, Result};
use api::names;
use serde_json::json;

use super::{archive_all, backup, distant, sql, store, wait_for_backup};
use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::world::E2eWorld;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// How often WAL is pushed and fetched.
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
}

pub(crate) async fn measure(world: &E2eWorld, arguments: &Arguments) -> Result<()> {
    let Arguments { reps, round_trip, wal_megabytes, .. } = *arguments;
    let mut rows = Box::pin(distant::measure(world, reps, round_trip, wal_megabytes)).await?;
    if !arguments.only_wal {
        rows.push(Box::pin(measure_archiving(world, arguments)).await?);
    }
    println!("| what | compared with | repetitions | Matriarch | peer | share of peer % | target % |");
    println!("|---|---|---|---|---|---|---|\n{}", rows.join("\n"));
    Ok(())
}

async fn measure_archiving(world: &E2eWorld, arguments: &Arguments) -> Result<String> {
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
    let Arguments { turns, seconds, .. } = *arguments;
    let mut commits = Vec::new();
    for turn in 1..=turns {
        let (our, peer) =
            tokio::try_join!(pgbench(world, &archived, seconds), pgbench(world, &plain, seconds))?;
        eprintln!("{turn} of {turns}: {our:.1} against {peer:.1}");
        commits.push((our, peer));
    }
    Ok(format!(
        "| pgbench with archiving, commits/s | a cluster without backups | {} | 97 |",
        cells(&commits)
    ))
}

/// Each pair has Matriarch's rate and the reference rate. Returns these cells of the results table: the number of
/// pairs, the median of each rate, and Matriarch's rate as a percentage of the reference (median, lowest and highest).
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

/// Uses `kubectl exec`, because the benchmark's commands would exceed the timeout of `faults::exec`.
pub(super) async fn run_in_member(world: &E2eWorld, cluster: &Cluster, command: &[&str]) -> Result<String> {
    let pod = names::pod(&cluster.name, 0);
    world.rig(&[&["kubectl", "exec", "-n", &cluster.namespace, &pod, "--"], command].concat()).await
}
