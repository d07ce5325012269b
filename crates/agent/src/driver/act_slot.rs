//! Runs at most one act on the data directory at a time.
//!
//! Decides whether an offered act starts, waits, or replaces the running one. Two acts must never run at once, and a
//! slow one must never delay a stop or a seal. An act that fails is not repeated at once: the pause doubles with each
//! failure, except for a stop. Proved by the tests below.

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use ha::{Instant, ServerAction, ServerActionKind, StopMode};
use tokio::task::JoinHandle;

use super::server_upkeep::Upkeep;

/// First pause after a failed act; doubles up to [`LONGEST_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(200);
/// Longest pause between attempts at the same act.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// An act is reported as failing after this many failures in a row.
const REPORTED_AFTER: u32 = 3;
/// A failure is reported for this long after the last attempt. An act that is not tried again is not needed any more.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

/// An act: what runs in the slot, or ran there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Act {
    /// Actions that the protocol has decided, named after the first of them.
    Protocol(ServerActionKind),
    /// A maintenance task.
    Upkeep(Upkeep),
}

impl Act {
    /// Whether this act starts or restarts PostgreSQL.
    pub(crate) fn starts_postgres(self) -> bool {
        use ServerActionKind::{StartPrimary, StartStandby};
        matches!(self, Self::Protocol(StartPrimary | StartStandby) | Self::Upkeep(Upkeep::Restart))
    }

    /// Its name in logs, Events and `/status`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Protocol(kind) => kind.name(),
            Self::Upkeep(due) => due.name(),
        }
    }
}

/// The running act, and the failures of earlier ones.
#[derive(Debug, Default)]
pub(crate) struct ActSlot {
    running: Option<RunningAct>,
    /// When the last promotion ended, successfully or not.
    promoted_at: Option<Instant>,
    failures: BTreeMap<Act, ActFailure>,
}

#[derive(Debug)]
struct RunningAct {
    act: Act,
    actions: Vec<ServerAction>,
    task: JoinHandle<anyhow::Result<()>>,
    since: Instant,
}

#[derive(Debug)]
struct ActFailure {
    pause: Duration,
    not_before: Instant,
    /// Failures in a row.
    times: u32,
    error: String,
    at: Instant,
}

const PROMOTION: Act = Act::Protocol(ServerActionKind::Promote);

/// How an act ended.
#[derive(Debug)]
pub(crate) struct EndedAct {
    pub(crate) act: Act,
    pub(crate) outcome: anyhow::Result<()>,
    pub(crate) took: Duration,
}

impl ActSlot {
    /// Starts these actions in order as one act, if nothing runs, or if they are more urgent than the running act or
    /// replace it. Returns whether they were started.
    pub(crate) fn offer_actions<F>(
        &mut self,
        actions: Vec<ServerAction>,
        now: Instant,
        run: impl FnOnce(Vec<ServerAction>) -> F,
    ) -> bool
    where
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let Some(first) = actions.first() else { return false };
        let act = Act::Protocol(first.kind());
        let work = run(actions.clone());
        self.start_unless_less_urgent(act, actions, now, work)
    }

    /// Starts a maintenance task if nothing runs. Any act of the protocol replaces it.
    pub(crate) fn offer_upkeep<F>(&mut self, due: Upkeep, now: Instant, work: F) -> bool
    where
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        self.start_unless_less_urgent(Act::Upkeep(due), due.as_urgent_as(), now, work)
    }

    fn start_unless_less_urgent<F>(
        &mut self,
        act: Act,
        actions: Vec<ServerAction>,
        now: Instant,
        work: F,
    ) -> bool
    where
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        if let Some(running) = &self.running {
            let replaces = actions.first().is_some_and(|first| replaces(first, &running.actions));
            if urgency(&actions) <= urgency(&running.actions) && !replaces {
                return false;
            }
            tracing::info!(
                act = act.name(),
                instead_of = running.act.name(),
                "a more urgent act replaces the running one"
            );
        } else if self.failures.get(&act).is_some_and(|failure| now < failure.not_before) {
            return false;
        }
        let replaced = self.running.take();
        let task = tokio::spawn(async move {
            if let Some(replaced) = replaced {
                // Aborting drops the act at its next await, which also kills the processes that it started. A promise
                // that is being written is completed by its own thread. Only then does the next act begin.
                replaced.task.abort();
                let _ = replaced.task.await;
            }
            work.await
        });
        self.running = Some(RunningAct { act, actions, task, since: now });
        true
    }

    /// The running action that owns the data directory, for `Postgres::Busy`.
    pub(crate) fn busy_with(&self) -> Option<ServerActionKind> {
        let running = self.running.as_ref()?;
        running.actions.iter().map(ServerAction::kind).find(|kind| owns_data_directory(*kind))
    }

    /// Whether a start of Postgres is under way.
    pub(crate) fn is_starting_postgres(&self) -> bool {
        self.running.as_ref().is_some_and(|running| {
            running.actions.iter().any(|action| {
                matches!(action, ServerAction::StartStandby | ServerAction::StartPrimary { .. })
            })
        })
    }

    pub(crate) fn running_act(&self) -> Option<Act> {
        self.running.as_ref().map(|running| running.act)
    }

    /// The act that fails repeatedly and is still tried, with its last error.
    pub(crate) fn repeated_failure(&self, now: Instant) -> Option<(&'static str, &str)> {
        let running = self.running_act();
        self.failures
            .iter()
            .filter(|(act, failure)| {
                failure.times >= REPORTED_AFTER
                    && (now.since(failure.at) < FORGOTTEN_AFTER || running == Some(**act))
            })
            .max_by_key(|(_, failure)| failure.at)
            .map(|(act, failure)| (act.name(), failure.error.as_str()))
    }

    /// Whether a probe that began at `probed_at` may predate the end of the last promotion. Mistaking it for the
    /// promotion's result would make the peers elect again although there is a new primary.
    pub(crate) fn may_be_promoting(&self, probed_at: Instant) -> bool {
        self.running_act() == Some(PROMOTION) || self.promoted_at.is_some_and(|at| probed_at < at)
    }

    /// Waits for the running act to end; for ever when there is none. May be dropped and called again.
    pub(crate) async fn wait_for_end(&mut self, clock: impl Fn() -> Instant) -> EndedAct {
        let Some(running) = &mut self.running else { return std::future::pending().await };
        let outcome = match (&mut running.task).await {
            Ok(outcome) => outcome,
            Err(error) => Err(error.into()),
        };
        let now = clock();
        let act = running.act;
        let took = now.since(running.since);
        self.running = None;
        if act == PROMOTION {
            self.promoted_at = Some(now);
        }
        if let Err(error) = &outcome {
            let last = self.failures.get(&act);
            let pause = last.map_or(FIRST_PAUSE, |last| (last.pause * 2).min(LONGEST_PAUSE));
            let stops = act == Act::Protocol(ServerActionKind::Stop);
            let pause = if stops { Duration::ZERO } else { pause };
            let times = last.map_or(0, |last| last.times).saturating_add(1);
            let failure = ActFailure {
                pause,
                not_before: now.after(pause),
                times,
                error: format!("{error:#}"),
                at: now,
            };
            self.failures.insert(act, failure);
        } else {
            self.failures.remove(&act);
        }
        EndedAct { act, outcome, took }
    }
}

/// Whether nothing else may touch the data directory while this action runs.
fn owns_data_directory(kind: ServerActionKind) -> bool {
    match kind {
        ServerActionKind::Initialise
        | ServerActionKind::WipeUnrecorded
        | ServerActionKind::Clone
        | ServerActionKind::Rewind
        | ServerActionKind::Reclone => true,
        ServerActionKind::StartStandby
        | ServerActionKind::StartPrimary
        | ServerActionKind::Follow
        | ServerActionKind::Stop
        | ServerActionKind::Seal
        | ServerActionKind::Promote
        | ServerActionKind::SetNames
        | ServerActionKind::Prepare
        | ServerActionKind::Provision
        | ServerActionKind::OpenGate => false,
    }
}

/// The urgency of an act; 0 for a maintenance task, which has no actions.
fn urgency(actions: &[ServerAction]) -> u8 {
    let urgency = |action: &ServerAction| match action {
        ServerAction::Stop { mode: StopMode::Immediate } => 4,
        ServerAction::Stop { mode: StopMode::Fast } => 3,
        ServerAction::Seal { .. } => 2,
        ServerAction::Initialise
        | ServerAction::WipeUnrecorded
        | ServerAction::Clone { .. }
        | ServerAction::Rewind { .. }
        | ServerAction::Reclone { .. }
        | ServerAction::StartStandby
        | ServerAction::StartPrimary { .. }
        | ServerAction::Follow { .. }
        | ServerAction::Promote { .. }
        | ServerAction::SetNames { .. }
        | ServerAction::Prepare { .. }
        | ServerAction::Provision
        | ServerAction::OpenGate => 1,
    };
    actions.iter().map(urgency).max().unwrap_or(0)
}

/// An act of the same kind with other content replaces the running one: its goal is out of date.
fn replaces(first: &ServerAction, running: &[ServerAction]) -> bool {
    running.iter().any(|old| {
        old != first
            && match (old, first) {
                (ServerAction::Follow { .. }, ServerAction::Follow { .. })
                | (ServerAction::SetNames { .. }, ServerAction::SetNames { .. })
                | (ServerAction::Promote { .. }, ServerAction::Promote { .. })
                | (
                    ServerAction::StartPrimary { .. },
                    ServerAction::StartPrimary { .. } | ServerAction::StartStandby,
                ) => true,
                (ServerAction::Seal { below: old }, ServerAction::Seal { below: new }) => new > old,
                _ => false,
            }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::fixtures;
    use ha::{Epoch, Names, Purpose, Swap, Version};

    fn at(millis: u64) -> Instant {
        Instant(millis * 1_000_000)
    }

    #[tokio::test]
    async fn a_stop_pushes_everything_aside_and_nothing_pushes_a_stop() {
        let mut slot = ActSlot::default();
        assert!(slot.offer_actions(vec![ServerAction::Initialise], at(0), |_| std::future::pending()));
        assert_eq!(slot.busy_with(), Some(ServerActionKind::Initialise));
        assert!(!slot.offer_actions(vec![ServerAction::StartStandby], at(0), |_| std::future::pending()));
        let stop = vec![ServerAction::Stop { mode: StopMode::Immediate }];
        assert!(slot.offer_actions(stop.clone(), at(1), |_| std::future::pending()));
        assert!(!slot.offer_actions(vec![ServerAction::Seal { below: Epoch(9) }], at(1), |_| {
            std::future::pending()
        }));
        assert!(
            !slot.offer_actions(stop, at(1), |_| std::future::pending()),
            "the same act is not started twice"
        );
        assert_eq!(slot.running_act(), Some(Act::Protocol(ServerActionKind::Stop)));
    }

    #[tokio::test]
    async fn a_promotion_is_under_way_until_somebody_has_looked_since() {
        let mut slot = ActSlot::default();
        assert!(!slot.may_be_promoting(at(0)));
        let version = Version("1".to_owned());
        let record = Box::new(fixtures::record(1, 2));
        let won = Swap { expect: version.clone(), record, purpose: Purpose::Win }.won(version);
        let promote = ServerAction::Promote { timeline: won.timeline(), fence: won, names: Names::Alone };
        assert!(slot.offer_actions(vec![promote], at(0), |_| async { Ok(()) }));
        assert!(slot.may_be_promoting(at(5)));
        assert!(slot.wait_for_end(|| at(10)).await.outcome.is_ok());
        assert!(slot.may_be_promoting(at(9)), "this look may have seen the standby that it was");
        assert!(!slot.may_be_promoting(at(10)));
    }

    #[tokio::test]
    async fn a_failing_act_is_paced() {
        let mut slot = ActSlot::default();
        assert!(
            slot.offer_actions(vec![ServerAction::StartStandby], at(0), |_| async { anyhow::bail!("no") })
        );
        assert!(slot.wait_for_end(|| at(10)).await.outcome.is_err());
        assert!(!slot.offer_actions(vec![ServerAction::StartStandby], at(20), |_| async { Ok(()) }));
        assert!(slot.offer_actions(vec![ServerAction::StartStandby], at(300), |_| async { Ok(()) }));
        assert!(slot.wait_for_end(|| at(310)).await.outcome.is_ok());
        assert_eq!(slot.repeated_failure(at(310)), None);
    }

    #[tokio::test]
    async fn an_act_that_fails_again_and_again_is_told_with_its_error() {
        let mut slot = ActSlot::default();
        for minute in 1..=3 {
            assert_eq!(slot.repeated_failure(at(minute * 60_000)), None);
            assert!(slot.offer_actions(vec![ServerAction::StartStandby], at(minute * 60_000), |_| async {
                anyhow::bail!("no such file")
            }));
            assert!(slot.wait_for_end(|| at(minute * 60_000)).await.outcome.is_err());
        }
        assert_eq!(slot.repeated_failure(at(180_000)), Some(("start-standby", "no such file")));
        assert_eq!(slot.repeated_failure(at(300_000)), None, "nobody tries any more");
    }
}
