//! The last view and the last decisions, as the driver published them.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ha::{Decision, Instant, Reason, View};
use serde::Serialize;
use serde_json::{Value, json};

use super::findings::Findings;
use super::metrics::AgentMetrics;
use super::missing_stream::MissingStream;
use super::readiness::{Readiness, known_record, readiness};
use crate::clock;

/// Decisions that `/status` shows.
const KEPT: usize = 20;

/// If the last view is older than this, the driver hangs and the member is not ready.
const STALE: Duration = Duration::from_secs(10);

/// A decision in `/status`.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ShownDecision {
    /// When it was made first, wall clock, for people.
    pub first: jiff::Timestamp,
    /// When it was made last.
    pub last: jiff::Timestamp,
    /// How often it was made in a row.
    pub times: u64,
    pub actions: Value,
    /// Why, with the newest numbers.
    pub because: Vec<Reason>,
}

#[derive(Debug, Default)]
struct ShownState {
    view: Option<(Instant, Arc<View>)>,
    streaming: MissingStream,
    decisions: VecDeque<ShownDecision>,
    findings: Findings,
    progress: Option<String>,
    identity_refused: bool,
}

/// The state that the driver publishes for people. Cheap to clone.
#[derive(Debug, Clone)]
pub struct StatusHandle {
    shown: Arc<Mutex<ShownState>>,
    metrics: AgentMetrics,
}

impl Default for StatusHandle {
    fn default() -> Self {
        Self::new()
    }
}

impl StatusHandle {
    /// Starts as not ready.
    pub fn new() -> Self {
        Self { shown: Arc::default(), metrics: AgentMetrics::new() }
    }

    /// To be called at every turn of the driver's loop, with its view and its decision.
    pub fn publish(&self, view: &View, decision: &Decision) {
        self.metrics.observe(view);
        self.metrics.count_decision(!decision.actions.is_empty());
        let view = Arc::new(view.clone());
        let actions = serde_json::to_value(&decision.actions).unwrap_or_default();
        let because = decision.because.clone();
        let now = jiff::Timestamp::now();
        let mut shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        shown.streaming.observe(&view, known_record(&view), clock::now());
        shown.view = Some((clock::now(), view));
        match shown.decisions.back_mut() {
            Some(last) if last.actions == actions && Reason::are_alike(&last.because, &because) => {
                last.last = now;
                last.times += 1;
                last.because = because;
            }
            _ => {
                shown.decisions.push_back(ShownDecision {
                    first: now,
                    last: now,
                    times: 1,
                    actions,
                    because,
                });
                let surplus = shown.decisions.len().saturating_sub(KEPT);
                shown.decisions.drain(..surplus);
            }
        }
    }

    /// Stores what a user should know, as of the last inspection.
    pub fn set_findings(&self, findings: &Findings) {
        self.metrics.observe_findings(findings);
        let mut shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        shown.findings.clone_from(findings);
    }

    /// Sets the progress of an act that takes long, such as `cloning: 3.2 of 41 GiB`.
    pub fn set_progress(&self, progress: Option<String>) {
        self.shown.lock().unwrap_or_else(PoisonError::into_inner).progress = progress;
    }

    /// Notes whether the API server refuses this pod's identity (K11).
    pub fn identity_refused(&self, refused: bool) {
        self.metrics.identity_refused(refused);
        self.shown.lock().unwrap_or_else(PoisonError::into_inner).identity_refused = refused;
    }

    /// Counters that the driver and its adapters feed.
    pub fn metrics(&self) -> &AgentMetrics {
        &self.metrics
    }

    /// Whether the kubelet may send clients here (K7).
    pub fn readiness(&self) -> Readiness {
        let (view, stream_is_missing) = {
            let shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
            (shown.view.clone(), shown.streaming.is_missing(clock::now()))
        };
        match view {
            None => Readiness::NotReady { why: "the agent is starting".to_owned() },
            Some((at, _)) if clock::now().since(at) > STALE => {
                Readiness::NotReady { why: "the agent's driver stands still".to_owned() }
            }
            Some((_, view)) => readiness(&view, stream_is_missing),
        }
    }

    /// This pod's name, once the driver has published a view.
    pub fn pod(&self) -> Option<String> {
        let shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        shown.view.as_ref().map(|(_, view)| view.member.name.0.clone())
    }

    /// Everything, for `/status`.
    pub fn document(&self) -> Value {
        let readiness = self.readiness();
        let shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        let mut document = json!({
            "version": env!("CARGO_PKG_VERSION"),
            "ready": readiness.is_ready(),
            "decisions": shown.decisions,
            "findings": shown.findings,
            "podMayBeGone": shown.identity_refused,
        });
        if let Readiness::NotReady { why } = &readiness {
            document["notReadyBecause"] = json!(why);
        }
        if let Some(progress) = &shown.progress {
            document["progress"] = json!(progress);
        }
        if let Some((at, view)) = &shown.view {
            let now = clock::now();
            document["viewAgeMillis"] = json!(millis(now.since(*at)));
            document["view"] = serde_json::to_value(view.as_ref()).unwrap_or_default();
            document["peerSilenceMillis"] = view
                .peers
                .iter()
                .map(|(name, peer)| (name.0.clone(), json!(millis(now.since(peer.heard_at)))))
                .collect::<serde_json::Map<_, _>>()
                .into();
        }
        document
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
