//! Compares an import with pgcopydb, from the same source and on the same disk.

mod inputs;
mod peaks;

use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use jiff::Timestamp;
use serde_json::{Map, Value, json};

use super::endpoint::{Endpoint, output_of};
use super::fixture::{SHOP_AND_OWNER, request_import, wait_for_leader};
use super::source::{PLAIN_SOURCE, SOURCE_HOST, SOURCE_PASSWORD, SOURCE_PORT, SourceOptions, SourceServer};
use crate::member::LocalMember;
use crate::suite::{NETWORK, runtime};
use crate::test_cluster::{TestCluster, postgres_binaries};
use inputs::Input;
use peaks::{PeakSampler, Peaks};

const JOBS: u32 = 4;
/// Every target has these.
const PARAMETERS: [(&str, &str); 6] = [
    ("shared_buffers", "128MB"),
    ("maintenance_work_mem", "64MB"),
    ("max_wal_size", "1GB"),
    ("max_connections", "100"),
    ("max_worker_processes", "8"),
    ("wal_keep_size", "128MB"),
];
const TUNING: &str = "fsync = off\nfull_page_writes = off\nwal_level = minimal\nmax_wal_senders = 0\n";

#[derive(Parser)]
struct Arguments {
    #[arg(long)]
    inputs: Vec<Input>,
    #[arg(long)]
    megabytes: Vec<u32>,
    #[arg(long)]
    seed: u16,
    #[arg(long)]
    reps: usize,
    #[arg(long)]
    tuned: bool,
    #[arg(long)]
    timeline: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    Import,
    Pgcopydb,
}

const METHODS: [(Method, &str); 2] = [(Method::Import, "import"), (Method::Pgcopydb, "pgcopydb")];

struct Measurement {
    whole: Duration,
    pgcopydb_alone: Option<Duration>,
    peaks: Peaks,
}

pub(crate) fn main() -> ExitCode {
    let arguments = Arguments::parse_from(std::env::args().skip(1));
    println!(
        "Both methods read tables with two indexes each over TLS, with {JOBS} jobs, into a server with checksums and {}.\n\
         import: from the start of the member until it leads.\n\
         pgcopydb: initdb, a clone that splits tables above one job's share, a clean stop, sync and a start.\n\
         Its server also has: {}.\n\
         The seed is {}. Times are medians with their range. Memory is anonymous and resident, so without shared buffers.\n\
         Extra disk is the peak above the final size, without WAL.\n",
        PARAMETERS.map(|(name, value)| format!("{name} = {value}")).join(", "),
        if arguments.tuned { TUNING.trim().replace('\n', ", ") } else { "the default durability".to_owned() },
        arguments.seed,
    );
    println!(
        "| input | tables | MB | method | whole, s | pgcopydb alone, s | memory of agent and clients, MB \
         | of the server, MB | extra disk, MB | WAL, MB |\n|---|---|---|---|---|---|---|---|---|---|"
    );
    for &megabytes in &arguments.megabytes {
        for &input in &arguments.inputs {
            if let Err(error) = measure_input(input, megabytes, &arguments) {
                eprintln!("error: {error:#}");
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

fn measure_input(input: Input, megabytes: u32, arguments: &Arguments) -> Result<()> {
    const SIZE: &str = "SELECT sum(pg_table_size(relid))::int8 >> 20 FROM pg_stat_user_tables";
    let source = runtime().block_on(filled_source(input, megabytes, arguments.seed))?;
    let (size, tables) = (runtime().block_on(source.admin().sql("shop", SIZE))?, input.tables(megabytes));
    let timeout = Duration::from_secs((120 + megabytes + tables / 4).into());
    let mut all = Vec::new();
    for rep in 0..arguments.reps {
        // Each repetition begins with another method.
        for (method, name) in METHODS.into_iter().cycle().skip(rep).take(METHODS.len()) {
            sync_disk()?;
            let measure = Box::pin(async {
                match method {
                    Method::Import => import(&source, arguments.timeline).await,
                    Method::Pgcopydb => pgcopydb(&source, megabytes, arguments.tuned).await,
                }
            });
            // A runtime of its own ends the API server of each cluster.
            let measured = runtime().block_on(async { tokio::time::timeout(timeout, measure).await })??;
            eprintln!("… {name}: {:.1?}", measured.whole);
            all.push((method, measured));
        }
    }
    for (method, name) in METHODS {
        let runs = || all.iter().filter(|it| it.0 == method).map(|it| &it.1);
        let whole = median_and_range(runs().map(|it| it.whole).collect());
        let alone = median_and_range(runs().filter_map(|it| it.pgcopydb_alone).collect());
        let peaks = runs().map(|it| it.peaks).fold(Peaks::default(), Peaks::max);
        let [clients, server, disk, wal] =
            [peaks.clients, peaks.server, peaks.disk, peaks.wal].map(|it| it >> 20);
        println!(
            "| {input:?} | {tables} | {size} | {name} | {whole} | {alone} | {clients} | {server} | {disk} | {wal} |"
        );
    }
    Ok(())
}

fn median_and_range(mut times: Vec<Duration>) -> String {
    times.sort();
    let Some(last) = times.len().checked_sub(1) else { return String::new() };
    let median = (times[last / 2] + times[times.len() / 2]) / 2;
    let [median, shortest, longest] = [median, times[0], times[last]].map(|it| it.as_secs_f64());
    format!("{median:.1} ({shortest:.1} to {longest:.1})")
}

async fn filled_source(input: Input, megabytes: u32, seed: u16) -> Result<SourceServer> {
    // With the default of 64, pgcopydb fills the lock table at 5000 tables. This adds over 20 locks for each table.
    let settings = format!("{TUNING}max_locks_per_transaction = {}", 64 + input.tables(megabytes) / 5);
    let source = SourceServer::create(SourceOptions { settings: &settings, ..PLAIN_SOURCE }).await?;
    source.admin().sql("postgres", SHOP_AND_OWNER).await?;
    input.fill(&source.admin(), megabytes, seed).await?;
    Ok(source)
}

async fn import(source: &SourceServer, shows_timeline: bool) -> Result<Measurement> {
    let mut cluster = TestCluster::with_members(NETWORK, &postgres_binaries(), 1).await;
    cluster.writer.stop();
    cluster.members = cluster.members.drain(..).map(LocalMember::unwatched).collect();
    request_import(&cluster, source, "shop", "shop");
    let parameters: Map<String, Value> = PARAMETERS.iter().map(|it| (it.0.into(), it.1.into())).collect();
    cluster.change_settings(&json!({"postgres": {"parameters": parameters}, "import": {"jobs": JOBS}}));

    let (began, sampler) = (Instant::now(), PeakSampler::start(cluster.root()));
    let started_at = Timestamp::now();
    cluster.member("pg-0").start();
    wait_for_leader(&cluster).await.inspect_err(|_| cluster.print_logs())?;
    let measured = Measurement { whole: began.elapsed(), pgcopydb_alone: None, peaks: sampler.finish() };
    if shows_timeline {
        print_timeline(&cluster.member("pg-0").log(true), started_at);
    }
    ensure_complete(source, &Endpoint::superuser_of(cluster.member("pg-0"))).await?;
    Ok(measured)
}

/// Prints the agent's own lines, each with the seconds since the member's start.
fn print_timeline(log: &str, started_at: Timestamp) {
    for mut line in log.lines().filter_map(|it| serde_json::from_str::<Map<String, Value>>(it).ok()) {
        let at = line.remove("timestamp").and_then(|it| it.as_str()?.parse::<Timestamp>().ok());
        let is_own = line.get("logger").is_none_or(|it| it.as_str() != Some("postgres"));
        if let Some(at) = at.filter(|_| is_own) {
            line.retain(|name, _| !["level", "span", "target"].contains(&name.as_str()));
            eprintln!("… {:7.3} {}", at.duration_since(started_at).as_secs_f64(), Value::Object(line));
        }
    }
}

async fn pgcopydb(source: &SourceServer, megabytes: u32, is_tuned: bool) -> Result<Measurement> {
    let mut settings = if is_tuned { TUNING.to_owned() } else { String::new() };
    for (name, value) in PARAMETERS {
        writeln!(settings, "{name} = {value}")?;
    }
    let (began, port) = (Instant::now(), SOURCE_PORT + 1);
    let target = SourceServer::create(SourceOptions { port, settings: &settings, ..PLAIN_SOURCE }).await?;
    let (admin, work) = (target.admin(), target.directory().join("pgcopydb"));
    let sampler = PeakSampler::start(target.directory());
    admin.sql("postgres", SHOP_AND_OWNER).await?;

    let mut clone =
        Endpoint::new(SOURCE_HOST, SOURCE_PORT, "shop", SOURCE_PASSWORD).command("/usr/bin/pgcopydb", "shop");
    // After a failure, it ends its whole process group.
    clone.process_group(0).env("PATH", postgres_binaries().directory()).env("XDG_DATA_HOME", &work);
    // `--skip-analyze` concerns the source, which has its statistics. The copy is analysed.
    clone.args(["clone", "--fail-fast", "--skip-analyze", "--dir"]).arg(&work);
    clone.arg(format!("--source=host={SOURCE_HOST} port={SOURCE_PORT} user=shop dbname=shop"));
    clone
        .arg(format!("--target=host={} port={port} user=postgres dbname=shop", target.directory().display()));
    clone.args(["table", "index", "restore"].map(|kind| format!("--{kind}-jobs={JOBS}")));
    clone.arg(format!("--split-tables-larger-than={}MB", megabytes.div_ceil(JOBS)));
    let clone_began = Instant::now();
    output_of(&mut clone).await?;
    let pgcopydb_alone = Some(clone_began.elapsed());

    std::fs::remove_dir_all(work)?;
    target.stop().await?;
    sync_disk()?;
    target.start().await?;
    let measured = Measurement { whole: began.elapsed(), pgcopydb_alone, peaks: sampler.finish() };
    ensure_complete(source, &admin).await?;
    Ok(measured)
}

fn sync_disk() -> Result<()> {
    Ok(rustix::fs::syncfs(std::fs::File::open(std::env::temp_dir())?)?)
}

async fn ensure_complete(source: &SourceServer, target: &Endpoint) -> Result<()> {
    const SUMMARY: &str = r"SELECT indexdef FROM pg_indexes WHERE schemaname = 'public' ORDER BY 1;
        SELECT 'SELECT count(*), sum(customer) FROM ' || relname FROM pg_stat_user_tables ORDER BY 1 \gexec";
    let (wanted, found) = (source.admin().sql("shop", SUMMARY).await?, target.sql("shop", SUMMARY).await?);
    ensure!(wanted == found, "the copy has\n{found}\ninstead of\n{wanted}");
    Ok(())
}
