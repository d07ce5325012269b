//! Deliberate errors that can be switched on in the simulator's model of PostgreSQL, one at a time.
//!
//! The comparison with real servers (`tests/differential`) must detect each of these errors. That shows that
//! the comparison would also detect an accidental error in the model. Normal runs switch no error on.

use crate::member::Data;
use crate::world::World;

/// A false belief about PostgreSQL. The comment on each variant describes the error, not the real behavior.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Misreading {
    /// WAL counts as flushed on a standby as soon as the walsender has sent it.
    SentIsFlushed,
    /// A standby confirms what it has replayed, not what it has flushed.
    ReplayedIsFlushed,
    /// Queries on a standby see all WAL that it has received, even while replay is paused.
    ReceivedIsReplayed,
    /// A new `synchronous_standby_names` takes effect at the reload, even if the checkpointer stalls (P5).
    NamesAtOnce,
    /// Any standby can acknowledge a commit, even if `synchronous_standby_names` does not list it.
    AnybodyCounts,
    /// One standby's acknowledgement is enough for a commit, however many are required.
    OneIsEnough,
    /// A commit with `synchronous_commit = local` waits for standbys (P15).
    WeakCommitsWait,
    /// A commit whose wait is cancelled is rolled back (P2).
    CancelRollsBack,
    /// A commit that waits for acknowledgements is invisible on standbys, as it is on the primary (P1).
    WaitingIsHidden,
    /// Commits that were waiting for acknowledgements stay invisible on a standby after its promotion (P6).
    PromotionHides,
    /// A crash loses the commits that were waiting for acknowledgements (P6).
    CrashLosesWaiting,
    /// A promoted server keeps streaming from the old primary.
    PromotionStreams,
    /// A promotion always chooses the next timeline, even if history files exist for higher ones (P11).
    NextTimeline,
    /// A start without `standby.signal` uses the newest timeline, not the one in the control file (P24).
    NewestTimeline,
    /// A standby can stream even if its WAL goes beyond the fork point of the primary's timeline (P12).
    StrangerFollows,
    /// A fast shutdown does not send the shutdown checkpoint to the standbys (P23).
    StopSendsNothing,
    /// A standby's clean stop leaves the control file as it was.
    StopIsNoRestartpoint,
    /// A rewind copies data even if source and target are on the same timeline (P22).
    RewindCopies,
    /// A rewind keeps the history files that the agent wrote to choose the timeline of a promotion.
    RewindKeepsHistory,
}

impl Misreading {
    pub const ALL: [Self; 19] = [
        Self::SentIsFlushed,
        Self::ReplayedIsFlushed,
        Self::ReceivedIsReplayed,
        Self::NamesAtOnce,
        Self::AnybodyCounts,
        Self::OneIsEnough,
        Self::WeakCommitsWait,
        Self::CancelRollsBack,
        Self::WaitingIsHidden,
        Self::PromotionHides,
        Self::CrashLosesWaiting,
        Self::PromotionStreams,
        Self::NextTimeline,
        Self::NewestTimeline,
        Self::StrangerFollows,
        Self::StopSendsNothing,
        Self::StopIsNoRestartpoint,
        Self::RewindCopies,
        Self::RewindKeepsHistory,
    ];
}

impl World {
    /// The commits that stay invisible after a promotion under [`Misreading::PromotionHides`]. In reality, a
    /// promoted server shows every commit in its WAL, even one that is not acknowledged yet (P6).
    pub(crate) fn hidden_by_a_promotion(&self, m: usize) -> Vec<usize> {
        let ours = self.data(m);
        let Some(ours) = ours.filter(|_| self.misreading == Some(Misreading::PromotionHides)) else {
            return Vec::new();
        };
        let waits = self.members.iter().filter_map(|other| Some((other.primary()?, other.data.as_ref()?)));
        let same = |at: &usize, theirs: &Data| ours.wal.at(*at) == theirs.wal.at(*at);
        waits
            .flat_map(|(primary, theirs)| primary.waiting.iter().map(move |at| (*at, theirs)))
            .filter(|(at, theirs)| same(at, theirs))
            .map(|(at, _)| at)
            .collect()
    }
}
