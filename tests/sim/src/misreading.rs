//! Errors that the model of PostgreSQL could have, one at a time.
//!
//! The comparison with real servers must find each of them (`tests/differential`): otherwise the model could be
//! wrong without anybody noticing. The simulator's worlds have none.

use crate::member::Data;
use crate::world::World;

/// What a wrong model would believe of PostgreSQL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Misreading {
    /// What a walsender has sent counts as flushed.
    SentIsFlushed,
    /// A standby confirms what it has replayed, not what it has flushed.
    ReplayedIsFlushed,
    /// A standby's readers see everything that it has received, even while replay is paused.
    ReceivedIsReplayed,
    /// Other names are in force as soon as they are read, whatever the checkpointer does (P5).
    NamesAtOnce,
    /// Any standby counts, named or not.
    AnybodyCounts,
    /// One standby is enough, however many are asked for.
    OneIsEnough,
    /// A commit with `synchronous_commit = local` waits (P15).
    WeakCommitsWait,
    /// A commit whose wait is cancelled is rolled back (P2).
    CancelRollsBack,
    /// A commit that waits is hidden on standbys, too (P1).
    WaitingIsHidden,
    /// Commits that were waiting stay hidden on a standby after its promotion (P6).
    PromotionHides,
    /// A crash loses the commits that waited (P6).
    CrashLosesWaiting,
    /// A promoted server keeps streaming from the old primary.
    PromotionStreams,
    /// A promotion takes the next timeline, whatever history files there are (P11).
    NextTimeline,
    /// A start without `standby.signal` recovers to the newest timeline, not to the control file's (P24).
    NewestTimeline,
    /// A standby that is ahead of the fork follows (P12).
    StrangerFollows,
    /// A fast stop does not send the shutdown checkpoint (P23).
    StopSendsNothing,
    /// A standby's clean stop leaves the control file as it was.
    StopIsNoRestartpoint,
    /// A rewind copies although the timelines are equal (P22).
    RewindCopies,
    /// A rewind leaves planted history files behind.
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
    /// Commits that are hidden after a promotion. Without a misreading there are none: a promotion shows every
    /// commit in its log, whether it was waited for or not (P6).
    pub(crate) fn hidden_by_a_promotion(&self, m: usize) -> Vec<usize> {
        let ours = self.members.get(m).and_then(|member| member.data.as_ref());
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
