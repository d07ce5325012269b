//! What one agent remembers between decisions: when it first observed something, its peers' seal reports, and
//! fence tokens. An agent that loses this memory in a restart is slower but still safe.

use std::collections::BTreeMap;

use crate::action::{FenceToken, ServerActionKind};
use crate::announcement::SealReport;
use crate::record::Record;
use crate::rules::{Rule, Rules};
use crate::types::{Boot, Epoch, Incarnation, Instant, Lsn, MemberId, Version};
use crate::view::Names;

/// One agent's memory. Every start of the agent begins with [`Memory::default`].
#[derive(Debug, Clone, Default)]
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
    /// The last start as a primary failed, so PostgreSQL must first run as a standby.
    pub(crate) start_failed: bool,
    /// The newest epoch in which this agent saw its PostgreSQL lead.
    pub(crate) led: Option<Epoch>,
    pub(crate) first_decision_at: Option<Instant>,
    /// Whether PostgreSQL was a primary when it last answered, or `None` if it has never answered this agent.
    /// An unresponsive primary may still serve clients.
    pub(crate) was_primary: Option<bool>,
    pub(crate) decision_count: u64,
    /// The `decision_count` of the last decision as a leader in asynchronous mode.
    pub(crate) last_leading_decision: u64,
    /// Since when this member has claimed the lead in every announcement (its status message to peers).
    pub(crate) announces_lead_since: Option<Instant>,
    /// Asynchronous mode: the send time of this leader's last announcement that all peers confirmed.
    pub(crate) granted_at: Option<Instant>,
    /// When a leader of the record's epoch, or of a later one, was last heard.
    pub(crate) heard_leading: Option<Instant>,
    /// When the leader of the current epoch gave its last sign of life.
    pub(crate) leader_alive_at: Option<Instant>,
    /// The flush position that the leader announced last. A standby's lag is measured against it.
    pub(crate) leader_flushed: Option<(Epoch, Lsn)>,
    /// Each peer's report of its seal and WAL position. A report stays valid if its sender dies.
    pub(crate) reports: BTreeMap<MemberId, Reported>,
    /// Since when this member has had enough seals to replace the leader of this epoch.
    pub(crate) satisfied_since: Option<(Epoch, Instant)>,
    /// Since when this member is sealed for an epoch above the record's.
    pub(crate) sealed_since: Option<(Epoch, Instant)>,
    /// Since when this member has been the recorded leader without running as a primary.
    pub(crate) down_since: Option<Instant>,
    /// The newest instant at which this leader's authority was confirmed (§5).
    pub(crate) authority_at: Option<Instant>,
    /// The newest epoch in which the Service `pgwrite` was seen to point to this member.
    pub(crate) published: Option<Epoch>,
    /// The `synchronous_standby_names` in effect, and a flush position that was read after they took effect.
    pub(crate) names_in_force: Option<(Names, Option<Lsn>)>,
    /// Whether the gate was seen open since PostgreSQL last became a primary.
    pub(crate) gate_opened: bool,
    /// The streams of this leader's standbys.
    pub(crate) standbys: BTreeMap<Incarnation, StreamHealth>,
    /// When a switchover was first seen or wanted.
    pub(crate) switchover_since: Option<Instant>,
    /// When the leader of this epoch first reported where its WAL ends, after it had stopped.
    pub(crate) ended_since: Option<(Epoch, Instant)>,
    /// When the last switchover failed.
    pub(crate) switchover_failed: Option<Instant>,
    /// When the termination of this pod was first seen.
    pub(crate) terminating_since: Option<Instant>,
    /// When an uninitialised record was first seen.
    pub(crate) uninitialised_since: Option<Instant>,
    /// The repair that the data directory needs once PostgreSQL has stopped. It is valid only in the given
    /// epoch, because it depends on the leader's log.
    pub(crate) repair: Option<(Epoch, Repair)>,
    /// Since when this standby's replay position has been outside its leader's WAL history.
    pub(crate) diverged_since: Option<Instant>,
    /// Since when the data directory, although intact, is known to be unable to follow its leader.
    pub(crate) cannot_follow_since: Option<Instant>,
    /// The number of repairs after which the data directory still could not follow the leader.
    pub(crate) repair_attempts: u32,
    /// When each rate-limited kind of action was last ordered.
    pub(crate) ordered: BTreeMap<ServerActionKind, Instant>,
    /// Asynchronous mode: the version of the record that this agent wrote last, and when it first sent that
    /// write. The leader's lease runs from that time. `None` if the agent has written nothing and so does not
    /// know how old the lease is.
    pub(crate) lease_from: Option<(Version, Instant)>,
    /// When this member accepted a request for a forced promotion in this epoch.
    pub(crate) forced_since: Option<(Epoch, Instant)>,
    /// The epoch in which a forced promotion was refused because a serving leader was heard. The refusal
    /// lasts for that epoch.
    pub(crate) force_refused: Option<Epoch>,
    /// The version of the record that the last swap tried to replace, and the time of the first attempt on
    /// that version. The first attempt counts, because it may have taken effect without a response.
    pub(crate) swapped: Option<(Version, Instant)>,
}

/// How a data directory becomes a copy of the leader's again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repair {
    /// Run `pg_rewind` back to where the log forked from the leader's.
    Rewind,
    Reclone {
        /// The directory may hold WAL that the leader lacks.
        diverged: bool,
    },
}

/// A seal report, with facts about the life that sent it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Reported {
    pub(crate) report: SealReport,
    pub(crate) boot: Boot,
    /// The epoch whose lead the sender gave up: its PostgreSQL is down, and no older life of it can lead.
    pub(crate) released: Option<Epoch>,
    /// An older life of the sender may still lead, so the seal does not count in the electorates of epochs
    /// that the sender led.
    pub(crate) older_life: bool,
}

impl Reported {
    /// Whether this report, sent by the record's leader, counts in the electorates of that leader's term. It
    /// must come from the life that the record names, or from a later life that knows that the older ones
    /// have ended, which `released` shows (§2).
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
    /// The leader's position at `healthy_at`. The standby must flush up to here to count as healthy again.
    pub(crate) mark: Lsn,
    /// When the standby was last healthy: it was streaming and had flushed up to the previous `mark`.
    pub(crate) healthy_at: Instant,
}

impl Memory {
    /// For simulators: a memory with some rules switched off.
    #[cfg(any(test, feature = "switchable-rules"))]
    pub fn with_rules(rules: Rules) -> Self {
        Self { rules, ..Self::default() }
    }

    /// Restores the lease time that the previous agent saved ([`Self::lease_from`]), for an agent that starts
    /// beside a running PostgreSQL. Without that time, a leader in asynchronous mode would have no valid
    /// lease and would stop before it could renew its lease.
    #[must_use]
    pub fn resumed(self, lease_from: Option<Instant>) -> Self {
        Self { lease_from: lease_from.map(|at| (Version(String::new()), at)), ..self }
    }

    /// The driver calls this when a swap of this process is confirmed ([`crate::Swap::won`]), before the next
    /// `decide`. A newer token replaces an older one.
    pub fn won(&mut self, token: FenceToken) {
        // The lease begins when the swap was first sent. The driver passes the same token again if the
        // token's action could not begin, and that second call must not extend the lease.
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

    /// When this member's lease began. The driver saves the value for the next agent. The saved value must
    /// not outlive the PostgreSQL that holds the lease.
    pub fn lease_from(&self) -> Option<Instant> {
        self.lease_from.as_ref().map(|(_, at)| *at)
    }

    /// The driver calls this with the content of a confirmed swap, together with [`Self::won`]. The member
    /// then knows what it wrote even if the record is deleted before the next decision.
    pub fn wrote(&mut self, record: &Record) {
        if self.record.as_ref().is_none_or(|known| known.is_older_than(record)) {
            self.record = Some(record.clone());
        }
    }

    /// Allows one action of this kind per `pause`. If one is allowed now, notes the time and returns true.
    pub(crate) fn paced(&mut self, kind: ServerActionKind, now: Instant, pause: std::time::Duration) -> bool {
        let due = self.ordered.get(&kind).is_none_or(|last| now.since(*last) >= pause);
        if due {
            self.ordered.insert(kind, now);
        }
        due
    }
}
