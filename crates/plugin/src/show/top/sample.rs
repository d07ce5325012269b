//! Reads the activity on the leader, with psql in its pod.

use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::access::exec::query;
use crate::access::target;
use crate::connection::Cluster;

const QUERY: &str = include_str!("activity.sql");
const TIMEOUT: Duration = Duration::from_secs(6);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Sample {
    #[serde(default)]
    pub(super) leader: String,
    /// The leader's clock.
    #[serde(skip_serializing)]
    seconds: f64,
    #[serde(skip_serializing)]
    commits: f64,
    /// Unknown in the first sample of a leader, and after its statistics were reset.
    pub(super) commits_per_second: Option<f64>,
    pub(super) connections: u64,
    pub(super) max_connections: u64,
    pub(super) active: u64,
    pub(super) waiting_for_locks: u64,
    /// Of the connected standby that lags most.
    pub(super) lag_bytes: Option<u64>,
    /// The oldest open transactions.
    pub(super) transactions: Vec<Transaction>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Transaction {
    pub(super) pid: i32,
    pub(super) role: Option<String>,
    pub(super) database: Option<String>,
    pub(super) state: Option<String>,
    pub(super) seconds: i64,
    pub(super) blocked_by: Vec<i32>,
    pub(super) query: Option<String>,
}

impl Sample {
    pub(super) async fn take(cluster: &Cluster, before: Option<&Self>) -> Result<Self> {
        let leader = target::find(cluster, &target::Destination::Leader, None).await?.pod;
        let output = tokio::time::timeout(TIMEOUT, query(cluster, &leader, QUERY)).await;
        let output =
            output.ok().with_context(|| format!("{leader} has not answered within {TIMEOUT:?}"))??;
        let sample =
            Self { leader, ..serde_json::from_str(&output).context("cannot read what psql has printed")? };
        Ok(Self { commits_per_second: before.and_then(|before| sample.rate_since(before)), ..sample })
    }

    fn rate_since(&self, before: &Self) -> Option<f64> {
        let is_comparable =
            self.leader == before.leader && self.commits >= before.commits && self.seconds > before.seconds;
        is_comparable.then(|| ((self.commits - before.commits) / (self.seconds - before.seconds)).round())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_of_another_leader_give_no_rate() {
        let sample = |leader: &str, seconds, commits| Sample {
            leader: leader.into(),
            seconds,
            commits,
            ..Sample::default()
        };
        let before = sample("pg-0", 1.0, 100.0);
        assert_eq!(sample("pg-0", 3.0, 300.0).rate_since(&before), Some(100.0));
        assert_eq!(sample("pg-1", 3.0, 300.0).rate_since(&before), None);
        assert_eq!(sample("pg-0", 3.0, 5.0).rate_since(&before), None);
    }
}
