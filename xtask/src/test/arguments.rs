//! The command line of `cargo xtask test`.

use std::time::Duration;

use anyhow::{Context, Result};

use super::layers::Layer;
use super::selection::Scope;
use crate::images::earlier::RELEASES;

/// Runs tests.
#[derive(clap::Args, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
pub(crate) struct Arguments {
    /// Only this layer.
    #[arg(value_enum)]
    pub(super) layer: Option<Layer>,
    /// Only tests whose name contains one of these, also long ones. Their output is shown.
    pub(super) names: Vec<String>,
    /// The names are whole names.
    #[arg(long, requires = "names")]
    pub(super) exact: bool,
    /// Add the linters and the long tests: all scenarios and environments, every major version, a crash after every step, new seeds.
    #[arg(long)]
    all: bool,
    /// Run long tests for this time, such as 40m: those that never ran, then the oldest results of tests/ledger.tsv.
    /// Builds do not count, and running tests finish.
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with_all = ["all", "failed"])]
    stale: Option<Duration>,
    /// Run the long tests that the changes since this revision can affect, the most affected first: all of them, or
    /// for this time.
    #[arg(long, value_names = ["REV", "TIME"], num_args = 1..=2, action = clap::ArgAction::Set, conflicts_with_all = ["all", "failed"])]
    changed: Vec<String>,
    /// Do not write the results of long tests into tests/ledger.tsv.
    #[arg(long)]
    no_ledger: bool,
    /// Only tests that failed when they last ran.
    #[arg(long)]
    pub(super) failed: bool,
    /// Print the layer and name of each chosen test, and run none.
    #[arg(long)]
    pub(super) list: bool,
    /// Run each test this many times. It must pass every time.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(super) repeat: Option<u16>,
    /// For `postgres` and `agent`: only this major version of PostgreSQL.
    #[arg(long)]
    pub(super) major: Option<u8>,
    /// For the scenario `upgrade`: the revision to upgrade from [default: the first release].
    #[arg(long)]
    from: Option<String>,
    /// For `e2e`: enforce NetworkPolicies, and do this to the connections that they deny.
    #[arg(long, value_parser = ["drop", "reject"])]
    pub(super) network_policies: Option<String>,
    /// Stop at the first failure, and keep the rig and its clusters for inspection.
    #[arg(long)]
    pub(super) keep: bool,
}

impl Arguments {
    pub(super) fn scope(&self) -> Scope {
        if self.stale.is_some() || !self.changed.is_empty() {
            Scope::Ledger
        } else if self.all {
            Scope::All
        } else {
            Scope::Test
        }
    }

    pub(super) fn earlier_revision(&self) -> &str {
        self.from.as_deref().unwrap_or(RELEASES[0])
    }

    pub(super) fn changed_since(&self) -> Option<&str> {
        self.changed.first().map(String::as_str)
    }

    /// For how long tests may start.
    pub(super) fn time(&self) -> Result<Duration> {
        self.changed.get(1).map_or(Ok(self.stale.unwrap_or(Duration::MAX)), |time| parse_time(time))
    }

    pub(super) fn reason_not_to_record(&self) -> Option<&'static str> {
        if self.no_ledger {
            return Some("--no-ledger is given");
        }
        if std::env::var_os("MATRIARCH_STARVED_SECONDS").is_some() {
            return Some("MATRIARCH_STARVED_SECONDS changes a scenario");
        }
        self.network_policies.is_some().then_some("--network-policies changes the scenarios")
    }
}

fn parse_time(text: &str) -> Result<Duration> {
    // `40M` would be 40 months.
    humantime::parse_duration(&text.to_lowercase())
        .ok()
        .with_context(|| format!("{text:?} is not a time such as 40m or 1h30m"))
}
