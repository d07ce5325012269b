//! One test, as the runner sees it.

use std::process::Command;
use std::sync::Arc;

use anyhow::{Result, bail};

use super::fixtures::{Fixtures, Need};

/// The smallest run that includes a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tier {
    /// `cargo xtask check`.
    Check,
    /// `cargo xtask test` or `cargo xtask ci`, depending on the layer.
    Ci,
    /// `cargo xtask test --all`.
    Long,
}

/// Where the ledger keeps a test's result.
#[derive(Clone)]
pub(super) enum LedgerRow {
    OwnIfLong,
    /// The row passes when all tests that name it pass in one run.
    Named(String),
    Nowhere,
}

type MakeCommand = dyn Fn(&Fixtures) -> Result<Command> + Send + Sync;

#[derive(Clone)]
pub(super) enum Work {
    /// The test passes if the process exits with 0.
    Process(Arc<MakeCommand>),
    Function(Arc<dyn Fn() -> Result<()> + Send + Sync>),
}

#[derive(Clone)]
pub(super) struct TestCase {
    /// Unique in its layer. The name of a variant ends with `@` and what varies.
    pub(super) name: String,
    /// The tier of its layer applies too.
    pub(super) tier: Tier,
    /// Whether it would disturb other tests, or they would disturb it.
    pub(super) is_alone: bool,
    /// Whether it repeats a test on a major version that only `--all` and `--major` choose.
    pub(super) is_on_other_major: bool,
    /// Whether it is a variant that only `--all` and its own `@` choose.
    pub(super) is_other_variant: bool,
    pub(super) row: LedgerRow,
    pub(super) needs: Vec<Need>,
    pub(super) work: Work,
}

impl TestCase {
    pub(super) fn process(
        name: &str,
        make: impl Fn(&Fixtures) -> Result<Command> + Send + Sync + 'static,
    ) -> Self {
        Self::new(name, Work::Process(Arc::new(make)))
    }

    pub(super) fn function(name: &str, test: impl Fn() -> Result<()> + Send + Sync + 'static) -> Self {
        Self::new(name, Work::Function(Arc::new(test)))
    }

    fn new(name: &str, work: Work) -> Self {
        // A shell takes the name as one word.
        let name = name.replace([',', '\''], "").replace(' ', "-");
        Self {
            name,
            tier: Tier::Check,
            is_alone: false,
            is_on_other_major: false,
            is_other_variant: false,
            row: LedgerRow::OwnIfLong,
            needs: Vec::new(),
            work,
        }
    }

    pub(super) fn in_tier(self, tier: Tier) -> Self {
        Self { tier, ..self }
    }

    pub(super) fn alone(self) -> Self {
        Self { is_alone: true, ..self }
    }

    pub(super) fn needing(mut self, need: Need) -> Self {
        self.needs.push(need);
        self
    }

    /// A long test that runs the same process, after `change` has adjusted it.
    pub(super) fn variant(
        &self,
        suffix: &str,
        change: impl Fn(&mut Command) -> Result<()> + Send + Sync + 'static,
    ) -> Result<Self> {
        let Work::Process(make) = self.work.clone() else { bail!("{} starts no process", self.name) };
        let work = Work::Process(Arc::new(move |fixtures| {
            let mut command = make(fixtures)?;
            change(&mut command).map(|()| command)
        }));
        let name = format!("{}@{suffix}", self.name);
        Ok(Self { name, tier: Tier::Long, is_other_variant: true, work, ..self.clone() })
    }

    pub(super) fn ledger_row(&self) -> Option<&str> {
        match &self.row {
            LedgerRow::OwnIfLong => (self.tier == Tier::Long).then_some(&self.name),
            LedgerRow::Named(row) => Some(row),
            LedgerRow::Nowhere => None,
        }
    }

    pub(super) fn with_own_row(self) -> Self {
        Self { row: LedgerRow::Named(self.name.clone()), ..self }
    }

    pub(super) fn major(&self) -> Option<u8> {
        self.needs.iter().find_map(|need| if let Need::Servers(major) = need { Some(*major) } else { None })
    }
}
