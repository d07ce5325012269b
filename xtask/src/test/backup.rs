//! Runs the tests of `crates/backup` with real PostgreSQL servers, an S3 server, and the pgBackRest that the
//! agent's image contains.

use std::process::Command;

use anyhow::Result;

use crate::cache::Cache;
use crate::servers::{PGBACKREST, S3_SERVER, ServerRoot};
use crate::workspace::TestProgram;
use crate::{golang, images};

/// Builds a command that runs the tests whose names contain one of `names`, or all tests if `names` is empty.
pub(super) fn command(program: &TestProgram, servers: &ServerRoot, names: &[&str]) -> Result<Command> {
    let mut tests = program.command_inside(servers)?;
    tests.args(names);
    with_tools(tests)
}

/// Gives a command that runs in a [`ServerRoot`] pgBackRest and the S3 server.
pub(super) fn with_tools(mut tests: Command) -> Result<Command> {
    let cache = Cache::open()?;
    tests.env(PGBACKREST, images::pgbackrest::ensure(&cache, images::Architecture::HOST)?.program());
    tests.env(S3_SERVER, golang::s3_server(&cache)?);
    Ok(tests)
}
