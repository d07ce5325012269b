//! Runs at most one act (an operation on PostgreSQL or its data directory) at a time.
//!
//! The driver offers acts to the [`ActSlot`]. The slot starts an act, refuses it for now, or lets it replace
//! the running act. A slow act must never delay a stop or a seal. A failed stop is retried at once. Any other
//! failed act is retried with exponential backoff.

use std::collections::BTreeMap;
use std::time::Duration;

use ha::{Instant, ServerAction, ServerActionKind, StopMode};
use tokio::task::JoinHandle;

use crate::acts::upkeep::Upkeep;

const MIN_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// An act is reported as failing after this many failures in a row.
const FAILURES_BEFORE_REPORT: u32 = 3;
/// If a failed act is not retried for this long, we assume that it is not needed and stop reporting it.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);
/// A retry has got past the error once it has run this much longer than twice the longest failed attempt.
const RETRY_MARGIN: Duration = Duration::from_secs(10);
const SLOW_SEAL: Duration = Duration::from_millis(300);

/// The kind of work that runs in the slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SlotAct {
    /// A list of actions that the protocol has decided on. The kind of its first action identifies the list.
    Protocol(ServerActionKind),
    Upkeep(Upkeep),
}

impl SlotAct {
    /// Whether this act starts or restarts PostgreSQL.
    pub(super) fn starts_postgres(self) -> bool {
        use ServerActionKind::{StartPrimary, StartStandby};
        matches!(self, Self::Protocol(StartPrimary | StartStandby) | Self::Upkeep(Upkeep::Restart))
    }

    /// Whether this act repeats although nothing has changed.
    pub(super) fn is_periodic(self) -> bool {
        matches!(
            self,
            Self::Upkeep(task) if task.is_periodic()
        )
    }

    /// The name in logs, Events and `/status`.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Protocol(kind) => kind.name(),
            Self::Upkeep(due) => due.name(),
        }
    }

    /// What the act does, for users.
    pub(super) fn activity(self) -> &'static str {
        match self {
            Self::Protocol(kind) => kind.activity(),
            Self::Upkeep(due) => due.activity(),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct ActSlot {
    running: Option<RunningAct>,
    /// When the last promotion ended, successfully or not.
    promoted_at: Option<Instant>,
    failures: BTreeMap<SlotAct, ActFailure>,
}

#[derive(Debug)]
struct RunningAct {
    act: SlotAct,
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
    /// How long the longest of these attempts took.
    longest: Duration,
    error: String,
    at: Instant,
}

const SEAL_URGENCY: u8 = 2;
const PROMOTION: SlotAct = SlotAct::Protocol(ServerActionKind::Promote);

#[derive(Debug)]
pub(super) struct EndedAct {
    pub(super) act: SlotAct,
    pub(super) outcome: anyhow::Result<()>,
    pub(super) took: Duration,
}

impl ActSlot {
    /// Starts one act that runs `actions` in order, and returns whether it did. A busy slot accepts the act
    /// only if it is more urgent or makes the running act obsolete. An act in backoff waits.
    pub(super) fn offer_actions<F: Future<Output = anyhow::Result<()>> + Send + 'static>(
        &mut self,
        mut actions: Vec<ServerAction>,
        now: Instant,
        run: impl FnOnce(Vec<ServerAction>) -> F,
    ) -> bool {
        if self.is_in_backoff(SlotAct::Protocol(ServerActionKind::Prepare), now) {
            // The standby names and the gate must not wait for a member that can get no slot.
            actions.retain(|action| action.kind() != ServerActionKind::Prepare);
        }
        let Some(first) = actions.first() else { return false };
        let act = SlotAct::Protocol(first.kind());
        let work = run(actions.clone());
        self.start_unless_less_urgent(act, actions, now, work)
    }

    /// Offers a maintenance task under the same rules as [`Self::offer_actions`]. A more urgent act of the
    /// protocol may later replace the task.
    pub(super) fn offer_upkeep<F>(&mut self, due: Upkeep, now: Instant, work: F) -> bool
    where
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        self.start_unless_less_urgent(SlotAct::Upkeep(due), due.as_urgent_as(), now, work)
    }

    fn is_in_backoff(&self, act: SlotAct, now: Instant) -> bool {
        self.failures.get(&act).is_some_and(|failure| now < failure.not_before)
    }

    fn start_unless_less_urgent(
        &mut self,
        act: SlotAct,
        actions: Vec<ServerAction>,
        now: Instant,
        work: impl Future<Output = anyhow::Result<()>> + Send + 'static,
    ) -> bool {
        if let Some(running) = &self.running {
            let supersedes = actions.first().is_some_and(|first| supersedes(first, &running.actions));
            if urgency(&actions) <= urgency(&running.actions) && !supersedes {
                return false;
            }
            // An act that keeps failing would otherwise abort every maintenance task as soon as it begins.
            let may_wait = matches!(running.act, SlotAct::Upkeep(_)) && urgency(&actions) < SEAL_URGENCY;
            if may_wait && self.is_in_backoff(act, now) {
                return false;
            }
            tracing::info!(
                act = act.name(),
                instead_of = running.act.name(),
                "a more urgent act replaces the running one"
            );
        } else if self.is_in_backoff(act, now) {
            return false;
        }
        let replaced = self.running.take();
        let task = tokio::spawn(async move {
            if let Some(replaced) = replaced {
                // Aborting drops the old act at its next await, and kills the processes that the act started.
                // The new act begins only after that. If the old act is writing the promise file, that write
                // completes on its own thread.
                replaced.task.abort();
                let _ = replaced.task.await;
            }
            work.await
        });
        self.running = Some(RunningAct { act, actions, task, since: now });
        true
    }

    /// Returns the action of the running act that needs exclusive access to the data directory, if any. The
    /// protocol sees such an action as `Postgres::Busy`.
    pub(super) fn busy_with(&self) -> Option<ServerActionKind> {
        let running = self.running.as_ref()?;
        running.actions.iter().map(ServerAction::kind).find(|kind| owns_data_directory(*kind))
    }

    pub(super) fn is_starting_postgres(&self) -> bool {
        self.running.as_ref().is_some_and(|running| {
            running.actions.iter().any(|action| {
                matches!(action, ServerAction::StartStandby | ServerAction::StartPrimary { .. })
            })
        })
    }

    pub(super) fn running_act(&self) -> Option<SlotAct> {
        self.running.as_ref().map(|running| running.act)
    }

    /// See [`ha::View::sealing`]. The usual seal is too quick to be worth an announcement.
    pub(super) fn is_sealing_slowly(&self, now: Instant) -> bool {
        self.running.as_ref().is_some_and(|running| {
            matches!(
                running.act,
                SlotAct::Protocol(ServerActionKind::Seal) | SlotAct::Upkeep(Upkeep::EndOfLog)
            ) && now.since(running.since) >= SLOW_SEAL
                && self
                    .failures
                    .get(&running.act)
                    .is_none_or(|last| running.since.since(last.at) >= FORGOTTEN_AFTER)
        })
    }

    /// Returns an act that keeps failing and is still retried, and its last error.
    pub(super) fn repeated_failure(&self, now: Instant) -> Option<(SlotAct, &str)> {
        let is_current = |act: SlotAct, failure: &ActFailure| match &self.running {
            Some(retry) if retry.act == act => now.since(retry.since) < failure.longest * 2 + RETRY_MARGIN,
            _ => now.since(failure.at) < FORGOTTEN_AFTER,
        };
        self.failures
            .iter()
            .filter(|(act, failure)| failure.times >= FAILURES_BEFORE_REPORT && is_current(**act, failure))
            .max_by_key(|(_, failure)| failure.at)
            .map(|(act, failure)| (*act, failure.error.as_str()))
    }

    /// Call this when the cause of an act's failures has been corrected.
    pub(super) fn forget_failures(&mut self, act: SlotAct) {
        self.failures.remove(&act);
    }

    /// Whether a promotion overlaps the probe of PostgreSQL that began at `probed_at`. Such a probe may still
    /// show a standby. If that were taken for a failed promotion, the peers would hold a needless election.
    pub(super) fn may_be_promoting(&self, probed_at: Instant) -> bool {
        self.running_act() == Some(PROMOTION) || self.promoted_at.is_some_and(|at| probed_at < at)
    }

    /// Waits for the running act to end, or forever if there is none. Cancel safe.
    pub(super) async fn wait_for_end(&mut self, clock: impl Fn() -> Instant) -> EndedAct {
        let Some(running) = &mut self.running else { return std::future::pending().await };
        let outcome = (&mut running.task).await.unwrap_or_else(|error| Err(error.into()));
        let now = clock();
        let act = running.act;
        let took = now.since(running.since);
        self.running = None;
        if act == PROMOTION {
            self.promoted_at = Some(now);
        }
        if let Err(error) = &outcome {
            let last = self.failures.get(&act);
            let pause = last.map_or(MIN_BACKOFF, |last| (last.pause * 2).min(MAX_BACKOFF));
            let stops = act == SlotAct::Protocol(ServerActionKind::Stop);
            let pause = if stops { Duration::ZERO } else { pause };
            let times = last.map_or(0, |last| last.times).saturating_add(1);
            let longest = last.map_or(took, |last| last.longest.max(took));
            let (not_before, error) = (now.after(pause), format!("{error:#}"));
            self.failures.insert(act, ActFailure { pause, not_before, times, longest, error, at: now });
        } else {
            self.failures.remove(&act);
        }
        EndedAct { act, outcome, took }
    }
}

fn owns_data_directory(kind: ServerActionKind) -> bool {
    match kind {
        ServerActionKind::Initialise
        | ServerActionKind::WipeUnrecorded
        | ServerActionKind::Clone
        | ServerActionKind::Rewind
        | ServerActionKind::Reclone
        | ServerActionKind::Convert
        | ServerActionKind::Revert
        | ServerActionKind::RestoreCopy
        | ServerActionKind::Adopt => true,
        ServerActionKind::StartStandby
        | ServerActionKind::StartPrimary
        | ServerActionKind::Follow
        | ServerActionKind::FetchWal
        | ServerActionKind::Stop
        | ServerActionKind::Seal
        | ServerActionKind::Promote
        | ServerActionKind::SetNames
        | ServerActionKind::HaltDecoding
        | ServerActionKind::Prepare
        | ServerActionKind::Provision
        | ServerActionKind::OpenGate
        | ServerActionKind::Receive
        | ServerActionKind::TrimSpool
        | ServerActionKind::StopForUpgrade
        | ServerActionKind::Prove
        | ServerActionKind::Link
        | ServerActionKind::NoteTenure
        | ServerActionKind::ArchiveRest
        | ServerActionKind::DiscardConversion => false,
    }
}

/// The highest urgency in `actions`. Maintenance tasks other than a restart have no actions, and get 0.
fn urgency(actions: &[ServerAction]) -> u8 {
    let urgency = |action: &ServerAction| match action {
        ServerAction::Stop { mode: StopMode::Immediate } => 4,
        ServerAction::Stop { mode: StopMode::Fast } | ServerAction::StopForUpgrade { .. } => 3,
        ServerAction::Seal { .. } => SEAL_URGENCY,
        ServerAction::Initialise
        | ServerAction::WipeUnrecorded
        | ServerAction::Clone { .. }
        | ServerAction::Rewind { .. }
        | ServerAction::Reclone { .. }
        | ServerAction::ReplaceDamaged { .. }
        | ServerAction::StartStandby
        | ServerAction::StartPrimary { .. }
        | ServerAction::Follow { .. }
        | ServerAction::FetchWal { .. }
        | ServerAction::Promote { .. }
        | ServerAction::SetNames { .. }
        | ServerAction::HaltDecoding { .. }
        | ServerAction::Prepare { .. }
        | ServerAction::Provision
        | ServerAction::OpenGate
        | ServerAction::Receive { .. }
        | ServerAction::TrimSpool { .. }
        | ServerAction::Convert { .. }
        | ServerAction::Prove { .. }
        | ServerAction::Link { .. }
        | ServerAction::Revert
        | ServerAction::Adopt { .. } => 1,
        ServerAction::DiscardConversion => 0,
        ServerAction::Site { step } => u8::from(step.kind() != ServerActionKind::ArchiveRest),
    };
    actions.iter().map(urgency).max().unwrap_or(0)
}

/// Whether a new act that begins with `first` makes the running act obsolete. For example, a `Follow`
/// replaces a `Follow` of another upstream.
fn supersedes(first: &ServerAction, running: &[ServerAction]) -> bool {
    running.iter().any(|old| {
        old != first
            && match (old, first) {
                (ServerAction::Follow { .. }, ServerAction::Follow { .. })
                | (ServerAction::SetNames { .. }, ServerAction::SetNames { .. })
                | (ServerAction::Promote { .. }, ServerAction::Promote { .. })
                | (ServerAction::Convert { .. }, ServerAction::Revert)
                | (
                    ServerAction::Prove { .. } | ServerAction::Link { .. },
                    ServerAction::Follow { .. } | ServerAction::Promote { .. },
                )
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
    use crate::fixtures::{self, millis};
    use ha::{Epoch, Names, Purpose, Swap, Version};

    fn offer_endless(slot: &mut ActSlot, action: ServerAction, now: Instant) -> bool {
        slot.offer_actions(vec![action], now, |_| std::future::pending())
    }

    fn offer_failing_start(slot: &mut ActSlot, now: Instant) -> bool {
        slot.offer_actions(vec![ServerAction::StartStandby], now, |_| async { anyhow::bail!("no such file") })
    }

    #[tokio::test]
    async fn a_stop_preempts_other_acts_and_is_not_preempted() {
        let mut slot = ActSlot::default();
        assert!(offer_endless(&mut slot, ServerAction::Initialise, millis(0)));
        assert_eq!(slot.busy_with(), Some(ServerActionKind::Initialise));
        assert!(!offer_endless(&mut slot, ServerAction::StartStandby, millis(0)));
        let stop = ServerAction::Stop { mode: StopMode::Immediate };
        assert!(offer_endless(&mut slot, stop.clone(), millis(1)));
        assert!(!offer_endless(&mut slot, ServerAction::Seal { below: Epoch(9) }, millis(1)));
        assert!(!offer_endless(&mut slot, stop, millis(1)), "the same act is not started twice");
        assert_eq!(slot.running_act(), Some(SlotAct::Protocol(ServerActionKind::Stop)));
    }

    #[tokio::test]
    async fn the_way_back_replaces_a_conversion() {
        let mut slot = ActSlot::default();
        let checkpoint = ha::Position { timeline: ha::Timeline(1), lsn: ha::Lsn(1) };
        let convert = ServerAction::Convert { system_identifier: 2, checkpoint };
        assert!(offer_endless(&mut slot, convert, millis(0)));
        assert!(offer_endless(&mut slot, ServerAction::Revert, millis(1)));
        assert!(!offer_endless(&mut slot, ServerAction::Revert, millis(2)));
        assert_eq!(slot.busy_with(), Some(ServerActionKind::Revert));
    }

    #[tokio::test]
    async fn a_promotion_counts_as_running_until_the_next_probe() {
        let mut slot = ActSlot::default();
        assert!(!slot.may_be_promoting(millis(0)));
        let version = Version("1".to_owned());
        let record = Box::new(fixtures::record(1, 2));
        let won = Swap { expect: version.clone(), record, purpose: Purpose::Win }.won(version);
        let promote = ServerAction::Promote { timeline: won.timeline(), fence: won, names: Names::Alone };
        assert!(slot.offer_actions(vec![promote], millis(0), |_| async { Ok(()) }));
        assert!(slot.may_be_promoting(millis(5)));
        assert!(slot.wait_for_end(|| millis(10)).await.outcome.is_ok());
        assert!(slot.may_be_promoting(millis(9)), "this probe may still have seen a standby");
        assert!(!slot.may_be_promoting(millis(10)));
    }

    #[tokio::test]
    async fn a_failed_act_is_retried_after_a_backoff() {
        let mut slot = ActSlot::default();
        assert!(offer_failing_start(&mut slot, millis(0)));
        assert!(slot.wait_for_end(|| millis(10)).await.outcome.is_err());
        assert!(!slot.offer_actions(vec![ServerAction::StartStandby], millis(20), |_| async { Ok(()) }));
        assert!(slot.offer_actions(vec![ServerAction::StartStandby], millis(300), |_| async { Ok(()) }));
        assert!(slot.wait_for_end(|| millis(310)).await.outcome.is_ok());
        assert_eq!(slot.repeated_failure(millis(310)), None);
    }

    #[tokio::test]
    async fn an_act_in_backoff_lets_the_upkeep_run() {
        let mut slot = ActSlot::default();
        assert!(offer_failing_start(&mut slot, millis(0)));
        assert!(slot.wait_for_end(|| millis(10)).await.outcome.is_err());
        assert!(slot.offer_upkeep(Upkeep::Databases, millis(10), std::future::pending()));
        assert!(!offer_failing_start(&mut slot, millis(20)));
        assert!(offer_failing_start(&mut slot, millis(300)));
    }

    #[tokio::test]
    async fn the_gate_does_not_wait_for_the_backoff_of_a_missing_slot() {
        let mut slot = ActSlot::default();
        let prepare = ServerAction::Prepare { members: [].into() };
        assert!(slot.offer_actions(vec![prepare.clone()], millis(0), |_| async { anyhow::bail!("no slot") }));
        assert!(slot.wait_for_end(|| millis(10)).await.outcome.is_err());
        assert!(slot.offer_actions(vec![prepare, ServerAction::OpenGate], millis(20), |_| async { Ok(()) }));
        assert_eq!(slot.running_act(), Some(SlotAct::Protocol(ServerActionKind::OpenGate)));
    }

    #[tokio::test]
    async fn an_act_that_keeps_failing_is_reported_with_its_error() {
        let mut slot = ActSlot::default();
        for minute in 1..=3 {
            assert_eq!(slot.repeated_failure(millis(minute * 60_000)), None);
            assert!(offer_failing_start(&mut slot, millis(minute * 60_000)));
            assert!(slot.wait_for_end(|| millis(minute * 60_000)).await.outcome.is_err());
        }
        assert_eq!(
            slot.repeated_failure(millis(180_000)),
            Some((SlotAct::Protocol(ServerActionKind::StartStandby), "no such file"))
        );
        assert_eq!(slot.repeated_failure(millis(300_000)), None, "the act is no longer retried");
    }

    #[tokio::test]
    async fn a_retry_that_outlasts_the_failed_attempts_is_not_reported_as_failing() {
        let mut slot = ActSlot::default();
        for (begin, end) in [(0, 30_000), (40_000, 40_001), (50_000, 50_001)] {
            assert!(offer_failing_start(&mut slot, millis(begin)));
            assert!(slot.wait_for_end(|| millis(end)).await.outcome.is_err());
        }
        assert!(offer_endless(&mut slot, ServerAction::StartStandby, millis(60_000)));
        assert!(slot.repeated_failure(millis(129_000)).is_some(), "it may still fail as before");
        assert_eq!(slot.repeated_failure(millis(130_000)), None);
    }
}
