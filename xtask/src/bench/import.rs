//! `bench import`: runs a source, a local member and plain servers on the disk of the cache.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::ExitCode;

use anyhow::{Context, Result};

use crate::cache::Cache;
use crate::images::debian;
use crate::servers::{self, ServerRoot};
use crate::{packages, workspace};

/// The version of Debian 13, whose pgcopydb is the peer.
const MAJOR: u8 = 17;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Eight equal tables; eight with 90 % of the rows in one; or small ones, 5000 in 1500 MB.
    #[arg(long, default_value = "equal,dominant,many", value_delimiter = ',', value_parser = ["equal", "dominant", "many"])]
    inputs: Vec<String>,
    /// The sizes of the tables together, without their indexes. The disk needs four times as much.
    #[arg(long, default_value = "150,1500", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=100_000))]
    megabytes: Vec<u32>,
    /// Draws the rows, and the sizes of the small tables.
    #[arg(long, default_value_t = 1)]
    seed: u16,
    /// How often each method copies each input.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    reps: u32,
    /// Lets pgcopydb load a server without durability, as the import does.
    #[arg(long)]
    tuned: bool,
    /// Prints the agent's log after each import, with the seconds since the member's start.
    #[arg(long)]
    timeline: bool,
    /// The cargo profile of the agent. No row passes through it, but it parses the source's catalog.
    #[arg(long, default_value = "release")]
    profile: String,
}

pub(super) fn run(wanted: &Arguments) -> Result<ExitCode> {
    let program = workspace::program("matriarch-agent-tests", &wanted.profile)?;
    packages::ensure_installed()?;
    let cache = Cache::open()?;
    let image = debian::of_major(MAJOR)?.ensure_with_pgcopydb(&cache)?;
    let mut runner = ServerRoot::of_image(&cache, "pgcopydb", MAJOR, &image)?.runner()?;
    let disk = tempfile::tempdir_in(cache.root()).context("making a directory for the servers")?;
    fs::set_permissions(&disk, Permissions::from_mode(0o1777)).context("opening it to the servers' user")?;
    runner.env(servers::DISK, disk.path());
    runner.arg(program.get_program()).arg("import-bench").args(wanted.tuned.then_some("--tuned"));
    runner.args(wanted.timeline.then_some("--timeline"));
    runner.args([format!("--reps={}", wanted.reps), format!("--seed={}", wanted.seed)]);
    runner.args(wanted.inputs.iter().map(|input| format!("--inputs={input}")));
    super::run_program(runner.args(wanted.megabytes.iter().map(|size| format!("--megabytes={size}"))))
}
