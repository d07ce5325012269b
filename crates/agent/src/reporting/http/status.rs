//! Keeps the driver's latest *view* of the cluster and its recent decisions, for `/status` and `/readyz`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use api::agent_status::{AgentDecision, AgentStatus};
use ha::{Decision, Instant, Reason, View};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::findings::{NamedFindings, list_warnings};
use super::first_join::FirstJoin;
use super::metrics::AgentMetrics;
use super::missing_stream::MissingStream;
use super::readiness::{Readiness, readiness};
use crate::clock;
use crate::member::findings::Findings;
use crate::peers::MemberNotes;
use crate::protocol_state::reader::known_record;

const MAX_DECISIONS: usize = 20;

/// If the last view is older than this, the driver is considered hung and the member is not ready.
const MAX_VIEW_AGE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, PartialEq)]
struct ShownDecision {
    /// The wall-clock times at which the driver first and last made this decision.
    first: jiff::Timestamp,
    last: jiff::Timestamp,
    /// How often the driver made this decision in a row.
    times: u64,
    actions: Value,
    /// The reasons that the driver gave last. Numbers in them, such as durations, vary between repetitions.
    because: Vec<Reason>,
}

#[derive(Debug, Default)]
struct ShownState {
    view: Option<(Instant, Arc<View>)>,
    streaming: MissingStream,
    first_join: FirstJoin,
    decisions: VecDeque<ShownDecision>,
    findings: Findings,
    progress: Option<String>,
    problem: Option<(String, api::ProblemCode)>,
    identity_refused: bool,
    is_image_unchecked: bool,
    derived_parameters: BTreeMap<String, String>,
    user_metrics: Arc<str>,
}

/// A handle to the state that the driver publishes for users. Cheap to clone. The state starts as not ready.
#[derive(Debug, Clone, Default)]
pub struct StatusHandle {
    shown: Arc<Mutex<ShownState>>,
    metrics: AgentMetrics,
}

impl StatusHandle {
    /// The driver calls this in every iteration of its loop.
    pub fn publish(&self, view: &View, decision: &Decision) {
        self.metrics.observe(view);
        self.metrics.count_decision(!decision.actions.is_empty());
        let view = Arc::new(view.clone());
        let actions = serde_json::to_value(&decision.actions).unwrap_or_default();
        let because = decision.because.clone();
        let now = jiff::Timestamp::now();
        let mut shown = self.shown.lock();
        shown.streaming.observe(&view, known_record(&view), clock::now());
        shown.first_join.observe(&view, known_record(&view), clock::now());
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
                let surplus = shown.decisions.len().saturating_sub(MAX_DECISIONS);
                shown.decisions.drain(..surplus);
            }
        }
    }

    /// Sets whether replay waits for a query. The next [`Self::publish`] takes that into account.
    pub fn set_replay_blocked(&self, is_blocked: bool) {
        self.shown.lock().streaming.is_replay_blocked = is_blocked;
    }

    /// A roll-out must not go on before the collations of its image have passed.
    pub fn set_image_unchecked(&self, is_unchecked: bool) {
        self.shown.lock().is_image_unchecked = is_unchecked;
    }

    pub fn set_derived_parameters(&self, derived: BTreeMap<String, String>) {
        self.shown.lock().derived_parameters = derived;
    }

    pub(crate) fn set_findings(&self, findings: &Findings) {
        let before = std::mem::replace(&mut self.shown.lock().findings, findings.clone());
        self.metrics.observe_findings(&before, findings);
    }

    /// Sets the metrics from the user's queries, in the text format.
    pub(crate) fn set_user_metrics(&self, text: Arc<str>) {
        self.shown.lock().user_metrics = text;
    }

    pub(super) fn user_metrics(&self) -> Arc<str> {
        Arc::clone(&self.shown.lock().user_metrics)
    }

    /// Sets the progress of a long action, such as `cloning: 3.2 of 41 GiB`.
    pub fn set_progress(&self, progress: Option<String>) {
        self.shown.lock().progress = progress;
    }

    /// Shows the problem that this member reports for the cluster's status.
    pub fn set_problem(&self, notes: &MemberNotes) {
        self.shown.lock().problem = notes.problem.clone().zip(notes.problem_code);
    }

    /// Records whether the API server rejects this pod's token, as it does once the pod is deleted (K11).
    pub fn identity_refused(&self, refused: bool) {
        self.metrics.identity_refused(refused);
        self.shown.lock().identity_refused = refused;
    }

    pub fn metrics(&self) -> &AgentMetrics {
        &self.metrics
    }

    /// The answer to the kubelet's readiness probe (K7).
    pub fn readiness(&self) -> Readiness {
        let (view, stream_is_missing) = {
            let shown = self.shown.lock();
            (shown.view.clone(), shown.streaming.is_missing(clock::now()))
        };
        match view {
            None => Readiness::NotReady { why: "the agent is starting".to_owned() },
            Some((at, _)) if clock::now().since(at) > MAX_VIEW_AGE => {
                Readiness::NotReady { why: "the agent's main loop hangs".to_owned() }
            }
            Some((_, view)) => match readiness(&view, stream_is_missing) {
                Readiness::Ready if self.shown.lock().is_image_unchecked => {
                    Readiness::NotReady { why: "the new image's collations are not checked yet".to_owned() }
                }
                Readiness::Ready if self.shown.lock().first_join.is_awaited() => Readiness::NotReady {
                    why: "it streams, and is about to become a synchronous standby".to_owned(),
                },
                other => other,
            },
        }
    }

    /// This pod's name, once the driver has published a view.
    pub fn pod(&self) -> Option<String> {
        self.shown.lock().view.as_ref().map(|(_, view)| view.member.name.0.clone())
    }

    /// The body of `/status`.
    pub fn document(&self) -> Value {
        let readiness = self.readiness();
        let shown = self.shown.lock();
        let now = clock::now();
        let decision = |it: &ShownDecision| AgentDecision {
            first: it.first,
            last: it.last,
            times: it.times,
            actions: it.actions.clone(),
            because: it.because.iter().map(|reason| json!(reason)).collect(),
        };
        let (problem, problem_code) = shown.problem.clone().unzip();
        let view = shown.view.as_ref().map(|(_, view)| view.as_ref());
        let status = AgentStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ready: Some(readiness.is_ready()),
            not_ready_because: if let Readiness::NotReady { why } = readiness { Some(why) } else { None },
            decisions: shown.decisions.iter().map(decision).collect(),
            findings: json!(NamedFindings::of(&shown.findings)),
            warnings: list_warnings(&shown.findings.warnings),
            pod_may_be_gone: shown.identity_refused,
            problem,
            problem_code,
            progress: shown.progress.clone(),
            derived_parameters: shown.derived_parameters.clone(),
            view: serde_json::to_value(view).unwrap_or_default(),
            view_age_millis: shown.view.as_ref().map(|(at, _)| millis(now.since(*at))),
            peer_silence_millis: view.map(|view| {
                view.peers
                    .iter()
                    .map(|(name, peer)| (name.0.clone(), millis(now.since(peer.heard_at))))
                    .collect()
            }),
        };
        json!(status)
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
