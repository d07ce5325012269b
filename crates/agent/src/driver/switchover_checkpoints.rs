//! Writes the checkpoints before a switchover when the protocol asks for them.
//!
//! The checkpoints are paced for as long as there is time, and then run at full speed.

use std::sync::Arc;
use std::time::Duration;

use ha::{Condition, Decision, Instant, View};
use kubernetes::pods::PodFacts;
use postgres::server::checkpoint::CheckpointError;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::acts::stop::checkpoints::{ForgetProgress, write_paced, write_until_short};
use crate::member::Member;
use crate::peers::peer_presence::may_succeed;

/// This part of a pod's grace period is kept for the stop. A quarter of the rest may be spent on pacing.
const STOP_RESERVE: Duration = Duration::from_secs(60);
/// SIGTERM may arrive this long before the watch shows the grace period of the deleted pod.
const POD_WATCH_LAG: Duration = Duration::from_secs(1);
/// If the switchover still waits this long after its checkpoints, clients may have dirtied many pages again.
const CHECKPOINTS_LAST: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct SwitchoverCheckpoints {
    /// The task for the current request to leave, or `None` if none was started.
    task: Option<CheckpointTask>,
    /// When the pod was last seen not to terminate. `None` if this agent started during the termination.
    running_at: Option<Instant>,
    /// When the checkpoints were last seen to be pending.
    pending_at: Instant,
}

#[derive(Debug)]
struct CheckpointTask {
    handle: AbortOnDropHandle<()>,
    hurry: CancellationToken,
}

impl SwitchoverCheckpoints {
    /// See [`View::checkpoints_pending`].
    pub(super) fn are_pending(&self) -> bool {
        !self.task.as_ref().is_some_and(|task| task.handle.is_finished())
    }

    /// `pod` is this member's pod, as far as it is known.
    pub(super) fn start_if_due(
        &mut self,
        member: &Arc<Member>,
        view: &View,
        decision: &Decision,
        pod: Option<&PodFacts>,
        now: Instant,
    ) {
        let grace_period = pod.filter(|pod| pod.uid == view.pod_uid).and_then(|pod| pod.grace_period);
        self.update(view, decision, grace_period, now, |hurry| {
            let member = Arc::clone(member);
            tokio::spawn(async move {
                let _progress = ForgetProgress(&member);
                let (paced, at_full_speed) =
                    (Box::pin(write_paced(&member)), Box::pin(write_until_short(&member)));
                if let Err(error) = pace_then_hurry(paced, at_full_speed, &hurry).await {
                    let error = telemetry::report(&error);
                    tracing::warn!(error, "no checkpoint before the switchover: the stop may take long");
                }
            })
        });
    }

    fn update(
        &mut self,
        view: &View,
        decision: &Decision,
        grace_period: Option<Duration>,
        now: Instant,
        checkpoints: impl FnOnce(CancellationToken) -> JoinHandle<()>,
    ) {
        if !view.terminating {
            self.running_at = Some(now);
        }
        if self.are_pending() {
            self.pending_at = now;
        }
        let are_stale = now.since(self.pending_at) > CHECKPOINTS_LAST && !view.terminating;
        if !view.is_asked_to_leave() || are_stale {
            self.task = None;
        } else if decision.writes_checkpoints {
            let hurry = self.task.as_ref().map_or_default(|task| task.hurry.clone());
            if !self.has_time(view, grace_period, now) {
                hurry.cancel();
            }
            self.task.get_or_insert_with(|| CheckpointTask {
                handle: AbortOnDropHandle::new(checkpoints(hurry.clone())),
                hurry,
            });
        }
    }

    /// A terminating pod has no time if its grace period is unknown, as when its node shuts down. Without a
    /// standby that stays, the termination is a stop and not a switchover, and is not delayed either.
    fn has_time(&self, view: &View, grace_period: Option<Duration>, now: Instant) -> bool {
        if !view.terminating {
            return true;
        }
        let has_successor = view
            .peers
            .values()
            .any(|peer| peer.announcement.condition == Condition::Standby && may_succeed(peer, now));
        let allowed = grace_period.map_or(POD_WATCH_LAG, |period| period.saturating_sub(STOP_RESERVE) / 4);
        has_successor && self.running_at.is_some_and(|at| now.since(at) < allowed)
    }
}

/// Runs `paced` until it ends or `hurry` is cancelled, and then `at_full_speed` for the pages that are left.
async fn pace_then_hurry(
    paced: impl Future<Output = Result<(), CheckpointError>>,
    at_full_speed: impl Future<Output = Result<(), CheckpointError>>,
    hurry: &CancellationToken,
) -> Result<(), CheckpointError> {
    match hurry.run_until_cancelled(paced).await {
        Some(Err(stalled @ CheckpointError::Stalled(_))) => return Err(stalled),
        Some(Err(error)) => tracing::warn!(
            error = telemetry::report(&error),
            "the checkpoint before the switchover runs at full speed: commits may wait for it"
        ),
        Some(Ok(())) | None => {}
    }
    at_full_speed.await
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::pin::pin;

    use ha::{Gate, Peer};
    use postgres::command::stall::Stalled;

    use super::*;
    use crate::fixtures;

    #[tokio::test]
    async fn checkpoints_are_written_once_per_request_to_leave() {
        let staying = fixtures::view(fixtures::record(0, 1), fixtures::primary(Gate::Open));
        let leaving = View { terminating: true, ..staying.clone() };
        let (idle, writes) =
            (Decision::default(), Decision { writes_checkpoints: true, ..Decision::default() });
        let none: fn(_) -> JoinHandle<()> = |_| unreachable!("nothing is to be written");
        let mut checkpoints = SwitchoverCheckpoints::default();
        checkpoints.update(&leaving, &idle, None, Instant(0), none);
        checkpoints.update(&leaving, &writes, None, Instant(0), |_| tokio::spawn(tokio::task::yield_now()));
        while checkpoints.are_pending() {
            checkpoints.update(&leaving, &writes, None, Instant(0), none);
            tokio::task::yield_now().await;
        }
        checkpoints.update(&leaving, &idle, None, Instant(0), none);
        assert!(!checkpoints.are_pending());
        checkpoints.update(&staying, &idle, None, Instant(0), none);
        assert!(checkpoints.are_pending(), "a new request is delayed again");

        let (held, released) = tokio::sync::oneshot::channel::<()>();
        let endless = async move {
            let _held = held;
            pending::<()>().await;
        };
        checkpoints.update(&leaving, &writes, None, Instant(0), |_| tokio::spawn(endless));
        checkpoints.update(&staying, &idle, None, Instant(0), none);
        let ended = tokio::time::timeout(Duration::from_secs(60), released).await;
        assert!(ended.is_ok(), "a request that is withdrawn ends its checkpoints");
    }

    #[tokio::test]
    async fn a_switchover_that_waits_for_long_needs_new_checkpoints() {
        let mut view = fixtures::view(fixtures::record(0, 1), fixtures::primary(Gate::Open));
        view.settings.leaving.insert(view.member.name.clone());
        let writes = Decision { writes_checkpoints: true, ..Decision::default() };
        let (mut checkpoints, write) = (SwitchoverCheckpoints::default(), |_| tokio::spawn(ready(())));
        checkpoints.update(&view, &writes, None, fixtures::seconds(100), write);
        while checkpoints.are_pending() {
            tokio::task::yield_now().await;
        }
        for (second, are_pending) in [(160, false), (161, true)] {
            checkpoints.update(&view, &Decision::default(), None, fixtures::seconds(second), write);
            assert_eq!(checkpoints.are_pending(), are_pending, "at {second}");
        }
    }

    #[tokio::test]
    async fn checkpoints_are_paced_only_while_there_is_time() {
        // The request arrives at second 0, and the checkpoints still run at `second`.
        let hurries = |was_running: bool, grace: Option<u64>, second: u64, change: fn(&mut View)| {
            let mut view = fixtures::view(fixtures::record(0, 1), fixtures::primary(Gate::Open));
            let mut checkpoints = SwitchoverCheckpoints::default();
            let endless = |_| tokio::spawn(pending());
            if was_running {
                checkpoints.update(&view, &Decision::default(), None, Instant(0), endless);
            }
            let writes = Decision { writes_checkpoints: true, ..Decision::default() };
            for now in [Instant(0), Instant(0).after(Duration::from_secs(second))] {
                let (name, standby) = fixtures::peer(1, |_| {});
                view.peers.insert(name, Peer { heard_at: now, ..standby });
                change(&mut view);
                checkpoints.update(&view, &writes, grace.map(Duration::from_secs), now, endless);
            }
            checkpoints.task.unwrap().hurry.is_cancelled()
        };
        let terminates = |view: &mut View| view.terminating = true;
        assert!(!hurries(true, None, 9999, |view| view.settings.leaving.extend([fixtures::id(0).name])));
        assert!(!hurries(true, Some(1800), 434, terminates));
        assert!(hurries(true, Some(1800), 435, terminates), "its share of the grace period is over");
        assert!(hurries(true, Some(30), 0, terminates), "a short grace period");
        assert!(!hurries(true, None, 0, terminates), "the watch may not show the deletion yet");
        assert!(hurries(true, None, 1, terminates), "no deletion, so no known grace period");
        assert!(hurries(false, Some(1800), 0, terminates), "the agent does not know when it began");
        let all_stop = |view: &mut View| {
            view.terminating = true;
            view.peers.values_mut().for_each(|peer| peer.announcement.terminating = true);
        };
        assert!(hurries(true, Some(1800), 0, all_stop));
        let only_passive = |view: &mut View| {
            view.terminating = true;
            view.peers.values_mut().for_each(|peer| peer.announcement.passive = true);
        };
        assert!(hurries(true, Some(1800), 0, only_passive));
    }

    #[tokio::test(start_paused = true)]
    async fn full_speed_follows_a_hurry_and_a_failure_to_pace_but_not_a_stall() {
        let hurry = CancellationToken::new();
        let failing = CheckpointError::Pace(std::io::Error::other("the volume is full"));
        assert!(pace_then_hurry(ready(Err(failing)), ready(Ok(())), &hurry).await.is_ok());
        let stalled = CheckpointError::Stalled(Stalled(Duration::ZERO));
        assert!(pace_then_hurry(ready(Err(stalled)), ready(Ok(())), &hurry).await.is_err());

        let mut endless = pin!(pace_then_hurry(pending(), ready(Ok(())), &hurry));
        assert!(tokio::time::timeout(STOP_RESERVE, &mut endless).await.is_err());
        hurry.cancel();
        tokio::time::timeout(STOP_RESERVE, endless).await.unwrap().unwrap();
    }
}
