//! `bench sites`: runs two sites of local members, with an S3 server on loopback.

use std::process::ExitCode;

use anyhow::Result;

use crate::cache::Cache;
use crate::images::{Architecture, DEFAULT_MAJOR, pgbackrest};
use crate::{golang, servers, workspace};

pub(super) fn run() -> Result<ExitCode> {
    // The time goes to pgBackRest and to polling, so the agent needs no optimisation.
    let (program, cache) = (workspace::program("matriarch-agent-tests", "dev")?, Cache::open()?);
    let mut runner = servers::of_major(DEFAULT_MAJOR)?.runner()?;
    runner.env(servers::PGBACKREST, pgbackrest::ensure(&cache, Architecture::HOST)?.program());
    runner.env(servers::S3_SERVER, golang::s3_server(&cache)?);
    super::run_program(runner.arg(program.get_program()).arg("sites-bench"))
}
