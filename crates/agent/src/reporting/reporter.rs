//! Turns what the main loop sees into `/status`, metrics, log lines, Events and this member's notes.

use std::sync::Arc;

use api::LogicalSlotStatus;
use api::health::Reason;
use ha::{Announcement, Decision, Instant, View};
use postgres::replication::logical_slots::SlotInventory;

use super::cluster_status::logical_slots::{self, ReportedSlots};
use super::event_sender::EventSender;
use super::events::ReportedEvents;
use super::http::StatusHandle;
use super::init_progress::InitProgress;
use super::long_recovery::LongRecovery;
use super::member_problem::commit_stall::CommitStall;
use super::member_problem::{
    Failure, LastingProblem, Problem, Symptoms, awaited_voters, escalated_warnings, volume_fault,
};
use crate::member::findings::{DivergedWal, Findings};
use crate::peers::MemberNotes;
use crate::server::server_facts::ReplayState;

/// The CRD's schema allows this many directories of diverged WAL in a member's status.
const MAX_DIVERGED_WAL_ENTRIES: usize = 16;

pub(crate) struct Reporter {
    pub(crate) status: StatusHandle,
    pub(crate) event_sender: EventSender,
    reported_events: ReportedEvents,
    problem: LastingProblem,
    commit_stall: CommitStall,
    long_recovery: LongRecovery,
    init_progress: InitProgress,
    reported_slots: ReportedSlots,
}

/// What the agent is doing to PostgreSQL.
#[derive(Debug)]
pub(crate) struct Activity<'a> {
    /// Whether the running act creates the cluster's first data directory.
    pub(crate) is_initialising: bool,
    pub(crate) progress: Option<String>,
    pub(crate) failing: Option<Failure<'a>>,
    /// What keeps a shadow from receiving or replaying.
    pub(crate) of_shadow: Option<&'a Problem>,
    /// For how long the volume has completed no write.
    pub(crate) volume_silence: std::time::Duration,
    /// The field of the spec that sets the size of this member's volume.
    pub(crate) size_field: String,
}

impl Reporter {
    pub(crate) fn new(status: StatusHandle, event_sender: EventSender) -> Self {
        Self {
            status,
            event_sender,
            reported_events: ReportedEvents::default(),
            problem: LastingProblem::default(),
            commit_stall: CommitStall::default(),
            long_recovery: LongRecovery::default(),
            init_progress: InitProgress::default(),
            reported_slots: ReportedSlots::default(),
        }
    }

    pub(crate) fn show_decision(&mut self, view: &View, decision: &Decision, replay: ReplayState) {
        self.status.set_replay_blocked(replay == ReplayState::Blocked);
        self.status.publish(view, decision);
        self.reported_events.log_changed_decision(decision);
    }

    /// Sets the metrics of the logical slots, warns of new losses, and returns the slots for the cluster's status.
    pub(crate) fn report_logical_slots(
        &mut self,
        cluster_uid: &str,
        inventory: Option<&SlotInventory>,
        view: &View,
        now: Instant,
    ) -> Option<Arc<[LogicalSlotStatus]>> {
        let slots = inventory.and_then(|inventory| logical_slots::describe(inventory, view, now));
        self.status.metrics().observe_logical_slots(slots.as_deref().unwrap_or_default());
        let Some(slots) = slots else {
            self.reported_slots = ReportedSlots::default();
            return None;
        };
        for slot in self.reported_slots.new_losses(&slots) {
            self.event_sender.send_slot_lost(cluster_uid, slot);
        }
        Some(self.reported_slots.update(slots, now))
    }

    /// Whether the member is ready, according to the view that was shown last.
    pub(crate) fn is_ready(&self) -> bool {
        self.status.readiness().is_ready()
    }

    /// Returns this member's problem and progress, for the cluster's status.
    pub(crate) fn describe_member(
        &mut self,
        view: &View,
        decision: &Decision,
        findings: &Findings,
        activity: Activity<'_>,
        now: Instant,
    ) -> MemberNotes {
        let Activity { is_initialising, progress, failing, of_shadow, volume_silence, size_field } = activity;
        let readiness = self.status.readiness();
        let warnings = &escalated_warnings(&findings.warnings);
        let seen =
            Symptoms { readiness: &readiness, decision, is_initialising, failing, warnings, of_shadow };
        self.status.metrics().observe_commit_stall(self.commit_stall.observe(&view.postgres, now));
        let is_underway = !readiness.is_ready() && failing.is_none();
        let awaited = awaited_voters::find(decision);
        self.status.metrics().observe_awaited_members(awaited);
        let problem = self.commit_stall.add_to(self.problem.observe(seen, now));
        let problem =
            awaited_voters::add_to(problem, awaited, &view.member.name, self.event_sender.namespace());
        let fault = decision.volume.fault;
        self.status.metrics().observe_volume_fault(fault);
        let notes = MemberNotes {
            progress: self.init_progress.observe(progress, now),
            recovering: self.long_recovery.observe(&view.postgres, is_underway, now),
            ..notes_of(findings, volume_fault::add_to(problem, view, fault, volume_silence, &size_field))
        };
        self.status.set_problem(&notes);
        notes
    }

    /// Sends an Event for each of the `due` warnings, and for a new refusal of parameters.
    pub(crate) fn send_warnings(
        &mut self,
        cluster_uid: &str,
        announced: &Announcement,
        has_good_parameters: bool,
        due: &[(Reason, String)],
    ) {
        let (events, sender) = (&mut self.reported_events, &self.event_sender);
        events.report_refused_parameters(
            sender,
            cluster_uid,
            announced.parameters_refused.as_ref(),
            has_good_parameters,
        );
        for (reason, message) in due {
            sender.send_warning(cluster_uid, *reason, message);
        }
    }
}

/// Selects the findings to send to the peers. The leader copies them into the PostgresCluster's status.
pub(super) fn notes_of(findings: &Findings, problem: Option<Problem>) -> MemberNotes {
    let kept = |kept: &DivergedWal| api::KeptWal {
        path: kept.path.clone(),
        bytes: i64::try_from(kept.bytes).unwrap_or(i64::MAX),
    };
    MemberNotes {
        diverged_wal: findings.diverged_wal.iter().take(MAX_DIVERGED_WAL_ENTRIES).map(kept).collect(),
        problem_code: problem.as_ref().map(|problem| problem.code),
        problem: problem.map(|problem| problem.text),
        passwords_differ: findings.warnings.message(Reason::PasswordsDiffer).map(str::to_owned),
        used_bytes: findings.used_bytes.and_then(|bytes| i64::try_from(bytes).ok()),
        outgrown: findings.outgrown.and_then(|bytes| i64::try_from(bytes).ok()),
        restore_bytes: findings.restore_bytes.and_then(|bytes| i64::try_from(bytes).ok()),
        ..MemberNotes::default()
    }
}
