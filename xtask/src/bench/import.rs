//! `bench import`: runs a source, a local member and plain servers on the disk of the cache.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::ExitCode;

use anyhow::{Context, Result};

use crate::cache::Cache;
use crate::images::DEFAULT_MAJOR;
use crate::{servers, workspace};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The sizes of the eight tables together, without their indexes. The disk needs five times as much.
    #[arg(long, default_value = "1024,2048", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    megabytes: Vec<u32>,
    /// How often each method copies each size.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    reps: u32,
    /// Major version of PostgreSQL.
    #[arg(long, default_value_t = DEFAULT_MAJOR)]
    major: u8,
}

pub(super) fn run(wanted: &Arguments) -> Result<ExitCode> {
    // No row passes through the agent, so it needs no optimisation.
    let program = workspace::program("matriarch-agent-tests", "dev")?;
    let mut runner = servers::of_major(wanted.major)?.runner()?;
    let disk = tempfile::tempdir_in(Cache::open()?.root()).context("making a directory for the servers")?;
    fs::set_permissions(&disk, Permissions::from_mode(0o1777)).context("opening it to the servers' user")?;
    runner.env(servers::DISK, disk.path());
    runner.arg(program.get_program()).args(["import-bench", &format!("--reps={}", wanted.reps)]);
    super::run_program(runner.args(wanted.megabytes.iter().map(|size| format!("--megabytes={size}"))))
}
