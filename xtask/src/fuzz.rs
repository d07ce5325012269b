//! Builds the targets of `tests/fuzz` with coverage instrumentation, and runs each with libFuzzer.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};

use crate::cache::Cache;
use crate::{checkout, command, packages};

const TARGETS: [&str; 4] = ["sql", "startup", "scram", "session"];

/// What `cargo fuzz` passes, without the sanitizers that need a nightly compiler. The code has no `unsafe`.
const INSTRUMENTATION: [&str; 5] = [
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
];

/// With a named target, cargo does not instrument build scripts.
const PLATFORM: &str = "x86_64-unknown-linux-gnu";

/// Fuzzes the proxy's parsers and its session. Each run goes on from the inputs that earlier ones kept.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Only these targets.
    #[arg(value_parser = TARGETS)]
    targets: Vec<String>,
    /// How long each target runs.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..100_000))]
    minutes: u32,
}

pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let (source, home) = (checkout::root().join("tests/fuzz"), Cache::open()?.path("fuzz"));
    let programs = build(&source, &home.join("target"))?;
    let mut has_passed = true;
    for target in TARGETS {
        if !arguments.targets.is_empty() && !arguments.targets.iter().any(|chosen| chosen == target) {
            continue;
        }
        let corpus = home.join(target);
        fs_err::create_dir_all(&corpus)?;
        let mut fuzzer = Command::new(programs.join(target));
        fuzzer.arg(&corpus).args(["-verbosity=0", "-print_final_stats=1", "-print_funcs=0", "-timeout=20"]);
        // A session needs a long script to reach its second primary, so do not begin with short inputs.
        fuzzer.args((target == "session").then_some("-len_control=0"));
        fuzzer.arg(format!("-max_total_time={}", arguments.minutes * 60));
        fuzzer.arg(format!("-dict={}", source.join("dictionary.txt").display()));
        fuzzer.arg(format!("-artifact_prefix={}-", corpus.display()));
        println!("== {target}");
        if !fuzzer.status().context("starting the fuzzer")?.success() {
            println!("To repeat the failure, pass the file above to {}", programs.join(target).display());
            has_passed = false;
        }
    }
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the directory of the programs.
fn build(source: &Path, target: &Path) -> Result<PathBuf> {
    packages::provide("c++", "g++")?;
    // Not `--locked`: the lock file follows the dependencies of `crates/session`.
    let mut cargo = checkout::cargo(["build", "--release", "--target", PLATFORM, "--target-dir"]);
    cargo.arg(target).current_dir(source).env("RUSTFLAGS", INSTRUMENTATION.join(" "));
    command::run("build the fuzzers", cargo)?;
    Ok(target.join(PLATFORM).join("release"))
}
