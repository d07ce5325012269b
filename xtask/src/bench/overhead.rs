//! `bench overhead`: compares members with plain PostgreSQL servers. The benchmark program runs in the root
//! file system of a PostgreSQL image.
//!
//! By default the program is statically linked and optimized like the product, so that its memory figures are realistic.

use std::fs::OpenOptions;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};

use crate::{checkout, images, servers, workspace};

/// Configures the overhead benchmark and names the file for its results.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The file to which the results are appended as JSON lines.
    #[arg(long, default_value = "target/bench/overhead.jsonl")]
    out: PathBuf,
    /// Major version of PostgreSQL.
    #[arg(long, default_value_t = 17)]
    major: u8,
    /// Passed on to the benchmark. `-- --help` lists them.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    options: Vec<String>,
}

/// Runs the benchmark. An interrupted run is resumed.
pub(super) fn run(wanted: &Arguments, profile: &str) -> Result<ExitCode> {
    workspace::forward_help("matriarch-bench", "overhead", &wanted.options)?;
    let program = images::programs(profile, &["matriarch-bench"])?.join("matriarch-bench");
    let servers = servers::of_major(wanted.major)?;
    let out = checkout::root().join(&wanted.out);
    out.parent().map_or(Ok(()), std::fs::create_dir_all).context("making a directory for the lines")?;
    let lines = OpenOptions::new().create(true).read(true).append(true).open(&out);
    let lines = lines.with_context(|| format!("opening {}", out.display()))?;
    // The program runs in the image's file system, so it cannot open the results file by path. Pass the open
    // file as standard input. The program both reads from that descriptor and appends to it.
    super::run_program(servers.runner()?.arg(program).arg("overhead").args(&wanted.options).stdin(lines))
}
