//! Measures the elector sidecar's latency at a fixed request rate (`docs/elector.md`). Latency is measured
//! from a request's scheduled start, so it includes any time spent waiting behind slow requests.
//!
//! `cargo run --release -p matriarch-elector --example answers -- --url http://127.0.0.1:4040 \
//! --rate 1000 --seconds 20`

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use clap::Parser;

#[path = "measure/ask.rs"]
mod ask;

use ask::{SidecarConnection, percentiles};

/// Measures how fast a sidecar answers.
#[derive(Debug, Parser)]
struct LatencyOptions {
    /// The sidecar's URL, with an IP address and a port.
    #[arg(long, default_value = "http://127.0.0.1:4040")]
    url: String,
    /// The path to request.
    #[arg(long, default_value = "/")]
    path: String,
    /// Requests per second.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// The duration of the measurement.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// The number of concurrent connections.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=256))]
    connections: u32,
    /// Open a new connection for each request, like a client without a pool.
    #[arg(long)]
    connect: bool,
    /// The sidecar's process ID. If given, the sidecar's memory use and CPU time are reported, too.
    #[arg(long)]
    pid: Option<u32>,
}

/// The measurements of one connection, or of all of them together.
#[derive(Default)]
struct Latencies {
    /// Latencies measured from each request's scheduled start.
    due: Vec<Duration>,
    /// Latencies measured from the moment each request was actually sent.
    sent: Vec<Duration>,
    errors: Vec<String>,
}

fn main() -> Result<()> {
    let options = LatencyOptions::parse();
    let address = options.url.trim_start_matches("http://").trim_end_matches('/');
    let address: SocketAddr = address.parse().with_context(|| format!("{address} is no address and port"))?;
    let before = options.pid.map(cpu_ticks).transpose()?;
    let next = AtomicU32::new(0);
    let start = Instant::now() + Duration::from_millis(50);
    let mut all = Latencies::default();
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..options.connections)
            .map(|_| scope.spawn(|| send_requests(&options, address, &next, start)))
            .collect();
        for thread in threads {
            match thread.join() {
                Ok(latencies) => {
                    all.due.extend(latencies.due);
                    all.sent.extend(latencies.sent);
                    all.errors.extend(latencies.errors);
                }
                Err(_) => all.errors.push("a client thread panicked".to_owned()),
            }
        }
    });
    println!(
        "{} answers in {:.1} s, {} errors",
        all.due.len(),
        start.elapsed().as_secs_f64(),
        all.errors.len()
    );
    println!("since due:  {}", percentiles(all.due));
    println!("since sent: {}", percentiles(all.sent));
    if let (Some(pid), Some(before)) = (options.pid, before) {
        println!("{}", resident_memory(pid)?);
        // One tick is 10 ms on Linux.
        println!("processor time: {} ms", (cpu_ticks(pid)? - before) * 10);
    }
    if let Some(error) = all.errors.first() {
        anyhow::bail!("{} errors, the first: {error}", all.errors.len());
    }
    Ok(())
}

/// Sends requests at their scheduled times. All threads take their request numbers from the counter `next`.
fn send_requests(
    options: &LatencyOptions,
    address: SocketAddr,
    next: &AtomicU32,
    start: Instant,
) -> Latencies {
    let mut latencies = Latencies::default();
    let mut kept = None;
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= options.rate * options.seconds {
            return latencies;
        }
        let due = start + Duration::from_secs(1) * number / options.rate;
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        let sent = Instant::now();
        let connection = match kept.take().filter(|_| !options.connect) {
            Some(connection) => Ok(connection),
            None => SidecarConnection::open(address),
        };
        let answered = connection.and_then(|mut connection| {
            let (code, _) = connection.request("GET", &options.path)?;
            anyhow::ensure!(code == 200, "answered {code}");
            Ok(connection)
        });
        match answered {
            Ok(connection) => {
                latencies.due.push(due.elapsed());
                latencies.sent.push(sent.elapsed());
                kept = Some(connection);
            }
            Err(error) => latencies.errors.push(format!("{error:#}")),
        }
    }
}

/// The current and the peak resident memory of a process.
fn resident_memory(pid: u32) -> Result<String> {
    let status =
        std::fs::read_to_string(format!("/proc/{pid}/status")).context("read the process's status")?;
    let lines = status.lines().filter(|line| line.starts_with("VmRSS") || line.starts_with("VmHWM"));
    Ok(lines.collect::<Vec<_>>().join("; "))
}

/// User plus system time of a process, in ticks.
fn cpu_ticks(pid: u32) -> Result<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).context("read the process's times")?;
    let (_, fields) = stat.rsplit_once(") ").context("the process's times")?;
    let time = |index| fields.split(' ').nth(index).and_then(|field| field.parse::<u64>().ok());
    time(11).zip(time(12)).map(|(user, system)| user + system).context("the process's times")
}
