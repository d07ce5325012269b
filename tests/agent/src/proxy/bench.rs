//! Measures the proxy's CPU time per transaction, beside PgBouncer and a direct connection.
//!
//! On few cores, throughput measures the scheduler. The routes take turns, because the machine's speed changes.

mod cases;
mod cpu;
mod pgbouncer;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use postgres::Binaries;
use serde_json::json;

use super::clients::SqlClient;
use super::fixture::{PASSWORD, ProxiedCluster, eventually};
use crate::test_cluster::postgres_binaries;
use cases::Case;
use pgbouncer::PgBouncer;

const POOL_SIZE: u16 = 50;

#[derive(Debug, Parser)]
#[command(bin_name = "cargo xtask bench proxy")]
struct Arguments {
    #[arg(long, hide = true)]
    proxy: PathBuf,
    /// The directory into which PgBouncer's packages were unpacked.
    #[arg(long, hide = true)]
    pgbouncer: PathBuf,
    /// How often each route runs each case.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    reps: u8,
    /// The mode of both proxies.
    #[arg(long, default_value = "session", value_parser = ["session", "transaction"])]
    mode: String,
    /// Measures the default configuration instead: with tickets, and with a synchronous standby.
    #[arg(long)]
    defaults: bool,
    /// Adds this many milliseconds to each round trip to PostgreSQL, also to the standby's.
    #[arg(long, value_name = "MILLISECONDS")]
    delay: Option<u16>,
    /// Runs only the cases whose names contain one of these texts.
    only: Vec<String>,
}

struct Route {
    address: SocketAddr,
    /// The process between the client and PostgreSQL.
    pid: Option<u32>,
}

/// Microseconds per transaction.
#[derive(Clone, Copy)]
struct Sample {
    proxy: f64,
    server: f64,
    elapsed: f64,
}

pub(crate) fn main() -> ExitCode {
    let arguments = Arguments::parse_from(std::env::args_os().skip(1));
    crate::suite::runtime().block_on(async {
        let binaries = postgres_binaries();
        // `cargo xtask` delays the packets to the members of this network.
        let mut cluster = ProxiedCluster::new(98, &binaries).await;
        cluster.program = Some(arguments.proxy.clone());
        let Err(error) = run(&cluster, &binaries, &arguments).await else { return ExitCode::SUCCESS };
        cluster.print_logs();
        println!("error: {error:#}");
        ExitCode::FAILURE
    })
}

async fn run(cluster: &ProxiedCluster, binaries: &Binaries, arguments: &Arguments) -> Result<()> {
    // Each proxy may keep its connections while the others run.
    cluster.change_settings(&json!({"postgres": {"parameters": {"max_connections": "500"}}}));
    cluster.start_leader().await?;
    let admin = cluster.admin().await?;
    // With one iteration, a login costs pgbench almost nothing.
    let role = format!("SET scram_iterations = 1; CREATE ROLE bench LOGIN PASSWORD '{PASSWORD}'");
    admin.batch_execute(&role).await?;
    admin.batch_execute(cases::TABLES).await?;
    if arguments.defaults {
        admin.batch_execute(cases::DEFAULT_OBJECTS).await?;
        cases::make_pgbench_tables(binaries, cluster.direct()?).await?;
        cluster.member("pg-1").start();
        cluster.wait_for_roles("the standby", "pg-0", Some("pg-1")).await?;
    }
    let verifier = admin.text("SELECT rolpassword FROM pg_authid WHERE rolname = 'bench'").await?;
    let bouncer = PgBouncer::start(&arguments.pgbouncer, cluster, &arguments.mode, &verifier).await?;
    let mut routes = vec![Route { address: cluster.direct()?, pid: None }, bouncer.route()];
    for (number, tickets) in [(0, "--resolve-commits=false"), (1, "--resolve-commits=true")] {
        let pool = (arguments.mode == "transaction").then(|| format!("--pool-size={POOL_SIZE}"));
        let flags: Vec<&str> = pool.as_deref().into_iter().chain([tickets]).collect();
        let proxy = cluster.start_proxy(number, &flags).await?;
        routes.push(Route { address: proxy.address, pid: Some(proxy.process.lock().unwrap().id()) });
    }
    let (mode, reps, delay) = (&arguments.mode, arguments.reps, arguments.delay.unwrap_or(0));
    println!("{}, mode {mode}, {delay} ms of delay; medians of {reps} runs, in µs\n", bouncer.version);
    let cases = if arguments.defaults {
        routes.remove(2);
        println!(
            "| case | per second: direct / PgBouncer / proxy | share of PgBouncer's (range) | CPU: PgBouncer / proxy | PostgreSQL's CPU: direct / PgBouncer / proxy |\n|---|---|---|---|---|"
        );
        cases::defaults()
    } else {
        println!(
            "| case | CPU: PgBouncer | proxy | ratio (range) | with tickets | \
             PostgreSQL's CPU: direct / PgBouncer / proxy / with tickets | per second: the same |\n|---|---|---|---|---|---|---|"
        );
        cases::all()
    };
    let is_chosen = |case: &Case| arguments.only.iter().any(|text| case.name.contains(text));
    for case in cases.into_iter().filter(|case| arguments.only.is_empty() || is_chosen(case)) {
        let routes = &routes[..if case.takes_tickets { 4 } else { 3 }];
        for sql in &case.preparation {
            admin.batch_execute(sql).await?;
        }
        let mut samples = vec![Vec::new(); routes.len()];
        for rep in 0..usize::from(arguments.reps) {
            for index in (0..routes.len()).map(|turn| (turn + rep) % routes.len()) {
                let sample = measure(cluster, binaries, &admin, &case, &routes[index]).await;
                samples[index].push(sample.with_context(|| format!("{}, route {index}", case.name))?);
            }
        }
        println!("{}", row(&case.name, &samples, arguments.defaults));
    }
    Ok(())
}

/// A lock holds the clients back until all have logged in.
async fn measure(
    cluster: &ProxiedCluster,
    binaries: &Binaries,
    admin: &SqlClient,
    case: &Case,
    route: &Route,
) -> Result<Sample> {
    admin.batch_execute("TRUNCATE events").await?;
    admin.batch_execute(case.lock).await?;
    let mut client = case.start(binaries, cluster.root(), route.address)?;
    let waits = "SELECT count(*) > 0 FROM pg_locks WHERE NOT granted";
    tokio::select! {
        waited = eventually("a client that waits", async || Ok(admin.text(waits).await? == "t")) => waited?,
        _ = client.wait() => {}
    }
    let used = || anyhow::Ok((route.pid.map_or(Ok(Duration::ZERO), cpu::of_process)?, cpu::of_postgres()?));
    let (before, start) = (used()?, Instant::now());
    admin.batch_execute("COMMIT").await?;
    let output = client.wait_with_output().await?;
    let elapsed = start.elapsed();
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    // A server process counts again once it has exited.
    tokio::time::sleep(Duration::from_millis(30 + 2 * u64::from(case.clients))).await;
    let after = used()?;
    let each = |total: Duration| total.as_secs_f64() * 1e6 / f64::from(case.transactions);
    Ok(Sample {
        proxy: each(after.0.saturating_sub(before.0)),
        server: each(after.1.saturating_sub(before.1)),
        elapsed: each(elapsed),
    })
}

/// `samples` are those of the direct route, PgBouncer, the proxy, and perhaps another proxy with tickets.
fn row(name: &str, samples: &[Vec<Sample>], by_throughput: bool) -> String {
    let medians = |value: fn(&Sample) -> f64| -> Vec<f64> {
        samples.iter().map(|route| sorted(route.iter().map(value))[route.len() / 2]).collect()
    };
    let list = |values: Vec<f64>| values.iter().map(|it| format!("{it:.0}")).collect::<Vec<_>>().join(" / ");
    let cpu = medians(|sample| sample.proxy);
    if by_throughput {
        let shares = sorted(
            samples[2].iter().zip(&samples[1]).map(|(ours, theirs)| 100.0 * theirs.elapsed / ours.elapsed),
        );
        let [low, median, high] = [0, shares.len() / 2, shares.len() - 1].map(|index| shares[index]);
        let [speeds, cpu, server] =
            [medians(|it| 1e6 / it.elapsed), cpu[1..].to_vec(), medians(|it| it.server)].map(list);
        return format!("| {name} | {speeds} | {median:.0} % ({low:.0} to {high:.0}) | {cpu} | {server} |");
    }
    let ratios = sorted(samples[2].iter().zip(&samples[1]).map(|(ours, theirs)| ours.proxy / theirs.proxy));
    format!(
        "| {name} | {:.1} | {:.1} | {:.2} ({:.2} to {:.2}) | {} | {} | {} |",
        cpu[1],
        cpu[2],
        ratios[ratios.len() / 2],
        ratios[0],
        ratios[ratios.len() - 1],
        cpu.get(3).map_or_default(|it| format!("{it:.1}")),
        list(medians(|sample| sample.server)),
        list(medians(|sample| 1e6 / sample.elapsed)),
    )
}

fn sorted(values: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values
}
