//! Runs a plan (a random sequence of operations) on the simulator's model of PostgreSQL and on real servers,
//! and compares them after each operation. Shrinks a plan that shows a difference.
//!
//! Each comparison polls the servers and passes as soon as they match the model. It fails if they still
//! differ at the timeout.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use postgres::Binaries;

use crate::observation::RealState;
use crate::operation::Model;
use crate::plan::OperationPlan;
use crate::real_servers::{self, RealServers};
use crate::server::STEP_TIMEOUT;

/// The timeout for shrinking a plan and for testing a deliberately wrong model. It is so short that a slow
/// server may be mistaken for a difference, but that does little harm in these two cases.
const SHORT_TIMEOUT: Duration = Duration::from_secs(7);

/// Runs plans on one major version of PostgreSQL. All servers start from a copy of `template`.
#[derive(Debug)]
pub struct Comparison {
    binaries: Binaries,
    template: PathBuf,
    // Dropping this removes the template.
    _root: tempfile::TempDir,
}

impl Comparison {
    pub async fn new(binaries: Binaries) -> Result<Self> {
        let root = tempfile::Builder::new().prefix("lab").tempdir().context("making a directory")?;
        let template = real_servers::template(&binaries, root.path()).await?;
        Ok(Self { binaries, template, _root: root })
    }

    pub fn major(&self) -> u16 {
        self.binaries.major().0
    }

    /// Runs a plan. Returns the first difference, if any, with the operations that led to it. Calls `report`
    /// before each operation.
    pub async fn run(&self, plan: &OperationPlan, report: &dyn Fn(&str)) -> Result<Option<String>> {
        self.run_within(plan, STEP_TIMEOUT, report).await
    }

    async fn run_within(
        &self,
        plan: &OperationPlan,
        timeout: Duration,
        report: &dyn Fn(&str),
    ) -> Result<Option<String>> {
        let root = tempfile::Builder::new().prefix("pg").tempdir().context("making a directory")?;
        let mut model = plan.model();
        let mut real = RealServers::new(&self.binaries, &self.template, root.path(), &model).await?;
        let mut steps =
            format!("PostgreSQL {}, seed {}, {} servers\n", self.major(), plan.seed, plan.servers);
        let mut difference = converge(&model, &mut real, timeout).await;
        for (number, operation) in plan.operations.iter().enumerate() {
            if difference.is_some() {
                break;
            }
            let line = format!("{:>3}  {operation}", number + 1);
            report(&line);
            writeln!(steps, "{line}")?;
            let done = real.apply(operation, &model).await;
            model.apply(operation);
            difference = match done {
                Ok(()) => converge(&model, &mut real, timeout).await,
                Err(error) => Some(format!("it could not be done: {error:#}\n")),
            };
        }
        if difference.is_none() {
            // A commit that seemed blocked may only have been slow, so compare once more.
            difference = converge(&model, &mut real, timeout).await;
        }
        // Put the difference first, because a summary shows only the first lines.
        Ok(difference.map(|difference| format!("{difference}after {steps}\n{}", real.logs())))
    }

    /// Whether a plan with a deliberately wrong model shows a difference.
    pub async fn finds_difference(&self, plan: &OperationPlan) -> Result<bool> {
        Ok(self.run_within(plan, SHORT_TIMEOUT, &|_| ()).await?.is_some())
    }

    /// Removes operations as long as the plan still shows a difference, and stops trying after five minutes.
    /// Returns the shortened plan and its difference.
    pub async fn shrink(&self, plan: &OperationPlan, found: String) -> Result<(OperationPlan, String)> {
        let (mut plan, mut found) = (plan.clone(), found);
        let until = Instant::now() + Duration::from_secs(300);
        let mut size = plan.operations.len() / 2;
        while size > 0 {
            let mut from = 0;
            while from < plan.operations.len() && Instant::now() < until {
                let mut fewer = plan.operations.clone();
                fewer.drain(from..(from + size).min(fewer.len()));
                let fewer = plan.with_operations(&fewer);
                match self.run_within(&fewer, SHORT_TIMEOUT, &|_| ()).await? {
                    Some(again) => (plan, found) = (fewer, again),
                    None => from += size,
                }
            }
            size /= 2;
        }
        Ok((plan, found))
    }
}

/// Waits until the model and the real servers agree. Returns the differences that remain after `timeout`.
async fn converge(model: &Model, real: &mut RealServers, timeout: Duration) -> Option<String> {
    let start = Instant::now();
    loop {
        let observed = real.observe().await;
        let differs = differences(model, &observed);
        if differs.is_empty() {
            return None;
        }
        if start.elapsed() > timeout {
            return Some(differs);
        }
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
}

/// Describes each difference. Returns an empty string if the model matches the observation.
pub(crate) fn differences(model: &Model, observed: &RealState) -> String {
    let mut text = String::new();
    let mut differs = |what: String, expected: &dyn std::fmt::Debug, seen: &dyn std::fmt::Debug| {
        let _ = writeln!(text, "{what}\n    model: {expected:?}\n    real:  {seen:?}");
    };
    let servers = &model.servers;
    for (m, seen) in observed.servers.iter().enumerate() {
        if servers.is_frozen(m) {
            continue;
        }
        let mut seen = seen.clone();
        let nothing = BTreeSet::new();
        let mut expected = model.expected_state(m, seen.as_ref().map_or(&nothing, |seen| &seen.rows));
        // Ignore frozen standbys, because the primary closes their connections at an unpredictable time.
        let frozen = |standby: &usize| servers.is_frozen(*standby);
        expected.flushed.retain(|standby, _| !frozen(standby));
        if let Some(seen) = &mut seen {
            seen.flushed.retain(|standby, _| !frozen(standby));
            // A standby that has diverged from its upstream cannot stream. Ignore its stream, because it may
            // still report `streaming` for an unpredictable time (P12).
            if expected.streams_from.is_none() && model.follows_other_branch(m) {
                seen.streams_from = None;
            }
            let follows = expected.flushed.clone();
            seen.flushed
                .retain(|standby, _| follows.contains_key(standby) || !model.follows_other_branch(*standby));
        }
        if seen.as_ref() != Some(&expected) {
            match seen {
                Some(seen) => differs(format!("server {m}"), &expected, &seen),
                None => differs(format!("server {m}"), &expected, &"cannot be seen"),
            }
        }
    }
    for standby in &observed.in_flight {
        if !servers.is_frozen(*standby) && !model.follows_other_branch(*standby) {
            differs(format!("what {standby} is sent"), &"has arrived", &"is on its way");
        }
    }
    for (row, outcome) in servers.outcomes() {
        let seen = observed.outcomes.get(&row).copied().flatten();
        if seen != Some(outcome) {
            differs(format!("row {row}"), &outcome, &seen);
        }
    }
    text
}
