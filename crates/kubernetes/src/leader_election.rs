//! Leader election over a Lease, for any program. This module drives the state machine in [`ha::election`].
//!
//! [`Election`] sends the requests that the state machine asks for, each with a timeout. It passes the
//! answers, and the events from a watch of the Lease, to the state machine. It publishes the result as an
//! [`ElectionView`].
//!
//! A leader may act only until a deadline, which counts from the time when its last successful write was
//! sent. The Lease is released only after the leader's work has ended or that deadline has passed
//! (`tests::the_lease_is_released_only_after_the_work_ended`).
//!
//! Candidates wait for one lease duration (TTL) before they acquire a Lease that is missing or was never
//! held, because the holder of an earlier, deleted Lease may still be acting. [`Candidate::taking_fresh`]
//! turns off the wait for a Lease that was never held.
//!
//! Candidates need the RBAC permission `create` only if nobody creates the Lease beforehand.

mod lease;

use crate::{
    apply::FieldManager,
    call::{CallError, Calls, ErrorClass},
    clock::boottime,
    labels::{self, Labelled},
    watch::{Lookup, Watch},
};
use ha::{
    Instant,
    election::{Candidacy, Candidate, ElectionAnswer, Next, NotInOffice, Request},
};
use k8s_openapi::api::coordination::v1::Lease;
use kube::Client;
use serde_json::json;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::sync::{mpsc, oneshot, watch};

pub use lease::ELECTION_ANNOTATION;

/// The shortest wait in the main loop. It only keeps the loop from spinning; the protocol does not need it.
const MIN_WAIT: Duration = Duration::from_millis(5);
/// The watch restarts once per TTL, within these limits. A dead connection can go unnoticed that long.
const MIN_WATCH_PERIOD: Duration = Duration::from_secs(2);
const MAX_WATCH_PERIOD: Duration = crate::watch::PERIOD;

/// Whether this process may act as the leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Leadership {
    /// The process must not act.
    #[default]
    Standby,
    /// The process may act until the deadline, unless its `Leadership` changes earlier.
    Leading {
        /// The deadline by `CLOCK_BOOTTIME`. Each renewal extends it.
        until: Instant,
        /// The number of this term. It is higher than the number of every earlier term.
        epoch: u64,
    },
    /// The process must end its work now, and be done before the deadline.
    Ending {
        /// The deadline by `CLOCK_BOOTTIME`.
        until: Instant,
        epoch: u64,
    },
}

impl Leadership {
    /// Whether this process may act at `now`. Check this right before each action.
    pub fn leads_at(&self, now: Instant) -> bool {
        matches!(self, Self::Leading { until, .. } if now < *until)
    }

    pub fn leads(&self) -> bool {
        self.leads_at(boottime())
    }
}

/// The state of the election, as far as this process knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ElectionView {
    pub leadership: Leadership,
    /// The last known holder of the Lease: its identity (unique to one run of a process) and its name.
    pub holder: Option<(String, String)>,
    pub epoch: Option<u64>,
    /// When the term of `holder` will end if the Lease is not renewed.
    pub expires: Option<Instant>,
    /// When this view was last known to be current; `None` before the API server's first answer.
    pub confirmed: Option<Instant>,
    /// The TTL in the Lease.
    pub ttl: Option<Duration>,
    /// The candidates by identity.
    pub candidates: BTreeMap<String, Candidacy>,
    /// The last error, unless a request has succeeded since.
    pub problem: Option<Problem>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub class: ErrorClass,
    /// The RBAC verb of the request, such as `update`.
    pub verb: &'static str,
    /// The message of the API server, or the reason why there was no answer.
    pub message: Arc<str>,
}

impl ElectionView {
    /// The name of the last known holder of the Lease; `None` if that holder's term has ended by `now`.
    pub fn leader(&self, now: Instant) -> Option<&str> {
        let (_, name) = self.holder.as_ref()?;
        self.expires.is_some_and(|expires| now < expires).then_some(name)
    }

    pub fn age(&self, now: Instant) -> Option<Duration> {
        self.confirmed.map(|confirmed| now.since(confirmed))
    }
}

#[derive(Debug)]
pub enum ElectionCommand {
    /// Ends this process's term in favor of `to`, or else of the candidate with the highest priority.
    StepDown {
        /// The name or the identity of the next leader.
        to: Option<String>,
        /// Receives the result after the attempt to release the Lease.
        answer: oneshot::Sender<Result<LeaseRelease, NotInOffice>>,
    },
}

/// Tells whether a candidate that has ended its term could also release the Lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseRelease {
    Confirmed,
    /// The Lease may still name this candidate, which keeps trying to release it. After one TTL of failures,
    /// the candidate may begin a new term instead.
    Unconfirmed,
}

/// The channels between an [`Election`] and the code that does the leader's work.
#[derive(Debug)]
pub struct ElectionChannels {
    /// The election publishes every change of its view here.
    pub view: watch::Sender<ElectionView>,
    pub commands: mpsc::Receiver<ElectionCommand>,
    /// The number of running tasks that must end before the Lease is released.
    pub active_work: watch::Receiver<usize>,
}

/// One candidate in an election.
#[derive(Debug)]
pub struct Election {
    calls: Calls,
    namespace: String,
    name: String,
    candidate: Candidate,
    watch: Watch<Lease>,
    /// The last known Lease. Updates start from it, to preserve metadata that other writers have set.
    lease: Option<Lease>,
    problem: Option<Problem>,
    ending: bool,
}

impl Election {
    /// Creates a candidate for the Lease `name`. Each run of a process needs a new, unique identity in
    /// `candidate`. `watches` is the client for the watch, and must have no read timeout
    /// ([`crate::client::Clients::watches`]). Requests through `calls` get a timeout derived from the TTL.
    pub fn new(
        calls: &Calls,
        watches: Client,
        namespace: impl Into<String>,
        name: impl Into<String>,
        candidate: Candidate,
    ) -> Self {
        let (namespace, name) = (namespace.into(), name.into());
        let times = candidate.times();
        let period = times.ttl().clamp(MIN_WATCH_PERIOD, MAX_WATCH_PERIOD);
        let watch = Watch::start(watches, &namespace, &name, period);
        Self {
            calls: calls.within(times.call()),
            namespace,
            name,
            candidate,
            watch,
            lease: None,
            problem: None,
            ending: false,
        }
    }

    /// Runs the election until `stop` completes, and publishes every change. Then waits until
    /// `channels.active_work` is 0 or the leader's deadline has passed, and releases the Lease.
    pub async fn run(mut self, mut channels: ElectionChannels, stop: impl Future<Output = ()>) {
        tokio::pin!(stop);
        let mut watch_state = self.watch.subscribe();
        loop {
            self.publish(&channels.view);
            let until = match self.candidate.next(boottime()) {
                Next::Ask(request) => {
                    self.send_request(&request).await;
                    continue;
                }
                Next::Wait(until) => until,
            };
            tokio::select! {
                biased;
                () = &mut stop => break,
                Some(command) = channels.commands.recv() => self.handle_command(command, &mut channels).await,
                Ok(()) = watch_state.changed() => self.apply_watch_state(),
                () = self.sleep_until(until) => {}
            }
        }
        self.end_work(&mut channels).await;
        let led = self.candidate.holds();
        let last_request = self.candidate.release(boottime()).or_else(|| self.candidate.withdraw());
        self.publish(&channels.view);
        if let Some(request) = last_request {
            self.send_request(&request).await;
        }
        let released = self.confirm_release(&channels.view).await == LeaseRelease::Confirmed;
        if led {
            tracing::info!(lease = %self.name, released, "left the election");
        }
    }

    /// Retries the release if its answer was lost, or if another candidate has changed the Lease meanwhile.
    async fn confirm_release(&mut self, view: &watch::Sender<ElectionView>) -> LeaseRelease {
        let deadline = boottime().after(self.candidate.times().call() * 2);
        while self.candidate.holds() && boottime() < deadline {
            self.publish(view);
            match self.candidate.next(boottime()) {
                Next::Ask(request) => self.send_request(&request).await,
                Next::Wait(until) => {
                    tokio::time::sleep(until.min(deadline).since(boottime()).max(MIN_WAIT)).await;
                }
            }
        }
        self.publish(view);
        if self.candidate.holds() { LeaseRelease::Unconfirmed } else { LeaseRelease::Confirmed }
    }

    /// Sleeps until `until`. Wakes earlier if this process's term ends first, so that the end is published.
    async fn sleep_until(&self, until: Instant) {
        let now = boottime();
        let wake =
            self.candidate.acts_until().filter(|acts| *acts > now).map_or(until, |acts| acts.min(until));
        tokio::time::sleep(wake.since(now).max(MIN_WAIT)).await;
    }

    /// Publishes [`Leadership::Ending`], then waits until `active_work` is 0 or the term has ended. Keeps
    /// renewing the Lease meanwhile, but for at most one TTL.
    async fn end_work(&mut self, channels: &mut ElectionChannels) {
        self.ending = true;
        self.publish(&channels.view);
        let renews_until = boottime().after(self.candidate.times().ttl());
        while *channels.active_work.borrow_and_update() > 0 {
            let now = boottime();
            if !self.candidate.leads(now) {
                break;
            }
            match self.candidate.next(now) {
                Next::Ask(request) if now < renews_until => self.send_request(&request).await,
                next => {
                    let until = if let Next::Wait(until) = next { until } else { now.after(MIN_WAIT * 10) };
                    tokio::select! {
                        changed = channels.active_work.changed() => if changed.is_err() { break },
                        () = self.sleep_until(until) => {}
                    }
                }
            }
            self.publish(&channels.view);
        }
    }

    async fn handle_command(&mut self, command: ElectionCommand, channels: &mut ElectionChannels) {
        let ElectionCommand::StepDown { to, answer } = command;
        let outcome = self.step_down(to.as_deref(), channels).await;
        // The sender of the command may have stopped waiting.
        let _ = answer.send(outcome);
    }

    async fn step_down(
        &mut self,
        to: Option<&str>,
        channels: &mut ElectionChannels,
    ) -> Result<LeaseRelease, NotInOffice> {
        if !self.candidate.leads(boottime()) {
            return Err(NotInOffice::NotLeading);
        }
        // Check the successor first, so that the work is not interrupted if `to` names no other candidate.
        self.candidate.successor_called(to)?;
        self.end_work(channels).await;
        self.ending = false;
        let request = self.candidate.step_down(to, boottime())?;
        self.publish(&channels.view);
        self.send_request(&request).await;
        let release = self.confirm_release(&channels.view).await;
        tracing::info!(lease = %self.name, ?to, released = release == LeaseRelease::Confirmed, "stepped down");
        Ok(release)
    }

    fn publish(&self, sender: &watch::Sender<ElectionView>) {
        let now = boottime();
        let leadership = match self.candidate.acts_until().filter(|_| self.candidate.leads(now)) {
            Some(until) if self.ending => Leadership::Ending { until, epoch: self.candidate.epoch() },
            Some(until) => Leadership::Leading { until, epoch: self.candidate.epoch() },
            None => Leadership::Standby,
        };
        let seen = self.candidate.seen();
        let content = seen.map(|seen| &seen.record.content);
        let holder = seen.and_then(|seen| {
            Some((seen.record.content.holder.clone()?, seen.record.holder_name()?.to_owned()))
        });
        let mut candidates = content.map_or_default(|content| content.candidates.clone());
        candidates.retain(|_, candidacy| candidacy.priority > 0);
        let view = ElectionView {
            leadership,
            holder,
            epoch: content.and_then(|content| content.epoch),
            expires: seen.and_then(|seen| seen.expires),
            confirmed: self.candidate.confirmed(),
            ttl: content.and_then(|content| content.ttl),
            candidates,
            problem: self.problem.clone(),
        };
        sender.send_if_modified(|published| {
            let leads = |view: &ElectionView| matches!(view.leadership, Leadership::Leading { .. });
            if leads(published) != leads(&view) {
                tracing::info!(lease = %self.name, leadership = ?view.leadership, "leadership changed");
            }
            let changed = *published != view;
            *published = view;
            changed
        });
    }

    fn apply_watch_state(&mut self) {
        let state = self.watch.state();
        match state.lookup(&self.name) {
            Lookup::Known(lease) => {
                let record = lease::read_record(&lease);
                let version = record.version.clone();
                self.candidate.observed(record, boottime());
                if self.candidate.seen().is_some_and(|seen| seen.record.version == version) {
                    self.lease = Some(Arc::unwrap_or_clone(lease));
                    self.problem = None;
                }
            }
            Lookup::Missing => self.candidate.vanished(),
            Lookup::Unknown => {}
        }
        if let Some(problem) = state.problem
            && self.problem.is_none()
        {
            tracing::warn!(lease = %self.name, %problem, "cannot watch the Lease; reading it at intervals instead");
        }
    }

    async fn send_request(&mut self, request: &Request) {
        let started = boottime();
        let (verb, outcome) = match request {
            Request::Read => ("get", self.read().await),
            Request::Create(content) => {
                let lease = lease::build_lease(None, &self.namespace, &self.name, content);
                ("create", self.create(&lease).await)
            }
            Request::Replace { on, content } => {
                // If `self.lease` is not the version that the request expects, send nothing. The answer
                // `Lost` makes the state machine read the Lease again.
                let known = self.lease.as_ref().filter(|lease| lease::version(lease) == *on);
                let built =
                    known.map(|known| lease::build_lease(Some(known), &self.namespace, &self.name, content));
                match built {
                    Some(lease) => ("update", self.replace(&lease).await),
                    None => ("update", Ok(ElectionAnswer::Lost)),
                }
            }
        };
        let answer = match outcome {
            Ok(answer) => {
                self.problem = None;
                answer
            }
            Err(error) => self.handle_error(verb, &error),
        };
        self.candidate.answered(request, started, answer, boottime());
    }

    fn handle_error(&mut self, verb: &'static str, error: &CallError) -> ElectionAnswer {
        let class = error.class();
        let answer = match class {
            ErrorClass::NotFound => ElectionAnswer::Missing,
            ErrorClass::Conflict | ErrorClass::AlreadyExists => return ElectionAnswer::Lost,
            _ => ElectionAnswer::Unknown,
        };
        if class == ErrorClass::NotFound && verb != "create" {
            return answer;
        }
        let problem = Problem { class, verb, message: error.message().into() };
        if self.problem.as_ref() != Some(&problem) {
            tracing::warn!(lease = %self.name, namespace = %self.namespace, verb, error = %problem.message, "a request for the Lease failed");
        }
        self.problem = Some(problem);
        answer
    }

    async fn read(&mut self) -> Result<ElectionAnswer, CallError> {
        let Some(lease) = self.calls.get::<Lease>(&self.namespace, &self.name).await? else {
            return Ok(ElectionAnswer::Missing);
        };
        let record = lease::read_record(&lease);
        self.lease = Some(lease);
        Ok(ElectionAnswer::Found(record))
    }

    async fn create(&mut self, lease: &Lease) -> Result<ElectionAnswer, CallError> {
        let api = self.calls.api::<Lease>(&self.namespace);
        let params = FieldManager::ELECTION.post_params();
        let written = self.calls.send("create lease", api.create(&params, lease)).await?;
        Ok(self.accept_written(written))
    }

    /// Fails if the resourceVersion of `lease` differs from the one on the API server.
    async fn replace(&mut self, lease: &Lease) -> Result<ElectionAnswer, CallError> {
        let api = self.calls.api::<Lease>(&self.namespace);
        let params = FieldManager::ELECTION.post_params();
        let written = self.calls.send("replace lease", api.replace(&self.name, &params, lease)).await?;
        Ok(self.accept_written(written))
    }

    fn accept_written(&mut self, lease: Lease) -> ElectionAnswer {
        let answer = ElectionAnswer::Written(lease::version(&lease));
        self.lease = Some(lease);
        answer
    }
}

/// Sets a label on a candidate's own pod, but only if the pod `name` has the UID `uid`. The label is for
/// users and selectors. The election does not read it (K18).
pub async fn label_pod(
    calls: &Calls,
    namespace: &str,
    name: &str,
    uid: &str,
    (key, value): (&str, &str),
) -> Result<Labelled, CallError> {
    labels::label(calls, FieldManager::ELECTION, (namespace, name, uid), &json!({key: value})).await
}

#[cfg(test)]
mod tests;
