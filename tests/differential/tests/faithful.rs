//! Runs fixed and random sequences of operations on the simulator's model of PostgreSQL and on real servers
//! of each major version, and compares the results.
//!
//! `cargo xtask test postgres` provides the servers. Without servers, the test reports that it was skipped.

use std::fmt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use anyhow::{Context, Result};
use clap::Parser;
use differential::compare::Comparison;
use differential::directed;
use differential::plan::OperationPlan;
use postgres::Binaries;
use sim::misreading::Misreading;

/// Compares the model of PostgreSQL with real servers.
#[derive(Parser)]
struct Arguments {
    /// Run only the sequence of this seed, and print each operation.
    #[arg(long)]
    seed: Option<u64>,
    /// The seed of the first sequence.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// The number of sequences.
    #[arg(long, default_value_t = 10)]
    sequences: u64,
    /// The number of operations in each sequence.
    #[arg(long, default_value_t = 20)]
    length: usize,
    /// How many sequences run concurrently.
    #[arg(long, default_value_t = 4)]
    at_once: usize,
    /// Instead of the normal comparison, put deliberate errors into the model, one at a time. Check that some
    /// fixed sequence detects each error.
    #[arg(long)]
    misreadings: bool,
    /// Show a difference as it was found, without shrinking the sequence.
    #[arg(long)]
    whole: bool,
}

fn servers() -> Result<Vec<Binaries>> {
    if let Some(directories) = std::env::var_os("MATRIARCH_POSTGRES") {
        let at = |directory: PathBuf| {
            Binaries::at(&directory).with_context(|| format!("no servers in {}", directory.display()))
        };
        return std::env::split_paths(&directories).map(at).collect();
    }
    // PostgreSQL refuses to run as root.
    Ok(if rustix::process::getuid().is_root() { Vec::new() } else { Binaries::installed() })
}

fn runtime() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().context("making a runtime")
}

/// Returns the difference between the model and the servers, if there is one.
fn sequence(lab: &Comparison, arguments: &Arguments, seed: u64) -> Result<Option<String>> {
    let plan = OperationPlan::new(seed, arguments.length);
    let shown = arguments.seed.is_some();
    let report = |line: &str| {
        if shown {
            println!("{line}");
        }
    };
    runtime()?.block_on(async {
        match lab.run(&plan, &report).await? {
            Some(found) if !arguments.whole => {
                println!("seed {seed} on PostgreSQL {} differs; operations are left out", lab.major());
                Ok(Some(lab.shrink(&plan, found).await?.1))
            }
            other => Ok(other),
        }
    })
}

enum Job {
    Directed(&'static str, OperationPlan),
    Seed(u64),
}

impl Job {
    fn run(&self, lab: &Comparison, arguments: &Arguments) -> Result<Option<String>> {
        match self {
            Self::Directed(_, plan) => runtime()?.block_on(lab.run(plan, &|_| ())),
            Self::Seed(seed) => sequence(lab, arguments, *seed),
        }
    }
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directed(name, _) => f.write_str(name),
            Self::Seed(seed) => write!(f, "seed {seed}"),
        }
    }
}

/// Puts deliberate errors into the model, one at a time, and checks that real servers expose each error.
fn misreadings(lab: &Comparison, passed: &AtomicU64, failed: &AtomicU64) -> Result<()> {
    for misreading in Misreading::ALL {
        let mut by = None;
        for (name, plan) in directed::sequences() {
            let plan = OperationPlan { misreading: Some(misreading), ..plan };
            // Run only the sequences in which the wrong model differs from the correct one.
            if directed::first_difference(&plan).is_some()
                && runtime()?.block_on(lab.finds_difference(&plan))?
            {
                by = Some(name);
                break;
            }
        }
        match by {
            Some(name) => println!("{misreading:?}: found by \"{name}\" on PostgreSQL {}", lab.major()),
            None => println!("FAIL {misreading:?}: not found on PostgreSQL {}", lab.major()),
        }
        let counter = if by.is_some() { passed } else { failed };
        counter.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

fn run(arguments: &Arguments) -> Result<(u64, u64)> {
    let (passed, failed) = (AtomicU64::new(0), AtomicU64::new(0));
    for binaries in servers()? {
        let lab = runtime()?.block_on(Comparison::new(binaries))?;
        if arguments.misreadings {
            misreadings(&lab, &passed, &failed)?;
            continue;
        }
        let (first, count) = match arguments.seed {
            Some(seed) => (seed, 1),
            None => (arguments.from, arguments.sequences),
        };
        let directed = if first == 1 && count > 1 { directed::sequences() } else { Vec::new() };
        let seeds = (first..first + count).map(Job::Seed);
        let jobs: Vec<Job> =
            directed.into_iter().map(|(name, plan)| Job::Directed(name, plan)).chain(seeds).collect();
        let next = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            for _ in 0..arguments.at_once {
                scope.spawn(|| {
                    while let Some(job) = jobs.get(next.fetch_add(1, Ordering::Relaxed)) {
                        let result = job.run(&lab, arguments);
                        match &result {
                            Ok(None) => {}
                            Ok(Some(difference)) => println!("FAIL {job} differs\n{difference}===="),
                            Err(error) => println!("FAIL {job}: {error:#}"),
                        }
                        let counter = if matches!(result, Ok(None)) { &passed } else { &failed };
                        counter.fetch_add(1, Ordering::Relaxed);
                    }
                });
            }
        });
    }
    Ok((passed.into_inner(), failed.into_inner()))
}

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok((0, 0)) => {
            println!("SKIPPED: no PostgreSQL server programs of a supported major");
            ExitCode::SUCCESS
        }
        Ok((passed, failed)) => {
            println!("{passed} passed, {failed} failed");
            if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            println!("{error:#}");
            ExitCode::FAILURE
        }
    }
}
