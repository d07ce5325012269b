//! The rules of the protocol by name, so that a simulator can switch one off and show what it prevents.
//!
//! Switching needs the cargo feature `switchable-rules`, which simulators and model checkers enable. Without
//! it, [`Rules`] is empty, every rule holds, and the compiler removes the code that breaks one. Building the
//! images fails if a program contains [`MARK`]. `matriarch-sim --mutations` proves that each rule matters.

/// A text that every program with switchable rules contains. The build searches released programs for it.
pub const MARK: &str = "matriarch: the rules of the protocol can be switched off in this program";

#[cfg(feature = "switchable-rules")]
#[used]
static MARKED: &str = MARK;

/// A rule of the protocol, or of the generic leader election ([`crate::election`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// Every electorate of the record must be satisfied, not only the newest (I4).
    AllElectorates,
    /// An election needs seals from N − w + 1 of N standbys, where w is the number that a commit needs (§3).
    EnoughSeals,
    /// A candidate counts only members whose position is not above its own (I5).
    MaximumPosition,
    /// A seal counts only if it excludes the record's current epoch too (§4 step 4).
    FreshSeals,
    /// A member seals itself only when enough peers also think the leader failed (pre-vote, §4 step 2).
    PreVote,
    /// The gate opens only after w members have flushed the new primary's first WAL record (I13).
    GateAfterQuorum,
    /// The gate opens only after the agent has read the new primary's next transaction id. Writing that id to
    /// the record's `fence_xid` is called *committing the epoch* (I13).
    GateAfterFenceXid,
    /// Older electorates stay until the epoch is committed, which needs a quorum in the new electorate (I8).
    KeepElectorates,
    /// A new electorate is added beside the old ones, which are removed last (I9).
    JointChange,
    /// A new timeline is above every timeline ever recorded (I11).
    UniqueTimelines,
    /// No member rewinds before the new epoch is committed (I12).
    RewindAfterCommit,
    /// A leader that is cut off stops itself (§5, I15).
    Fencing,
    /// A leader whose PostgreSQL does not answer its agent still stops itself when it is cut off (§5, I15).
    FenceUnheard,
    /// A member that is sealed above the leader's epoch does not confirm that leader (I14).
    UnsealedConfirm,
    /// A recorded leader without a fence token starts as a standby (§4 "every start as primary").
    StartAsStandby,
    /// Only streaming members are added to an electorate (§6).
    AddOnlyStreaming,
    /// A restarted leader keeps leading without an election only if it holds the volume's lock, and the life
    /// that the record names ran on the same node or stopped cleanly (§2).
    LeadOnNeedsLock,
    /// A member's seal counts for the epochs that it led only if none of its older lives can still lead (§2).
    DoubtOlderLives,
    /// The epoch is committed only when w members have flushed the first WAL record of that epoch (I8).
    CommitOwnEpoch,
    /// The leader's lease runs from before its swap was sent, not from the response (§5).
    DeadlineBeforeRequest,
    /// A record of an older epoch than one seen before is rejected (§2).
    NewestRecord,
    /// `synchronous_standby_names` is set only from a record that this agent has read from the API server,
    /// not from the copy in its promise (I9).
    NamesOfReadRecord,
    /// A change of the electorate waits until the standby names of the previous change are in effect (I9).
    OneChangeAtATime,
    /// A member that has data rejects a record that says that the cluster never had any (K15).
    InitialiseOnlyUninitialised,
    /// A fence token is void once its member has sealed itself against that epoch (§2, I2).
    SealBindsToken,
    /// An election's winner that sees its swap in a watch before the response arrives waits for the fence
    /// token instead of sealing itself (§4 step 5).
    WaitForProof,
    /// A leader starts as a primary once per term. The token of a later swap in that term is void (§4).
    StartOnce,
    /// In asynchronous mode, a candidate checks again that the leader's lease has expired, on the version of
    /// the record that it swaps on (§5).
    LeaseAtWin,
    /// An agent gains the right to lead only by writing the lease, never by reading it (§5).
    OwnLease,
    /// In asynchronous mode, a member that has confirmed the leader starts no election for a while (§5).
    KeepGrant,
    /// In asynchronous mode a candidate must know how much WAL it lacks (§1.2).
    LagIsKnown,
    /// In an asynchronous switchover, the successor must have the complete log (§4 "planned switchover").
    PlannedHoldsAll,
    /// A record of the same epoch and an older generation than one seen before is rejected (§2).
    NewestGeneration,
    /// A member does not swap on a record if a peer announces that it has seen a newer one (§2).
    HeardGeneration,
    /// A human's request to force a promotion names an epoch, and is void in every other epoch.
    ForceOnce,
    /// Until a forced leader's epoch is committed, every election needs that leader's seal (I8).
    ForceCounts,

    // The rules of the generic Lease election:
    /// The holder's deadline (when it must stop leading) counts from before its request, not from the answer.
    FromRequest,
    /// The holder stops at its deadline, without waiting to hear of another holder.
    OwnDeadline,
    /// A candidate waits for the TTL that is written in the Lease, not for the TTL of its own settings.
    RecordTtl,
    /// After a 409 the holder reads the Lease instead of assuming that its own earlier write succeeded.
    ConflictIsNoSuccess,
    /// After a 409 the holder reads the Lease instead of assuming that it has lost it.
    ConflictIsNoLoss,
    /// A request without a response does not extend the deadline.
    UnknownProlongsNothing,
    /// Before it creates a missing Lease, a candidate waits as long as it would for a silent holder.
    MissingIsUnknown,
    /// A candidate also waits before it takes a never-held Lease, which may have replaced a deleted one.
    NeverHeldIsUnknown,
    /// A holder stops acting before it asks for the release.
    StopBeforeRelease,
    /// A new holder raises the epoch above the record's.
    EpochGrows,
    /// A new Lease's epochs begin above its `resourceVersion`, and so above any deleted Lease's epochs.
    EpochFromVersion,
    /// A holder that missed its deadline needs a new epoch to lead again, even if nobody else has led.
    NewTermNewEpoch,
    /// Each observed renewal restarts the timeout for a silent holder.
    TimerFromRenewal,
}

/// Which rules hold: all of them, unless a simulator switched some off.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rules {
    #[cfg(any(test, feature = "switchable-rules"))]
    off: u64,
}

impl Rules {
    /// Whether this rule holds.
    #[cfg(not(any(test, feature = "switchable-rules")))]
    #[inline(always)]
    #[expect(clippy::unused_self, reason = "a simulator's build asks the value")]
    pub const fn hold(self, _rule: Rule) -> bool {
        true
    }

    /// Whether this rule holds.
    #[cfg(any(test, feature = "switchable-rules"))]
    pub const fn hold(self, rule: Rule) -> bool {
        self.off & (1 << rule as u64) == 0
    }

    #[cfg(any(test, feature = "switchable-rules"))]
    pub const fn switch_off(&mut self, rule: Rule) {
        self.off |= 1 << rule as u64;
    }

    #[cfg(any(test, feature = "switchable-rules"))]
    #[must_use]
    pub const fn without(mut self, rule: Rule) -> Self {
        self.switch_off(rule);
        self
    }
}
