//! The loop's last step: starts the work that the decision asks for, and the upkeep that is due.

use std::sync::Arc;
use std::time::Duration;

use api::MemberSettings;
use ha::{
    Action, Announcement, Decision, FenceToken, Instant, Purpose, RecordView, ServerAction, ServerActionKind,
    Swap, View,
};

use super::act_slot::SlotAct;
use super::{Driver, dispatch};
use crate::acts::upkeep;
use crate::protocol_state::record::SwapOutcome;
use crate::sites;

/// Committing the epoch wakes the operator and the old leader, and makes every member flush its promise. The clients
/// that wait for the gate go first.
const CLIENTS_HEAD_START: Duration = Duration::from_millis(100);

impl Driver {
    pub(super) fn act(
        &mut self,
        wanted: &MemberSettings,
        view: &View,
        decision: &Decision,
        announcement: &Announcement,
        now: Instant,
    ) {
        let (mut swap, mut route, mut on_server) = (None, None, Vec::new());
        for action in decision.actions.iter().cloned() {
            match action {
                Action::Swap(action) => swap = Some(action),
                Action::Route(action) => route = Some(action),
                Action::Server(action) => on_server.push(action),
            }
        }
        let pods = self.member_pods.facts();
        self.routes.set_proxies(wanted, &self.member.proxies.serving(now));
        self.routes.start_next_call(view, announcement, route, wanted, &pods, now);
        if let Some(swap) = swap {
            let clients_wait =
                swap.purpose == Purpose::CommitEpoch && on_server.contains(&ServerAction::OpenGate);
            self.start_swap(swap, clients_wait.then_some(CLIENTS_HEAD_START));
        }
        if announcement.streams_from.is_some() || view.spool.as_ref().is_some_and(|it| it.end > it.released) {
            self.member.memory.clones.note_stream();
        }
        self.watch_for_crash_loop(self.reporter.is_ready(), now);
        if self.features.bootstrap.failed_attempt.take_correction() {
            self.act_slot.forget_failures(SlotAct::Protocol(ServerActionKind::Initialise));
        }
        self.features.shadow.limit_release(decision.release_up_to);
        sites::assign_duties(&self.features.site, view, decision.site, announcement, now);
        self.start_actions(on_server, now);
        self.switchover_checkpoints.start_if_due(
            &self.member,
            view,
            decision,
            pods.get(&view.member.name.0),
            now,
        );
        if let RecordView::Known { record, .. } = &view.record {
            self.member.memory.first_checkpoint.observe(record);
            self.member.memory.first_checkpoint.hurry_for_repairs(record, view, now);
        }
        self.upgrade_jobs.run_due(&self.features.upgrade, wanted.upgrade.as_ref(), view, decision, now);
        self.start_upkeep(view, decision.rewind_source, now);
        self.record_upkeep.run_due(&self.member, view, decision, self.swap.is_some(), now);
    }

    fn start_swap(&mut self, swap: Swap, delay: Option<Duration>) {
        if self.swap.is_none() {
            tracing::info!(purpose = ?swap.purpose, epoch = %swap.record.epoch, "swapping the record");
            let record_client = self.member.record.clone();
            self.swap = Some(tokio::spawn(async move {
                if let Some(delay) = delay {
                    tokio::time::sleep(delay).await;
                }
                record_client.swap(swap).await
            }));
        }
    }

    fn start_actions(&mut self, actions: Vec<ServerAction>, now: Instant) {
        let token_of = |action: &ServerAction| match action {
            ServerAction::Promote { fence, .. } | ServerAction::StartPrimary { fence, .. } => {
                Some(fence.clone())
            }
            _ => None,
        };
        let tokens: Vec<FenceToken> = actions.iter().filter_map(token_of).collect();
        let (member, features) = (Arc::clone(&self.member), Arc::clone(&self.features));
        let run =
            move |actions| async move { Box::pin(dispatch::run_actions(&member, &features, actions)).await };
        if !actions.is_empty() && !self.act_slot.offer_actions(actions, now, run) {
            // The act did not start, so keep its fence token for the next try.
            for fence in tokens {
                self.keep_token(fence);
            }
        }
    }

    fn start_upkeep(&mut self, view: &View, is_rewind_source: bool, now: Instant) {
        // Upkeep needs the volume, and would keep the slot while that hangs.
        if self.act_slot.running_act().is_some() || view.volume.is_late {
            return;
        }
        if let Ok(wanted) = self.member.settings() {
            self.member.parameters.forget_outdated_refusal(&wanted.postgres);
        }
        let run = self.member.server.facts.get().run;
        let Some(due) = upkeep::next_upkeep(
            &self.member,
            &self.features.site,
            view,
            is_rewind_source,
            &self.upkeep_times,
            now,
        ) else {
            return;
        };
        let (member, features) = (Arc::clone(&self.member), Arc::clone(&self.features));
        let work = async move { upkeep::run_upkeep(&member, &features.site, due).await };
        if self.act_slot.offer_upkeep(due, now, work) {
            self.upkeep_times.set_started(due, run, now);
        }
    }

    pub(super) fn handle_swap_outcome(&mut self, outcome: Result<SwapOutcome, tokio::task::JoinError>) {
        self.swap = None;
        match outcome {
            Ok(SwapOutcome::Won { token, written }) => {
                let epoch = self.member.record.get().record().map(|before| before.epoch);
                if epoch != Some(token.epoch()) {
                    self.reporter.status.metrics().count_won_election();
                }
                self.log.wrote(written.snapshot.record());
                self.memory.wrote(written.snapshot.record());
                self.member.record.store_written(*written);
                tracing::info!(epoch = %token.epoch(), timeline = %token.timeline(), "won the record");
                self.keep_token(token);
            }
            Ok(SwapOutcome::NotWon { why }) => tracing::info!(why, "did not win the record"),
            Err(error) => tracing::error!(%error, "the task that swaps the record has failed"),
        }
    }

    fn keep_token(&mut self, fence: FenceToken) {
        self.log.won(&fence);
        self.memory.won(fence);
        // In asynchronous mode, the leader holds a time-limited lease (not the Lease object). Store the
        // lease's start time in the supervisor. Otherwise a restarted agent could not tell when the lease
        // expires, and would have to restart PostgreSQL.
        if let Some(from) = self.memory.lease_from()
            && let Err(error) = self.member.server.postmaster.keep_lease(from)
        {
            tracing::warn!(%error, "the supervisor could not store the start time of the lease");
        }
    }

    /// Restores the last good parameters if PostgreSQL keeps exiting, because new values may be the cause.
    fn watch_for_crash_loop(&mut self, is_ready: bool, now: Instant) {
        if is_ready || self.act_slot.busy_with().is_some() {
            self.crash_loop.forget_exits();
        }
        let postmaster = &self.member.server.postmaster;
        if let Some(why) =
            self.crash_loop.observe(postmaster.current_state(), now, || postmaster.start_errors())
        {
            let member = Arc::clone(&self.member);
            tokio::spawn(async move {
                if let Err(error) = member.parameters.restore_proven(&why).await {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "the last good parameters could not be restored"
                    );
                }
            });
        }
    }
}
