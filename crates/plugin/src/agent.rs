//! Asks the members' agents for their state, through a forwarded port.
//!
//! The role `edit` may forward ports, and no NetworkPolicy applies to that. The API server's proxy to pods
//! would need a route from the control plane to the members. Lag in the status would cost a write for each
//! change.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::agent_status::AgentStatus;
use api::names::ports;
use ha::{Postgres, Reason, View};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kubernetes::CheckedApi;
use serde::Deserialize as _;
use serde_json::Value;
use tokio::io::DuplexStream;
use tokio::time::timeout;

use crate::rights::{CallError, Right};

/// A member on a lost node never answers, and must not hold up what is known about the others.
/// Each step has this long, because a slow link delays every one of them.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// An agent with an older view hangs, and does not know what its PostgreSQL does.
const MAX_VIEW_AGE_MILLIS: u64 = 10_000;
const MAX_PAGE_BYTES: usize = 4 << 20;

/// What one agent says.
#[derive(Debug, Default)]
pub(crate) struct AgentReport {
    /// The page `/status`, with the fields that only a newer agent knows.
    pub(crate) document: Value,
    pub(crate) status: AgentStatus,
    /// `None` while the agent starts or hangs, or if a newer agent writes what this plugin cannot read.
    pub(crate) view: Option<View>,
    /// The reasons of the last decision.
    pub(crate) reasons: Vec<Reason>,
    /// The page `/metrics`.
    pub(crate) metrics: String,
}

impl AgentReport {
    fn new(document: Value, metrics: String) -> Self {
        let status = AgentStatus::deserialize(&document).unwrap_or_default();
        if status.view_age_millis > Some(MAX_VIEW_AGE_MILLIS) {
            return Self { document, status, metrics, ..Self::default() };
        }
        let last = status.decisions.last().map(|it| &it.because);
        let reasons = last.into_iter().flatten().filter_map(|it| Reason::deserialize(it).ok()).collect();
        Self { view: View::deserialize(&status.view).ok(), reasons, status, document, metrics }
    }

    /// The used and the total bytes of the volume.
    pub(crate) fn volume(&self) -> Option<(u64, u64)> {
        let gauge = |name: &str| {
            self.metrics.lines().find_map(|it| it.strip_prefix(name)?.trim().parse::<u64>().ok())
        };
        let size = gauge("matriarch_agent_volume_size_bytes").filter(|size| *size > 0)?;
        Some((size.saturating_sub(gauge("matriarch_agent_volume_free_bytes")?), size))
    }
}

/// The answers of a cluster's agents, by member.
#[derive(Debug, Default)]
pub(crate) struct Agents {
    pub(crate) reports: BTreeMap<String, AgentReport>,
    /// Set if the user may not ask them. Then a missing report says nothing about its member.
    pub(crate) forbidden: Option<CallError>,
}

impl Agents {
    pub(crate) async fn ask(api: &CheckedApi<Pod>, pods: &[Pod]) -> Self {
        let asked = pods.iter().map(async |pod| {
            let name = pod.name_any();
            let answer = ask(api, &name).await;
            (name, answer)
        });
        let mut agents = Self::default();
        for (name, answer) in futures::future::join_all(asked).await {
            match answer.map_err(anyhow::Error::downcast::<CallError>) {
                Ok(report) => drop(agents.reports.insert(name, report)),
                Err(Ok(error @ CallError::Forbidden(..))) => agents.forbidden = Some(error),
                Err(_) => {}
            }
        }
        agents
    }

    pub(crate) fn view(&self, member: &str) -> Option<&View> {
        self.reports.get(member)?.view.as_ref()
    }

    pub(crate) fn reports_waiting_commits(&self, leader: &str) -> bool {
        self.reports
            .get(leader)
            .is_some_and(|it| it.status.problem_code == Some(api::ProblemCode::CommitsWait))
    }

    /// The member's own words about its faulty volume.
    pub(crate) fn volume_problem(&self, member: &str) -> Option<&str> {
        let status = &self.reports.get(member)?.status;
        status.problem.as_deref().filter(|_| status.problem_code == Some(api::ProblemCode::VolumeFaulty))
    }

    /// What the leader holds against a standby's claim to stream, which a stuck WAL receiver keeps up.
    pub(crate) fn stream_fault(&self, leader: &str, member: &str) -> Option<&'static str> {
        let view = self.view(member).filter(|it| !it.role.is_passive())?;
        let Postgres::Primary(primary) = &self.view(leader)?.postgres else { return None };
        match primary.walsenders.get(&view.member.incarnation) {
            None => Some("disconnected"),
            Some(sender) if !sender.streaming => Some("catching up"),
            Some(sender) => (self.reports_waiting_commits(leader) && sender.flushed < Some(primary.flushed))
                .then_some("stalled"),
        }
    }

    /// The bytes of the leader's WAL that `member` has not replayed.
    pub(crate) fn lag(&self, leader: &str, member: &str) -> Option<u64> {
        let view = self.view(member)?;
        let (Postgres::Primary(primary), Postgres::Standby(standby)) =
            (&self.view(leader)?.postgres, &view.postgres)
        else {
            return None;
        };
        // The leader has read both positions at the same moment. It may not list a passive member.
        let as_leader_sees = primary.walsenders.get(&view.member.incarnation).and_then(|it| it.replayed);
        let replayed = as_leader_sees.or(standby.replayed)?;
        // A standby that is ahead on another timeline has diverged, which is no lag of zero.
        let ahead = (standby.timeline == primary.timeline).then_some(0);
        primary.flushed.0.checked_sub(replayed.0).or(ahead)
    }
}

/// Opens a connection to a port of the pod.
pub(crate) async fn connect(api: &CheckedApi<Pod>, pod: &str, port: u16) -> Result<DuplexStream> {
    let mut forwarder = Right("get and create pods/portforward").call(api.portforward(pod, &[port])).await?;
    forwarder.take_stream(port).context("Kubernetes has not forwarded the port")
}

async fn ask(api: &CheckedApi<Pod>, pod: &str) -> Result<AgentReport> {
    let stream = timeout(STEP_TIMEOUT, connect(api, pod, ports::HTTP)).await??;
    let (mut sender, connection) = http1::handshake(hyper_util::rt::TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let document = serde_json::from_slice(&timeout(STEP_TIMEOUT, get(&mut sender, "/status")).await??)?;
    let page = format!("/metrics?{}", ports::ONLY_AGENT_METRICS);
    // Without the metrics, only the use of the volume is unknown.
    let metrics =
        timeout(STEP_TIMEOUT, get(&mut sender, &page)).await.ok().and_then(Result::ok).unwrap_or_default();
    Ok(AgentReport::new(document, String::from_utf8_lossy(&metrics).into_owned()))
}

async fn get(sender: &mut SendRequest<Empty<Bytes>>, page: &str) -> Result<Bytes> {
    sender.ready().await?;
    let answer = sender
        .send_request(hyper::Request::get(page).header("host", "localhost").body(Empty::new())?)
        .await?;
    ensure!(answer.status().is_success(), "{page}: {}", answer.status());
    let body = Limited::new(answer.into_body(), MAX_PAGE_BYTES).collect().await;
    Ok(body.map_err(anyhow::Error::from_boxed)?.to_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_unknown_parts_of_a_page_do_not_hide_the_rest() {
        let page = serde_json::json!({
            "ready": false, "notReadyBecause": "why", "problemCode": "New", "new": 1, "view": {"new": 1},
            "decisions": [{"because": [{"reason": "new"}, {"reason": "leaderReleased"}]}],
        });
        let report = AgentReport::new(page, String::new());
        assert_eq!(report.status.not_ready_because.as_deref(), Some("why"));
        assert_eq!(report.reasons, [Reason::LeaderReleased]);
        assert!(report.view.is_none() && report.status.peer_silence_millis.is_none());
    }
}
