//! Between decisions, an agent remembers the times of its observations, the seals that its peers reported,
//! and fence tokens. An agent that loses this memory in a restart is slower but still safe.

use std::collections::BTreeMap;

use crate::action::{FenceToken, ServerActionKind};
use crate::announcement::SealReport;
use crate::record::Record;
use crate::rules::{Rule, Rules};
use crate::types::{Boot, Epoch, Incarnation, Instant, Lsn, MemberId, Version};
use crate::upgrade::GiveUp;
use crate::view::Names;

/// One agent's memory. Every start of the agent begins with [`Memory::default`].
#[derive(Debug, Clone, Default)]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct Memory {
    pub(crate) rules: Rules,
    /// The fence token of this agent's newest successful swap, until an action consumes it.
    pub(crate) won: Option<FenceToken>,
    /// The newest record that was seen. It is used while the API server does not answer.
    pub(crate) record: Option<Record>,
    /// The current epoch and when this agent first saw it.
    pub(crate) epoch_seen: Option<(Epoch, Instant)>,
    /// The epoch for which a promotion or a start as a primary was ordered, and when.
    pub(crate) acting: Option<(Epoch, Instant)>,
    /// The epoch for which a start as a primary was ordered. Cleared when PostgreSQL answers.
    pub(crate) starting_primary: Option<Epoch>,
    /// Whether the last start as a primary failed. If so, PostgreSQL must next start as a standby.
    pub(crate) start_failed: bool,
    /// The newest epoch in which this agent saw its member lead, with PostgreSQL running as a primary.
    pub(crate) led: Option<Epoch>,
    pub(crate) first_decision_at: Option<Instant>,
    /// Whether PostgreSQL was a primary when it last answered, or `None` if it has never answered this agent.
    /// A primary that no longer answers its agent may still serve clients.
    pub(crate) was_primary: Option<bool>,
    pub(crate) decision_count: u64,
    /// Asynchronous mode: the value of `decision_count` at this member's last decision as the leader.
    pub(crate) last_leading_decision: u64,
    /// Since when this member has claimed to lead in every announcement.
    pub(crate) announces_lead_since: Option<Instant>,
    /// Asynchronous mode: when this leader sent the newest announcement that all peers have confirmed.
    pub(crate) granted_at: Option<Instant>,
    /// When this agent last heard a peer say that it leads in the record's epoch or a later epoch.
    pub(crate) heard_leading: Option<Instant>,
    /// When the leader of the current epoch gave its last sign of life.
    pub(crate) leader_alive_at: Option<Instant>,
    /// The flush position that the leader announced last. A standby's lag is measured against it.
    pub(crate) leader_flushed: Option<(Epoch, Lsn)>,
    /// Each peer's report of its seal and WAL position. A report stays valid even if its sender dies.
    pub(crate) reports: BTreeMap<MemberId, Reported>,
    /// Since when this member has had enough seals to replace the leader of this epoch.
    pub(crate) satisfied_since: Option<(Epoch, Instant)>,
    /// Since when this member has been sealed for an epoch above the record's epoch.
    pub(crate) sealed_since: Option<(Epoch, Instant)>,
    /// Since when the record has named this member as leader while its PostgreSQL is not a primary.
    pub(crate) down_since: Option<Instant>,
    /// When this stopped leader last put off its restart, because its standbys were still sealing.
    pub(crate) awaited_seals_at: Option<Instant>,
    /// When this leader's right to lead was last confirmed, by its standbys or by a read of the record (§5).
    pub(crate) authority_at: Option<Instant>,
    /// The newest epoch in which the Service `pgwrite` was seen to point to this member.
    pub(crate) published: Option<Epoch>,
    /// The primary's current `synchronous_standby_names`, and a flush position that was read after this value
    /// took effect. The position is `None` until the agent sees the value a second time, because the first
    /// time it may have read the position too early.
    ///
    /// Suppose that the leader changes the value to a new electorate. Commits before this position may be
    /// only on the old standbys. So the old electorates stay in the record until enough of the new standbys
    /// have flushed up to this position (I8).
    pub(crate) names_in_force: Option<(Names, Option<Lsn>)>,
    /// When a change of the primary's `synchronous_standby_names` became due, until it has settled.
    pub(crate) changes_names_since: Option<Instant>,
    /// When that change counts as settled. `None` while it is not in effect.
    pub(crate) names_settle_at: Option<Instant>,
    /// Whether the gate has been seen open since PostgreSQL last became a primary.
    pub(crate) gate_opened: bool,
    /// This agent has made PostgreSQL a primary, and has not ordered its gate to open since.
    pub(crate) keeps_gate_closed: bool,
    /// Whether this member's log is known to hold all WAL that the member ever acknowledged (§12).
    pub(crate) is_proven: bool,
    /// A position that the leader of this epoch has announced. Flushing up to it proves the log.
    pub(crate) proof_target: Option<(Epoch, Lsn)>,
    /// Since when this candidate could have won in the current epoch with the help of unproven seals.
    pub(crate) could_win_since: Option<Instant>,
    /// The streams of this leader's standbys.
    pub(crate) standbys: BTreeMap<Incarnation, StreamHealth>,
    /// When this member first saw a switchover in the record, or first wanted to start a switchover. For a
    /// standby, the time begins again for as long as the leader serves.
    pub(crate) switchover_since: Option<Instant>,
    /// The generation of the record at the previous decision.
    pub(crate) generation_seen: u64,
    /// When the leader of this epoch first reported where the WAL of its stopped PostgreSQL ends.
    pub(crate) ended_since: Option<(Epoch, Instant)>,
    /// When the last switchover failed.
    pub(crate) switchover_failed: Option<Instant>,
    /// When the termination of this pod was first seen.
    pub(crate) terminating_since: Option<Instant>,
    /// When an uninitialised record was first seen.
    pub(crate) uninitialised_since: Option<Instant>,
    /// The repair that the data directory needs once PostgreSQL has stopped. The choice of repair depends on
    /// the leader's WAL, so it is valid only in the given epoch.
    pub(crate) repair: Option<(Epoch, Repair)>,
    /// Why this member's copy is being replaced, until it streams again.
    pub(crate) clone_cause: Option<crate::decision::Reason>,
    /// Since when this standby's replay position has been outside its leader's WAL history.
    pub(crate) diverged_since: Option<Instant>,
    /// Since when this agent has known that its intact data directory cannot follow the leader.
    pub(crate) cannot_follow_since: Option<Instant>,
    /// Since when this member has asked the leader to allow a clone (§10).
    pub(crate) wants_clone_since: Option<Instant>,
    /// The number of repairs after which the data directory still could not follow the leader.
    pub(crate) repair_attempts: u32,
    /// When each rate-limited kind of action was last ordered.
    pub(crate) ordered: BTreeMap<ServerActionKind, Instant>,
    /// Asynchronous mode: the version of the record that this agent wrote last, and when it first sent that
    /// write. The leader's lease runs from that time. `None` if the agent does not know when the lease began.
    pub(crate) lease_from: Option<(Version, Instant)>,
    /// When this member accepted a request for a forced promotion in this epoch.
    pub(crate) forced_since: Option<(Epoch, Instant)>,
    /// The epoch in which this member refused a forced promotion because the leader was still serving. The
    /// refusal lasts until the epoch ends.
    pub(crate) force_refused: Option<Epoch>,
    /// The version of the record that the last swap tried to replace, and when the first attempt was sent.
    /// Retries do not change the time, because the first attempt may have succeeded without a response.
    pub(crate) swapped: Option<(Version, Instant)>,
    /// The new system of the last major upgrade that this agent has tried to begin.
    pub(crate) began_upgrade: Option<u64>,
    /// The attempt at a major upgrade that the record shows.
    pub(crate) attempt: Option<Attempt>,
    pub(crate) site: crate::decide::SiteMemory,
}

/// What an agent remembers of one attempt at a major upgrade.
#[derive(Debug, Clone)]
pub(crate) struct Attempt {
    pub(crate) system_identifier: u64,
    /// When this agent first saw the attempt in the record.
    pub(crate) seen_at: Instant,
    /// Since when the leader could commit.
    pub(crate) ready_since: Option<Instant>,
    /// Once the leader has given up, it never sends the commit again.
    pub(crate) given_up: Option<GiveUp>,
}

/// How a data directory becomes a copy of the leader's again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repair {
    /// Run `pg_rewind` back to the point where this member's WAL diverged from the leader's WAL.
    Rewind,
    Reclone {
        /// The directory may hold WAL that the leader lacks.
        diverged: bool,
    },
    ReplaceDamaged,
}

/// A peer's report of its seal and WAL position, with facts about the life that sent the report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Reported {
    pub(crate) report: SealReport,
    /// The system of the reported position, as announced.
    pub(crate) system_identifier: Option<u64>,
    pub(crate) boot: Boot,
    /// The epoch in which the sender announced that it had stopped leading. The sender announces this only if
    /// its PostgreSQL is down and none of its older lives can still run.
    pub(crate) released: Option<Epoch>,
    /// Whether an older life of the sender may still be running as a primary. If so, the sender's seal counts
    /// only as a standby's seal.
    ///
    /// Normally, a member's seal alone satisfies each electorate that was created while that member led. But
    /// suppose that a leader's pod is deleted by force and keeps running, while the member starts again on
    /// another node with an older copy of the WAL. If the new life's seal were enough, that copy could win
    /// the election, and commits that the old life has acknowledged would be lost (§2).
    pub(crate) older_life: bool,
    pub(crate) unproven: bool,
}

impl Reported {
    /// Whether this report, which must come from the leader, counts as the leader's own seal. The record
    /// names one life of the leader, and a report from that life always counts.
    ///
    /// Suppose that the leader has restarted, and the report comes from its new life. The old life may still
    /// be acknowledging commits on an unreachable node. So the report counts only if the new life has
    /// announced `released` in the record's epoch, which shows that all older lives have ended (§2).
    pub(crate) fn of_recorded_life(&self, record: &Record) -> bool {
        self.released == Some(record.epoch)
            || record.leader.as_ref().is_some_and(|leader| leader.boot == self.boot)
    }
}

/// The health of a standby's stream, as its leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StreamHealth {
    /// Since when the standby has streamed without a break.
    pub(crate) streaming_since: Option<Instant>,
    /// The standby's next target: the position that the leader had flushed at `healthy_at`.
    pub(crate) mark: Lsn,
    /// When the streaming standby last reached its target. `mark` then moves on.
    pub(crate) healthy_at: Instant,
}

impl Memory {
    /// For simulators: a memory with some rules switched off.
    #[cfg(any(test, feature = "switchable-rules"))]
    pub fn with_rules(rules: Rules) -> Self {
        Self { rules, ..Self::default() }
    }

    /// For model checkers, which rebuild the memory: this agent has begun the upgrade to that system.
    #[cfg(any(test, feature = "switchable-rules"))]
    #[must_use]
    pub fn having_begun(self, began_upgrade: Option<u64>) -> Self {
        Self { began_upgrade, ..self }
    }

    /// For model checkers, in which every other timeout has expired: the wait for all voters begins anew.
    #[cfg(any(test, feature = "switchable-rules"))]
    pub fn restart_wait_for_voters(&mut self) {
        self.could_win_since = None;
    }

    /// Restores the time at which the leader's lease began, as saved by the previous agent
    /// ([`Self::lease_from`]). Without this time, an agent that starts beside a running primary in
    /// asynchronous mode would consider the lease expired, and would stop PostgreSQL before renewing it.
    #[must_use]
    pub fn resumed(self, lease_from: Option<Instant>) -> Self {
        Self { lease_from: lease_from.map(|at| (Version(String::new()), at)), ..self }
    }

    /// Stores the fence token of a confirmed swap ([`crate::Swap::won`]). The driver calls this before the
    /// next `decide`. A newer token replaces an older one.
    pub fn won(&mut self, token: FenceToken) {
        // In asynchronous mode, the leader's lease counts from when the swap was first sent. A second call
        // with the same token must not extend the lease. The driver makes such a call if the action that
        // needs the token could not begin.
        if self.rules.hold(Rule::DeadlineBeforeRequest)
            && self.lease_from.as_ref().is_none_or(|(known, _)| known != token.version())
            && let Some((_, at)) = self.swapped.take()
        {
            self.lease_from = Some((token.version().clone(), at));
        }
        if self.won.as_ref().is_none_or(|old| old.epoch() <= token.epoch()) {
            self.won = Some(token);
        }
    }

    /// Asynchronous mode: when this leader's lease began. The driver stores the value in the supervisor's
    /// memory, where a restarted agent finds it.
    pub fn lease_from(&self) -> Option<Instant> {
        self.lease_from.as_ref().map(|(_, at)| *at)
    }

    /// The driver keeps this for a restarted agent ([`crate::VolumeView::was_proven`]).
    pub fn is_proven(&self) -> bool {
        self.is_proven
    }

    /// Stores the record that a confirmed swap wrote. The driver calls this together with [`Self::won`]. The
    /// member then knows what it wrote, even if the record is deleted before the next decision.
    pub fn wrote(&mut self, record: &Record) {
        if self.record.as_ref().is_none_or(|known| known.is_older_than(record)) {
            self.record = Some(record.clone());
        }
    }

    /// Limits actions of this kind to one per `pause`. Returns true, and notes the time, if one is due now.
    pub(crate) fn paced(&mut self, kind: ServerActionKind, now: Instant, pause: std::time::Duration) -> bool {
        let due = self.ordered.get(&kind).is_none_or(|last| now.since(*last) >= pause);
        if due {
            self.ordered.insert(kind, now);
        }
        due
    }
}
