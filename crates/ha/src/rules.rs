//! Names the rules of the protocol, so that a simulator can switch a rule off and show what goes wrong.
//!
//! Switching a rule off needs the cargo feature `switchable-rules`, which simulators and model checkers
//! enable. Without the feature, [`Rules`] is empty, every rule holds, and the compiler removes the code that
//! breaks rules. `matriarch-sim --mutations` proves that each rule matters.

/// Every program with switchable rules contains this string. The image build refuses such a program.
pub const MARK: &str = "matriarch: the rules of the protocol can be switched off in this program";

#[cfg(feature = "switchable-rules")]
#[used]
static MARKED: &str = MARK;

/// A rule of the protocol, or of the generic leader election ([`crate::election`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// An election needs enough seals in every electorate of the record, not only in the newest (I4).
    AllElectorates,
    /// An election needs seals from N − w + 1 of N standbys, where a commit needs w standbys (§3).
    EnoughSeals,
    /// A candidate counts only the seals of members whose WAL position is not above the candidate's (I5).
    MaximumPosition,
    /// A seal counts only if it covers the record's current epoch, not just older ones (§4 step 4).
    FreshSeals,
    /// A member seals itself only when enough peers also think the leader failed (pre-vote, §4 step 2).
    PreVote,
    /// The gate opens only after a quorum of standbys has flushed the new primary's first WAL record (I13).
    GateAfterQuorum,
    /// The gate opens only after the agent has read the new primary's next transaction id. Writing that id to
    /// the record's `fence_xid` is called *committing the epoch* (I13).
    GateAfterFenceXid,
    /// Older electorates stay in the record until a quorum of the new electorate has flushed the epoch's
    /// first WAL record and `fence_xid` is written (I8).
    KeepElectorates,
    /// A change first adds the new electorate to the record, and removes the old electorates last (I9).
    JointChange,
    /// A new timeline is above every timeline ever recorded (I11).
    UniqueTimelines,
    /// No member rewinds before the new epoch is committed, that is, before `fence_xid` is written. Only with
    /// `whenShort: block` in the spec may a member rewind earlier, after a timeout (§4 step 10, I12).
    RewindAfterCommit,
    /// A leader that is cut off from its standbys and the API server stops its PostgreSQL (§5, I15).
    Fencing,
    /// A leader that is cut off stops its PostgreSQL even if PostgreSQL does not answer the agent (§5, I15).
    FenceUnheard,
    /// A leader ignores confirmations from members that are sealed against the leader's epoch (I14).
    UnsealedConfirm,
    /// A leader without a fence token starts PostgreSQL as a standby (§4 "every start as primary").
    StartAsStandby,
    /// Only streaming members are added to an electorate (§6).
    AddOnlyStreaming,
    /// A restarted leader leads on without an election only if its previous life has surely ended. Suppose
    /// that the leader's node becomes unreachable, and its pod starts again on another node. Then the
    /// previous life may still be running. Each life locks the volume, but that lock only keeps out lives on
    /// the same node. So the new life must hold the lock. In addition, the record must show that the previous
    /// life ran on the same node, or that it stopped cleanly (§2).
    LeadOnNeedsLock,
    /// A former leader's seal does not count for the epochs that it led, while the life that led them may
    /// still be running. Each electorate names the member that led when the electorate was created. Normally
    /// that member's seal satisfies the electorate, and no standby has to seal. But suppose that the member
    /// starts again on another node and seals itself there. Then its older life may still be acknowledging
    /// commits on the first node. So the election needs the seals of the electorate's standbys (§2).
    DoubtOlderLives,
    /// A leader writes `fence_xid` only after a quorum has flushed the first WAL record of its epoch (I8).
    CommitOwnEpoch,
    /// In asynchronous mode, the lease counts from when the swap is sent, not from the response (§5).
    DeadlineBeforeRequest,
    /// A member rejects a record if it has already seen a record of a higher epoch (§2).
    NewestRecord,
    /// `synchronous_standby_names` is set only from a record that this agent has read from the API server.
    /// The record that is stored in the member's promise may be outdated (I9).
    NamesOfReadRecord,
    /// A change of the electorate waits until the previous `synchronous_standby_names` is in effect (I9).
    OneChangeAtATime,
    /// A member that has data rejects a record in the phase `Uninitialised` (K15).
    InitialiseOnlyUninitialised,
    /// A fence token is void once the member has sealed itself against the token's epoch (§2, I2).
    SealBindsToken,
    /// The winner of an election waits for the response to its swap, which gives it the fence token. Suppose
    /// that its watch on the Lease delivers the new record before that response arrives. Then the winner sees
    /// itself named as leader, but has no token. If it gave up and sealed itself for another election, the
    /// seal would void the token that is on its way, and it would have to win again (§4 step 5).
    WaitForProof,
    /// A leader starts as a primary only once per epoch, even if a lease renewal gives it a new token (§4).
    StartOnce,
    /// In asynchronous mode, the leader may renew its lease during an election. So a candidate checks the
    /// lease again, in the version of the record that its swap will replace (§5).
    LeaseAtWin,
    /// In asynchronous mode, only writing the record renews the leader's lease. Reading it does not (§5).
    OwnLease,
    /// In asynchronous mode, a member that has just confirmed its leader starts no election for a while (§5).
    KeepGrant,
    /// In asynchronous mode, a candidate can win only if it knows how much WAL it lacks (§1.2).
    LagIsKnown,
    /// In an asynchronous switchover, the successor must have the complete log (§4 "planned switchover").
    PlannedHoldsAll,
    /// A member rejects a record if it has already seen a higher generation in the same epoch (§2).
    NewestGeneration,
    /// A member attempts no swap if a peer announces that it has seen a newer record (§2).
    HeardGeneration,
    /// A human's request to force a promotion names an epoch, and is void in every other epoch.
    ForceOnce,
    /// After a forced promotion, no election succeeds without the promoted member's seal. This ends when
    /// `fence_xid` is written (I8).
    ForceCounts,
    /// A reporting member takes no part in elections and runs no initdb, whatever the settings say (§9).
    PassiveAbstains,
    /// A peer that announces that it is passive is not electable, whatever the settings say (§9).
    PassiveIsNotElectable,
    /// In asynchronous mode, the leader needs no confirmation from a passive peer (§9).
    PassiveNeedNotConfirm,
    /// A shadow releases no WAL beyond the point at which the leader's log has forked from it (§9).
    ReleaseBeforeFork,
    /// A held shadow releases no WAL (§9).
    HoldStopsRelease,
    /// A held shadow is not cloned anew (§9).
    HoldStopsClone,
    /// A commit waits for one standby more than the leader's node has, and with `acrossZones` its zone (§6).
    AckFromElsewhere,
    /// Under `whenShort: block`, a new cluster of several members opens only with a standby (§6).
    NewClusterAwaitsStandby,
    /// A member of an electorate clones only after the leader has halted logical decoding (§10).
    CloneAfterHalt,
    /// A standby converts its copy only if its control file shows the leader's shutdown checkpoint (§11).
    ProofBeforeLink,
    /// An upgrade is committed only when the electorate and all other electable members are converted (§11).
    AllConverted,
    /// Positions of another system count for nothing, and a copy of a former system takes no part (§11).
    OneSystem,
    /// A switchover goes to no member with a faulty volume (§12).
    FaultyIsNoSuccessor,
    /// A leader whose volume hangs or fails kills its PostgreSQL (§12).
    FaultyLeaderStops,
    /// It does so only if standbys on steady volumes could take over (§12).
    SteadySuccessors,
    /// While its probes are late, a member starts no PostgreSQL and shrinks no electorate (§12).
    LateVolumeWaits,
    /// A later life of the leader starts as a standby, because its log may have become shorter (§12).
    LaterLifeIsStandby,
    /// A member's seals are unproven until it has caught up with a leader (§12).
    UnprovenSeals,
    /// A candidate that needs an unproven seal waits for the positions of all voters (§12).
    AwaitAllVoters,
    /// Under `whenShort: block`, that wait has no limit, and includes stalled and passive voters (§12).
    AwaitVotersWithoutLimit,
    /// In asynchronous mode, a restarted leader waits for nobody (§12).
    AsyncAwaitsNobody,
    /// A copy that lacks WAL which it wrote itself is cloned anew (§12).
    ShortWriterIsDamaged,
    /// A forced promotion counts a damaged log only as far as it is readable (§12).
    ForceCountsReadable,
    /// A leader with damaged pages switches over (§12).
    DamagedLeaderLeaves,
    /// A standby with damaged pages is cloned anew (§12).
    DamagedStandbyIsCloned,
    /// A primary whose gate has never opened is not fenced for silence (§5).
    ClosedGateNeedsNoFence,
    /// A site that has created a database admits no client until the group lists no other (§13).
    ConfirmOrigin,
    /// A promotion outranks a switchover that it has not seen (§13).
    PromoteOutranks,
    /// A site stops writing when it reads that its tenure is over (§13).
    ReplacedSiteStops,
    /// A new life lists the group before it leads (§13).
    ListBeforeLeading,
    /// A site whose `spec.site` is removed heeds the group until a leader has found no successor (§13).
    ListBeforeLeaving,
    /// A copy with WAL beyond the fork receives no WAL of the new tenure (§13).
    StrandedGetsNoWal,
    /// After a switchover, only a copy that ends at the notice's position takes over (§13).
    TakeOverAtEnd,
    /// A copy that ends before its tenure's fork wins no election (§13).
    WinnerHasFork,
    /// A stranded copy stays until its commits are restorable (§13).
    RescueBeforeRestore,
    /// A promotion first restores a backup that gets further than the copy can (§13).
    RestoreBeforePromotion,
    /// The timer for a silent store does not end a promotion's wait for a store that delivers (§13).
    DrainEachStore,
    /// Without `--stop-partner`, a store that cannot be read refuses a promotion (§13).
    UnreadStoreRefuses,

    // The rules of the generic Lease election:
    /// The holder's deadline counts from when a request is sent, not from the response.
    FromRequest,
    /// The holder stops at its deadline, without waiting to hear of another holder.
    OwnDeadline,
    /// A candidate waits for the TTL that is written in the Lease, not for the TTL of its own settings.
    RecordTtl,
    /// After a 409 Conflict, the holder reads the Lease. It does not assume that its earlier write succeeded.
    ConflictIsNoSuccess,
    /// After a 409 Conflict, the holder reads the Lease. It does not assume that it has lost the Lease.
    ConflictIsNoLoss,
    /// A request without a response does not extend the deadline.
    UnknownProlongsNothing,
    /// A candidate that creates a missing Lease waits one TTL before taking it: the old holder may still act.
    MissingIsUnknown,
    /// A Lease that was never held may have replaced a deleted one, so a candidate waits one TTL to take it.
    NeverHeldIsUnknown,
    /// A holder stops acting as leader before it sends the request that releases the Lease.
    StopBeforeRelease,
    /// A new holder raises the epoch that is stored in the Lease.
    EpochGrows,
    /// A new Lease's epochs begin above its `resourceVersion`, so that epochs keep growing if a Lease is
    /// deleted and created again. This works because no epoch of the old Lease exceeded its
    /// `resourceVersion`, and the new Lease gets a higher `resourceVersion`.
    EpochFromVersion,
    /// A holder that missed its deadline needs a new epoch to lead again, even if nobody else has led.
    NewTermNewEpoch,
    /// A candidate restarts its wait for the TTL each time it sees a renewal.
    TimerFromRenewal,
}

/// Which rules hold: all of them, unless a simulator switched some off.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rules {
    #[cfg(any(test, feature = "switchable-rules"))]
    off: u128,
}

impl Rules {
    #[cfg(not(any(test, feature = "switchable-rules")))]
    #[inline(always)]
    #[expect(clippy::unused_self, reason = "a simulator's build asks the value")]
    pub const fn hold(self, _rule: Rule) -> bool {
        true
    }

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
