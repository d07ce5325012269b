//! `bench proxy`: runs the product's proxy beside Debian's PgBouncer, in the root file system of a PostgreSQL image.

use std::process::ExitCode;

use anyhow::Result;

use crate::cache::{Cache, Key};
use crate::images::{self, Architecture, DEFAULT_MAJOR};
use crate::servers::{self, ServerRoot};
use crate::{packages, workspace};

pub(super) fn run(arguments: &[String]) -> Result<ExitCode> {
    workspace::forward_help("matriarch-agent-tests", "proxy-bench", arguments)?;
    packages::ensure_installed()?;
    let cache = Cache::open()?;
    let archive = images::debian::of_major(DEFAULT_MAJOR)?.ensure(&cache)?;
    let key = Key::new("pgbouncer trixie 1").with(archive.as_os_str().as_encoded_bytes());
    let root = cache.ensure("servers", "pgbouncer", &key, "", |root| {
        servers::unpack(DEFAULT_MAJOR, &archive, root)?;
        packages::extract(
            &cache,
            "trixie",
            Architecture::HOST.name(),
            &["pgbouncer"],
            &root.join("opt/pgbouncer"),
        )
    })?;
    fs_err::copy(images::released_proxy()?, root.join("opt/proxy"))?;
    let mut runner = ServerRoot { major: DEFAULT_MAJOR, root }.runner()?;
    // Only root can delay packets, and the benchmark's program runs as `postgres`.
    runner.envs(super::values_of(arguments, "--delay").pop().map(|delay| (servers::DELAY, delay)));
    // The agents take no part in a transaction, so they need no optimisation.
    runner.arg(workspace::program("matriarch-agent-tests", "dev")?.get_program());
    super::run_program(
        runner.args(["proxy-bench", "--proxy=/opt/proxy", "--pgbouncer=/opt/pgbouncer"]).args(arguments),
    )
}
