//! Finds the cause of each write whose outcome a client does not know, although it uses the session proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use api::PostgresCluster;
use api::names::labels;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use serde::{Deserialize, Serialize};

use crate::client::{Judgement, UnknownAttempt};
use crate::cluster::Cluster;
use crate::faults::{Fault, Victim};
use crate::snapshot::MemberPod;
use crate::world::E2eWorld;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Cause {
    /// The client beside an isolated primary connects directly.
    NoProxy,
    /// The fault has hit the node of the session's proxy, and no answer came.
    LostProxy,
    HoldTimeout,
    /// The proxy said 08007 sooner, because the leader could prove neither outcome.
    NoProof,
    /// The repetition fails.
    Unexplained,
}

/// What is known of the proxies before a fault.
#[derive(Debug)]
pub(super) struct Proxies {
    hold_timeout: Duration,
    /// The addresses of those that the fault will stop or cut off.
    hit: BTreeSet<String>,
}

impl Proxies {
    /// `settings` is the merge patch of the cluster. Returns `None` unless it sends clients through the proxy.
    pub(super) async fn read(
        world: &E2eWorld,
        cluster: &Cluster,
        settings: &serde_json::Value,
        (fault, victim): (Fault, &Victim),
    ) -> Result<Option<Self>> {
        if settings.pointer("/spec/proxy/default").is_none_or(|it| it != true) {
            return Ok(None);
        }
        let spec = world.api::<PostgresCluster>(&cluster.namespace).get(&cluster.name).await?.spec;
        let hold_timeout = Duration::from_millis(spec.proxy.unwrap_or_default().hold_timeout.as_millis());
        let selector = ListParams::default().labels(&format!("{}={}", labels::PROXY, cluster.name));
        let pods = world.api::<Pod>(&cluster.namespace).list(&selector).await?;
        let is_hit = |pod: &MemberPod| fault.affects_whole_node() && pod.node.as_ref() == Some(&victim.node);
        let hit = pods.iter().map(MemberPod::from).filter(is_hit).filter_map(|pod| pod.ip).collect();
        Ok(Some(Self { hold_timeout, hit }))
    }

    /// Counts the unknown writes of `logs` by cause, and describes those without one.
    pub(super) fn explain(&self, logs: &[Judgement]) -> (BTreeMap<Cause, u64>, Vec<String>) {
        let (mut causes, mut unexplained) = (BTreeMap::new(), Vec::new());
        for log in logs {
            let direct = (log.unknown_through_proxy.len() as u64..log.unknown).map(|_| Cause::NoProxy);
            let proxied = log.unknown_through_proxy.iter().map(|attempt| self.cause(attempt));
            direct.chain(proxied).for_each(|cause| *causes.entry(cause).or_default() += 1);
            let open = log.unknown_through_proxy.iter().filter(|it| self.cause(it) == Cause::Unexplained);
            unexplained
                .extend(open.map(|it| format!("{}: unknown through {}: {}", log.writer, it.via, it.text)));
        }
        (causes, unexplained)
    }

    fn cause(&self, attempt: &UnknownAttempt) -> Cause {
        let waited = Duration::from_micros(attempt.ended.saturating_sub(attempt.began));
        match attempt.code.as_deref() {
            None if self.hit.contains(&attempt.via) => Cause::LostProxy,
            Some("08007" | "57P03") if waited >= self.hold_timeout => Cause::HoldTimeout,
            Some("08007") => Cause::NoProof,
            _ => Cause::Unexplained,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_is_explained_only_by_the_proxy_that_was_hit() {
        let proxies = Proxies { hold_timeout: Duration::from_secs(8), hit: ["hit".to_owned()].into() };
        for (via, code, seconds, expected) in [
            ("hit", None, 10, Cause::LostProxy),
            ("other", None, 10, Cause::Unexplained),
            ("hit", Some("57P01"), 1, Cause::Unexplained),
            ("other", Some("08007"), 8, Cause::HoldTimeout),
            ("other", Some("08007"), 7, Cause::NoProof),
        ] {
            let (via, code) = (via.to_owned(), code.map(str::to_owned));
            let attempt =
                UnknownAttempt { via, began: 0, ended: seconds * 1_000_000, code, text: String::new() };
            assert_eq!(proxies.cause(&attempt), expected, "{attempt:?}");
        }
    }
}
