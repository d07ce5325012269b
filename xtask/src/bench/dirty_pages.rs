//! `bench dirty-pages`: measures a switchover of two local members that share a disk of limited speed.

use std::process::ExitCode;

use anyhow::Result;

use crate::servers::{self, slow_disk};
use crate::workspace;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The size of the dirty pages. The two members and their disk need five times as much memory.
    #[arg(long, default_value_t = 2048)]
    megabytes: u32,
    /// How many megabytes the disk writes in a second.
    #[arg(long, default_value_t = 125, value_parser = clap::value_parser!(u32).range(1..))]
    disk_rate: u32,
    /// Repetitions with paced checkpoints, and as many with immediate ones.
    #[arg(long, default_value_t = 3)]
    reps: u32,
    /// Major version of PostgreSQL.
    #[arg(long, default_value_t = 17)]
    major: u8,
}

pub(super) fn run(wanted: &Arguments) -> Result<ExitCode> {
    let program = workspace::program("matriarch-agent-tests", "dev")?;
    let mut runner = servers::of_major(wanted.major)?.runner()?;
    // Room for the pages and the WAL of two members.
    let size = u64::from(wanted.megabytes) * 5 / 2 + 1024;
    runner.env(slow_disk::VARIABLE, format!("{size} {}", wanted.disk_rate));
    runner.arg(program.get_program()).arg("dirty-pages-bench");
    runner.args([format!("--megabytes={}", wanted.megabytes), format!("--reps={}", wanted.reps)]);
    let ended = super::run_program(&mut runner);
    slow_disk::remove_group();
    ended
}
