//! What entries and judges get: the rig, the expected state, the clients, and a user's means to act.

use std::cell::RefCell;
use std::fmt::Display;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use api::names;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::clients::Clients;
use super::entry::{Allowance, Effect};
use super::expected::{CLUSTER, Expected};
use crate::cluster::Cluster;
use crate::snapshot::ClusterSnapshot;
use crate::wait;
use crate::world::E2eWorld;

/// A wait fails the run if what it sees has not changed for this long.
pub(crate) const PATIENCE: Duration = Duration::from_secs(300);
/// This limit ends a wait that sees changes without end, such as a member that keeps restarting.
const LONGEST_WAIT: Duration = Duration::from_mins(15);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Life<'a> {
    pub(crate) world: &'a E2eWorld,
    pub(crate) seed: u64,
    /// The namespace for what outlives the cluster: the clients and the subscriber.
    pub(crate) outside: String,
    /// Faults of whole nodes spare this one, because it runs the stores, the clients and the subscriber.
    pub(crate) spared_node: String,
    /// Where the run keeps its steps, counts and logs.
    pub(crate) directory: PathBuf,
    pub(crate) clients: Clients,
    /// Use [`Self::expected`] and [`Self::expect`], which hold no borrow while another entry runs.
    pub(super) state: RefCell<Expected>,
}

/// How a command of the plugin has ended.
#[derive(Debug)]
pub(crate) struct PluginAnswer {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Life<'_> {
    /// Prints a line with the time of day, by which a reader finds the moment in the members' logs.
    pub(crate) fn say(&self, text: impl Display) {
        let round = self.state.borrow().round.number;
        println!("{} {round:>3}  {text}", Timestamp::now().strftime("%H:%M:%S%.3f"));
    }

    /// Returns a copy of the expected state.
    pub(crate) fn expected(&self) -> Expected {
        self.state.borrow().clone()
    }

    /// Changes the expected state.
    pub(crate) fn expect<T>(&self, change: impl FnOnce(&mut Expected) -> T) -> T {
        change(&mut self.state.borrow_mut())
    }

    /// Allows something in this round that depends on the state, so that the table cannot list it.
    pub(crate) fn allow(&self, allowance: Allowance) {
        self.expect(|expected| expected.round.allowed.insert(allowance));
    }

    pub(crate) fn reach_milestone(&self) {
        self.expect(|expected| expected.round.has_reached_milestone = true);
    }

    /// The cluster of the active site.
    pub(crate) fn cluster(&self) -> Cluster {
        self.cluster_at(self.state.borrow().active)
    }

    pub(crate) fn cluster_at(&self, site: usize) -> Cluster {
        Cluster {
            namespace: self.state.borrow().sites[site].namespace.clone(),
            name: CLUSTER.to_owned(),
            applied: Instant::now(),
            write_service: names::write_service(CLUSTER),
            read_service: names::read_service(CLUSTER),
        }
    }

    /// Reads the active site. It waits for an API server that a fault has stopped.
    pub(crate) async fn snapshot(&self) -> Result<ClusterSnapshot> {
        self.until("the cluster is read", async || self.cluster().snapshot(self.world).await.map(Ok)).await
    }

    /// Repeats a check until it succeeds. Each description that is new counts as progress.
    pub(crate) async fn until<T>(
        &self,
        what: &str,
        mut check: impl AsyncFnMut() -> wait::Check<T>,
    ) -> Result<T> {
        let start = Instant::now();
        let mut progressed = start;
        let mut reported = start;
        let mut known = std::collections::BTreeSet::new();
        loop {
            let seen = match tokio::time::timeout(CHECK_TIMEOUT, Box::pin(check())).await {
                Ok(Ok(Ok(found))) => return Ok(found),
                Ok(Ok(Err(seen))) => seen,
                Ok(Err(error)) => format!("{error:#}"),
                Err(_) => format!("a check took longer than {CHECK_TIMEOUT:?}"),
            };
            if known.insert(seen.clone()) {
                progressed = Instant::now();
            }
            if progressed.elapsed() > PATIENCE || start.elapsed() > LONGEST_WAIT {
                bail!("{what}: not after {} s; last seen: {seen}", start.elapsed().as_secs());
            }
            if reported.elapsed() > CHECK_TIMEOUT {
                reported = Instant::now();
                self.say(format!("waiting until {what}: {seen}"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Repeats a step that the round's other entry can make fail for a while.
    pub(crate) async fn retry<T>(&self, what: &str, step: impl AsyncFn() -> Result<T>) -> Result<T> {
        self.until(what, async || step().await.map(Ok)).await
    }

    pub(crate) async fn object_at(&self, site: usize) -> Result<api::PostgresCluster> {
        Ok(self.world.api(&self.cluster_at(site).namespace).get(CLUSTER).await?)
    }

    /// Applies a merge patch to the spec of the active site, and notes how to take it back.
    pub(crate) async fn edit(&self, change: &Value) -> Result<()> {
        let site = self.expect(|expected| {
            expected.undo = Some(inverse(expected.spec(), change));
            expected.active
        });
        self.edit_at(site, change).await
    }

    /// Applies a merge patch to the spec of a site, and to its expected manifest.
    pub(crate) async fn edit_at(&self, site: usize, change: &Value) -> Result<()> {
        let change = self.expect(|expected| {
            let choice = if expected.round.number.is_multiple_of(2) { "block" } else { "continue" };
            expected.sites[site].edit(change, choice)
        });
        self.say(format!("edit {change}"));
        let patch = json!({"spec": change});
        let cluster = self.cluster_at(site);
        let attempt = async || match cluster.patch(self.world, &patch).await {
            Err(error) if !is_invalid(&error) => Err(error),
            answer => Ok(Ok(answer)),
        };
        self.until("the edit is stored", attempt).await?
    }

    /// Runs the plugin in the namespace of a site.
    pub(crate) async fn plugin_at(&self, site: usize, arguments: &[&str]) -> Result<PluginAnswer> {
        let program = std::env::var_os("MATRIARCH_PLUGIN").context("MATRIARCH_PLUGIN is not set")?;
        let mut command = tokio::process::Command::new(program);
        command.arg("-n").arg(self.cluster_at(site).namespace).args(arguments);
        command.env("KUBECONFIG", &self.world.kubeconfig).stdin(Stdio::null()).kill_on_drop(true);
        let output = tokio::time::timeout(LONGEST_WAIT, command.output()).await;
        let output = output.with_context(|| format!("the plugin's {arguments:?} does not end"))??;
        Ok(PluginAnswer {
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).trim().to_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        })
    }

    /// Follows an operation of the plugin at the active site, which must succeed or give a reason.
    pub(crate) async fn operate(&self, arguments: &[&str]) -> Result<Effect> {
        self.operate_at(self.expected().active, arguments).await
    }

    pub(crate) async fn operate_at(&self, site: usize, arguments: &[&str]) -> Result<Effect> {
        self.say(format!("kubectl matriarch {}", arguments.join(" ")));
        let bounded = [arguments, &["--timeout", "8m"]].concat();
        let answer = self.plugin_at(site, &bounded).await?;
        match (answer.code, answer.stderr.lines().last()) {
            (Some(0 | 3), _) => Ok(Effect::Taken),
            (Some(1), Some(reason)) => Ok(Effect::Refused(reason.to_owned())),
            _ => bail!(
                "{arguments:?} has neither succeeded nor given a reason:\n{}\n{}",
                answer.stdout,
                answer.stderr
            ),
        }
    }
}

/// Whether the API server has refused an object, so that another attempt is useless.
pub(super) fn is_invalid(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if [400, 422].contains(&status.code))
}

/// Returns the merge patch that restores `before` after `change`.
fn inverse(before: &Value, change: &Value) -> Value {
    match change.as_object().filter(|_| before.is_object()) {
        Some(fields) => {
            fields.iter().map(|(key, value)| (key.clone(), inverse(&before[key], value))).collect()
        }
        None => before.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::merge;

    #[test]
    fn an_edit_is_taken_back() {
        let before = json!({"a": 1, "b": {"c": [1], "d": 2}, "g": {"h": 1}});
        let change = json!({"a": 2, "b": {"c": [], "x": 1}, "e": {"f": 1}, "g": null});
        let mut edited = before.clone();
        merge(&mut edited, &change);
        merge(&mut edited, &inverse(&before, &change));
        assert_eq!(edited, before);
    }
}
