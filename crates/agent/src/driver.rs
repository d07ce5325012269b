//! The agent's main loop: observes, lets the protocol decide, publishes the result, and acts.
//!
//! Every iteration decides from the current state alone, so there is no to-do list. An iteration must never
//! block, so three kinds of work run as background tasks:
//! - acts: operations on PostgreSQL and its data directory, one at a time. A stop preempts any other act.
//! - swaps: compare-and-swap writes of the record, one at a time.
//! - other calls to the API server.
//!
//! The rules of the protocol are in [`ha::decide`], not here. Each act checks its own preconditions again
//! just before its irreversible step.

mod act;
mod act_slot;
mod decision_log;
mod dispatch;
mod ended_act;
mod image_change;
mod observe;
mod pod_termination;
mod proof_note;
mod publish;
mod record_upkeep;
mod start;
mod switchover_checkpoints;
mod view;
mod wakeups;

use std::sync::Arc;
use std::time::Duration;

use ha::{Instant, Memory};
use k8s_openapi::api::coordination::v1::Lease;
use kubernetes::client::Origin;
use kubernetes::watch::Watch;
use tokio::task::JoinHandle;

use crate::acts::upkeep::UpkeepTimes;
use crate::clock;
use crate::configuration::agent_config::AgentConfig;
use crate::major_upgrade::jobs::UpgradeJobs;
use crate::member::Member;
use crate::peers::Channel;
use crate::protocol_state::record::SwapOutcome;
use crate::reporting::http::StatusHandle;
use crate::reporting::reporter::Reporter;
use crate::routes::RoutePublisher;
use crate::routes::member_pods::MemberPods;
use crate::server::crash_loop::CrashLoop;
use crate::server::postgres_probe::PostgresProbe;
use crate::server::postmaster::Postmaster;
use act_slot::ActSlot;
use decision_log::DecisionLog;
use dispatch::Features;
use image_change::ImageChange;
use pod_termination::{PodTermination, Work};
use proof_note::ProofNote;
use record_upkeep::RecordUpkeep;
use switchover_checkpoints::SwitchoverCheckpoints;
use wakeups::Wakeups;

const MAX_ITERATION_INTERVAL: Duration = Duration::from_millis(200);

/// Runs the main loop. Returns `Ok` after telling the supervisor that the pod may end. After an error, the
/// agent must restart.
pub(crate) async fn run(
    config: AgentConfig,
    api_server: Origin,
    postmaster: Postmaster,
    channel: Channel,
    status: StatusHandle,
) -> anyhow::Result<()> {
    Box::pin(Driver::start(config, api_server, postmaster, channel, status).await?.run_loop()).await
}

struct Driver {
    member: Arc<Member>,
    features: Arc<Features>,

    // For `observe`:
    wakeups: Wakeups,
    probe: PostgresProbe,
    member_pods: MemberPods,
    /// Kept only because dropping it would end the watch.
    _lease: Watch<Lease>,

    // For `decide`:
    memory: Memory,
    proof_note: ProofNote,
    log: DecisionLog,

    // For `publish`:
    reporter: Reporter,
    crash_loop: CrashLoop,
    wal_switch: tokio::sync::watch::Receiver<Option<api::WalSwitch>>,

    // For `act`:
    routes: RoutePublisher,
    swap: Option<JoinHandle<SwapOutcome>>,
    act_slot: ActSlot,
    upkeep_times: UpkeepTimes,
    record_upkeep: RecordUpkeep,
    switchover_checkpoints: SwitchoverCheckpoints,
    upgrade_jobs: UpgradeJobs,
    image_change: ImageChange,
    pod_termination: PodTermination,
}

impl Driver {
    async fn run_loop(mut self) -> anyhow::Result<()> {
        loop {
            self.member.server.postmaster.progress().touch();
            self.wait_for_new_probe().await;
            let now = clock::now();
            let wake_at = match self.run_iteration(now) {
                Some(outcome) if outcome.finished => {
                    tracing::info!("PostgreSQL is stopped and nothing is left to do: the pod may end");
                    self.member.server.postmaster.report_finished()?;
                    self.member.server.postmaster.supervisor_gone().await;
                    return Ok(());
                }
                Some(outcome) => outcome.wake_at,
                None => None,
            };
            let pause =
                wake_at.map_or(MAX_ITERATION_INTERVAL, |at| clock::until(at).min(MAX_ITERATION_INTERVAL));
            self.wait_for_event(pause).await;
        }
    }

    /// Returns `None` until the cluster's settings have been read, because every decision needs them.
    fn run_iteration(&mut self, now: Instant) -> Option<IterationOutcome> {
        let wanted = self.member.cluster_config.get().settings?;
        let view = self.observe(&wanted, now);
        let decision = ha::decide(&mut self.memory, &view, now);
        self.log.decided(now, &view, &decision);
        if self.memory.is_proven() && matches!(&view.postgres, ha::Postgres::Standby(it) if it.streaming) {
            self.proof_note.write(&self.member.server.postmaster);
        }
        let announcement = self.publish(&wanted, &view, &decision, now);
        self.act(&wanted, &view, &decision, &announcement, now);
        let is_gone = self.member.server.postmaster.current_state().is_gone();
        let finished = view.terminating
            && ((is_gone && image_change::is_due(&view))
                || self.pod_termination.may_end(&view, self.work(), now));
        Some(IterationOutcome { wake_at: decision.wake_at, finished })
    }

    fn work(&self) -> Work {
        if self.act_slot.running_act().is_some() {
            Work::Act
        } else if self.swap.is_some() || self.routes.is_busy() {
            Work::ApiCall
        } else {
            Work::None
        }
    }

    /// Waits briefly for a probe of PostgreSQL that is newer than the last act, because older probes do not
    /// show the act's changes. Meanwhile, the peers keep receiving the state that this member last announced.
    async fn wait_for_new_probe(&mut self) {
        let last_act_ended_at = self.member.server.acts.last_ended_at();
        let _ = tokio::time::timeout(
            MAX_ITERATION_INTERVAL,
            self.wakeups.wait_for_probe_since(last_act_ended_at),
        )
        .await;
    }

    /// Waits for at most `pause` until an input changes or a background task ends.
    async fn wait_for_event(&mut self, pause: Duration) {
        let Self { member, act_slot, routes, swap, wakeups, .. } = self;
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = wakeups.wait_for_any(&member.channel) => {}
            () = routes.wait_for_call(clock::now) => {}
            ended = act_slot.wait_for_end(clock::now) => self.report_ended_act(&ended),
            outcome = wait_for_swap(swap) => self.handle_swap_outcome(outcome),
        }
    }
}

struct IterationOutcome {
    wake_at: Option<Instant>,
    finished: bool,
}

async fn wait_for_swap(
    swap: &mut Option<JoinHandle<SwapOutcome>>,
) -> Result<SwapOutcome, tokio::task::JoinError> {
    match swap {
        Some(task) => task.await,
        None => std::future::pending().await,
    }
}
