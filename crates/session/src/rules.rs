//! Names the rules that keep a session correct, so that the simulator can switch each off and show what goes
//! wrong. Without the cargo feature `switchable-rules`, every rule holds.

/// Every program with switchable rules contains this string. The image build refuses such a program.
pub const MARK: &str = "matriarch: the rules of the protocol can be switched off in this program";

#[cfg(feature = "switchable-rules")]
#[used]
static MARKED: &str = MARK;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "switchable-rules", derive(strum::VariantArray))]
pub enum Rule {
    /// A `COMMIT` in flight without a ticket has an unknown outcome.
    CommitIsUnknown,
    /// A write in flight outside a block and without a ticket has an unknown outcome.
    WriteIsUnknown,
    /// An opaque statement in flight that could commit has an unknown outcome.
    OpaqueIsUnknown,
    /// A request does not run again after one of its answers was passed on.
    NoAnswerTwice,
    /// A request runs again at most once.
    RunAgainOnce,
    /// A read runs again as `READ ONLY`, because a view can write.
    ReadOnlyAgain,
    /// If it does not run again, or fails then, its outcome is unknown.
    UnrepeatedReadIsUnknown,
    /// It does not run again if a scan has found out meanwhile that it can write or notify.
    LateFindingStopsRepeat,
    /// A read that is known to reach a write or a notification counts as a write.
    WritingReadIsWrite,
    /// A lost transaction block becomes a failed one on the new server.
    LostBlockFails,
    /// A statement in a lost block gets 40001, even a `COMMIT`.
    ReportLostBlock,
    /// So does every later one, however often the client was told.
    BlockStaysLost,
    /// A session that ends in a lost block shows a failed block in its last `ReadyForQuery`.
    LastAnswerShowsBlock,
    /// A block in which only `BEGIN` was answered begins again on the new server.
    RepeatBegin,
    /// A session ends if the run that closed its connection is still open.
    SameRunEnds,
    /// A dirty session is not carried.
    DirtyEnds,
    /// A session with temporary objects, advisory locks, cursors or channels is not carried.
    HoldingEnds,
    /// A session with state that no census shows is not carried.
    UnknownStateEnds,
    /// The settings of the last census are restored.
    RestoreSettings,
    /// The role of the last census is restored.
    RestoreRole,
    /// The `PREPARE` statements of the last census are restored.
    RestorePrepare,
    /// Each `SET` and `RESET` since the last census is repeated.
    RepeatChanges,
    /// A `SET` is remembered only if its transaction committed.
    ChangesNeedCommit,
    /// Restored state is read back.
    ReadBack,
    /// A Parse is sent again when a message first names it.
    ParseAgain,
    /// A statement whose columns changed gives 0A000.
    CompareColumns,
    /// After attaching, the client gets each reported parameter that differs.
    ReportParameters,
    /// A statement makes its session dirty if it can reach a function that changes state.
    FunctionsDirty,
    /// A scan that finds more counts for the sessions that may have used it since the scan before.
    LateFindingDirties,
    /// A session that has run statements is carried only after a scan on the new run.
    ScanNewRun,
    /// No transaction begins while the run is stopping or closed.
    HoldUntilOpen,
    /// A connection to another run than the newest is dropped.
    DropOldRun,
    /// A request waits at most for the hold timeout.
    HoldTimeout,
    /// A `ROLLBACK` of a lost block succeeds.
    RollbackSucceeds,
    /// A `COMMIT` in any form that gets 40001 ends the block.
    RefusedCommitEndsBlock,
    /// The server's FATAL error is kept back until it is known whether its run has ended.
    KeepFatalBack,
    /// A client that has half a message gets nothing else.
    NothingInsideMessage,
    /// A dirty session takes its census as soon as it is outside a block.
    TakeCensus,
    /// What a pool's reset removes is forgotten.
    FollowResets,
    /// A session is quiet only between transactions.
    QuietBetweenTransactions,
    /// A drain ends a session only between transactions.
    DrainBetweenTransactions,
    /// The client is not read while enough of its bytes wait.
    LimitClientBytes,
    /// In a database with `dblink`, no write runs again.
    NotAgainWithDblink,
    /// A commit point that was sent counts as committed only by a verdict.
    AskForVerdict,
    /// A commit that has stopped waiting for its standbys needs a verdict too, or has an unknown outcome.
    WarningIsNoSuccess,
    /// A request that goes on behind its commit point has an unknown outcome.
    NothingBehindCommit,
    /// A commit of writes whose ticket has no id has an unknown outcome.
    WriteWithoutIdIsUnknown,
    /// The writes in the earlier requests of its block count too.
    RememberBlockWrites,
    /// Any other commit without an id succeeds only if its run has ended.
    NoIdAwaitsEndOfRun,
    /// An early ticket is forgotten after any statement that may end its block.
    EarlyTicketEndsWithBlock,
    /// A `COMMIT` that is sent without a ticket follows a query that fails if the transaction has an id.
    GuardCommitOfReads,
    /// Without that query's answer, the commit does not count as a success.
    GuardedCommitIsNoSuccess,
    /// It gets 40001 only after a later scan, because a new view may have sent a notification.
    ScanAfterGuardedCommit,
    /// A proof needs the terms from the ticket's on.
    HistoryReachesTicket,
    /// After a promotion, a commit is the ticket's only if the timeline has forked above the ticket.
    ForkAboveTicket,
    /// It also needs an id that the standby knew to be taken before its promotion.
    IdBeforePromotion,
    /// After a restart, a commit is the ticket's only if its id was given out before.
    IdBeforeRestart,
    /// The first id of a run proves nothing unless it began the term right after the ticket's.
    RestartFollowsTicket,
    /// A connection of a pool loses another session's state before it gets this one's.
    ResetPooled,
    /// A session that could not be carried keeps its connection of a pool.
    KeepPinned,
    /// A session without an unnamed statement does not find that of another.
    HideUnnamed,
    /// A session that may have used an unlogged table is not carried.
    UnloggedEnds,
    /// A session is not carried to a run that may lack acknowledged commits.
    LostCommitsEnd,
    /// A planned stop carries a block only if the proxy has seen nothing but reads in it.
    SuspendOnlyReads,
    /// Such a block goes on only after a later scan, because a new view may have sent a notification.
    ScanBeforeResume,
}

/// Which rules hold: all of them, unless a simulator switched some off.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rules {
    #[cfg(feature = "switchable-rules")]
    off: u128,
}

impl Rules {
    #[cfg(not(feature = "switchable-rules"))]
    pub const fn hold(self, _rule: Rule) -> bool {
        true
    }

    #[cfg(feature = "switchable-rules")]
    pub const fn hold(self, rule: Rule) -> bool {
        self.off & (1 << rule as u32) == 0
    }

    #[cfg(feature = "switchable-rules")]
    #[must_use]
    pub const fn without(mut self, rule: Rule) -> Self {
        self.off |= 1 << rule as u32;
        self
    }
}
