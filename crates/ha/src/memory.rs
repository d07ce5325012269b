//! What one agent remembers between decisions: when it first observed something, seal reports that outlive
//! their members, and proofs of won swaps. An agent that loses it, because it restarts, is slower but still
//! safe.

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
    /// Proof of the newest won swap, until it is consumed.
    pub(crate) won: Option<FenceToken>,
    /// The newest record that was seen, for the time in which the API server does not answer.
    pub(crate) record: Option<Record>,
    /// The current epoch and when this agent first saw it.
    pub(crate) epoch_seen: Option<(Epoch, Instant)>,
    /// The epoch for which a promotion or a start as a primary was ordered, and when.
    pub(crate) acting: Option<(Epoch, Instant)>,
    /// The epoch for which a start as a primary was ordered, until PostgreSQL answers.
    pub(crate) starting_primary: Option<Epoch>,
    /// The last start as a primary failed, so PostgreSQL must first run as a standby.
    pub(crate) start_failed: bool,
    /// The newest epoch in which this agent saw its PostgreSQL lead.
    pub(crate) led: Option<Epoch>,
    /// When this agent made its first decision.
    pub(crate) looks_since: Option<Instant>,
    /// Whether PostgreSQL was out of recovery when it last answered. None: it has never answered this agent.
    /// One that does not answer may still serve.
    pub(crate) was_primary: Option<bool>,
    /// The number of decisions so far, and of the last one as a leader.
    pub(crate) turns: u64,
    pub(crate) led_turn: u64,
    /// Since when all announcements of this member say that it leads.
    pub(crate) says_since: Option<Instant>,
    /// Asynchronous mode: when this member last said that it leads and everybody heard it.
    pub(crate) granted_at: Option<Instant>,
    /// When a leader of the record's epoch, or of a later one, was last heard.
    pub(crate) heard_leading: Option<Instant>,
    /// When the leader of the current epoch gave its last sign of life.
    pub(crate) leader_at: Option<Instant>,
    /// The flush position that the leader announced last, for the lag in asynchronous mode.
    pub(crate) leader_flushed: Option<(Epoch, Lsn)>,
    /// Seal reports. They stay valid when their member dies.
    pub(crate) reports: BTreeMap<MemberId, Reported>,
    /// Since when an election of this epoch could be won by this member.
    pub(crate) satisfied_since: Option<(Epoch, Instant)>,
    /// Since when this member is sealed for an epoch above the record's.
    pub(crate) sealed_since: Option<(Epoch, Instant)>,
    /// Since when this recorded leader is not running.
    pub(crate) down_since: Option<Instant>,
    /// The newest instant at which this leader's authority was confirmed (§5).
    pub(crate) authority_at: Option<Instant>,
    /// The newest epoch in which `pgwrite` was seen to point here.
    pub(crate) published: Option<Epoch>,
    /// The names in force, and a position from a later view than the first one with these names.
    pub(crate) names_in_force: Option<(Names, Option<Lsn>)>,
    /// The gate was seen open since this start as a primary.
    pub(crate) gate_opened: bool,
    /// The streams of this leader's standbys.
    pub(crate) standbys: BTreeMap<Incarnation, Track>,
    /// When a switchover was first seen or wanted.
    pub(crate) switchover_since: Option<Instant>,
    /// When the leader of this epoch first reported the end of its log.
    pub(crate) ended_since: Option<(Epoch, Instant)>,
    /// When the last switchover failed.
    pub(crate) switchover_failed: Option<Instant>,
    /// When the termination of this pod was first seen.
    pub(crate) terminating_since: Option<Instant>,
    /// When an uninitialised record was first seen.
    pub(crate) uninitialised_since: Option<Instant>,
    /// The repair that this directory needs once PostgreSQL has stopped. It depends on the log of this epoch's
    /// leader.
    pub(crate) repair: Option<(Epoch, Repair)>,
    /// Since when this standby has replayed WAL that its leader's log lacks.
    pub(crate) parted_since: Option<Instant>,
    /// Since when this copy, although intact, is known to be unable to follow its leader.
    pub(crate) useless_since: Option<Instant>,
    /// The number of repairs after which this directory could still not follow.
    pub(crate) attempts: u32,
    /// When actions that must not be repeated at once were last ordered.
    pub(crate) ordered: BTreeMap<ServerActionKind, Instant>,
    /// Asynchronous mode: the version of the record that this agent wrote last, and when it first sent that
    /// write. None: it has written none, so it does not know how old the lease is.
    pub(crate) lease_from: Option<(Version, Instant)>,
    /// Since when a human forces this member to lead in this epoch.
    pub(crate) forced_since: Option<(Epoch, Instant)>,
    /// The epoch in which a serving leader was heard, so that a forced promotion stays refused.
    pub(crate) force_refused: Option<Epoch>,
    /// The version that the last swap was to replace, and when such a swap was first ordered: an earlier try
    /// may have taken effect.
    pub(crate) swapped: Option<(Version, Instant)>,
}

/// How a directory becomes a copy of the leader's again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repair {
    /// `pg_rewind` to the position where its log left the leader's.
    Rewind,
    /// A new clone.
    Reclone {
        /// The directory may hold WAL that the leader lacks.
        diverged: bool,
    },
}

/// A seal report, with the life that gave it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Reported {
    pub(crate) report: SealReport,
    pub(crate) boot: Boot,
    /// The epoch that it led and released: its PostgreSQL is gone, and no older life of it can lead.
    pub(crate) released: Option<Epoch>,
    /// An older life of it may still lead, so its seal does not count for its own terms.
    pub(crate) older_life: bool,
}

impl Reported {
    /// Whether it counts for the electorates of the recorded leader's term: it comes from the recorded life, or
    /// from a later one that knows that the older ones have ended (§2).
    pub(crate) fn of_recorded_life(&self, record: &Record) -> bool {
        self.released == Some(record.epoch)
            || record.leader.as_ref().is_some_and(|leader| leader.boot == self.boot)
    }
}

/// The health of a standby's stream, as its leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Track {
    /// Since when it has streamed without a break.
    pub(crate) streaming_since: Option<Instant>,
    /// The leader's position at `well_at`, which the standby has to flush next.
    pub(crate) mark: Lsn,
    /// When it last streamed and had flushed the mark.
    pub(crate) well_at: Instant,
}

impl Memory {
    /// For simulators: a memory with some rules switched off.
    #[cfg(any(test, feature = "switchable-rules"))]
    pub fn with_rules(rules: Rules) -> Self {
        Self { rules, ..Self::default() }
    }

    /// The memory of an agent that starts beside a running PostgreSQL, with the lease time that the earlier
    /// agent kept ([`Self::lease_from`]). Without it, a leader in asynchronous mode would have no authority
    /// until it has renewed its lease, and no time for that.
    #[must_use]
    pub fn resumed(self, lease_from: Option<Instant>) -> Self {
        Self { lease_from: lease_from.map(|at| (Version(String::new()), at)), ..self }
    }

    /// The driver calls this when a swap of this process is confirmed ([`crate::Swap::won`]), before the next
    /// `decide`. A newer token replaces an older one.
    pub fn won(&mut self, token: FenceToken) {
        // The driver returns a token when its action could not begin. That says nothing new about the lease.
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

    /// When this member's lease began. The driver keeps it where it outlives this process, but not the
    /// PostgreSQL that leads by it.
    pub fn lease_from(&self) -> Option<Instant> {
        self.lease_from.as_ref().map(|(_, at)| *at)
    }

    /// The driver calls this with the content of a confirmed swap, together with [`Self::won`]. So this member
    /// knows what it has written even if the record is deleted before the next decision.
    pub fn wrote(&mut self, record: &Record) {
        if self.record.as_ref().is_none_or(|known| known.is_older_than(record)) {
            self.record = Some(record.clone());
        }
    }

    /// Whether such an action may be ordered now, at most once per `pause`. If so, remembers it.
    pub(crate) fn paced(&mut self, kind: ServerActionKind, now: Instant, pause: std::time::Duration) -> bool {
        let due = self.ordered.get(&kind).is_none_or(|last| now.since(*last) >= pause);
        if due {
            self.ordered.insert(kind, now);
        }
        due
    }
}
