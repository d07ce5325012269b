//! What can happen to a session, and when.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trigger {
    /// The server has read this many bytes of the connection.
    ToServer(usize),
    /// The proxy has read this many.
    FromServer(usize),
    /// The proxy has sent an Execute or Query of the client.
    Execution,
    /// The proxy has given the client this many messages.
    Answers(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mishap {
    /// The run ends, and its connections close. Commits that nobody has heard of survive.
    Crash,
    /// The same, but these commits are lost.
    CrashLosingCommits,
    /// The run ends, and its connections neither answer nor close.
    Silence,
    /// The run ends with a FATAL error on each connection.
    FastStop,
    /// The leader publishes `stopping`, and stops when the proxy is quiet or after two seconds.
    Switchover,
    /// The leader publishes `stopping`, and then `open` again.
    FailedStop,
    /// Like [`Self::CrashLosingCommits`], and a run in between ends before the proxy hears of it.
    DoubleCrash,
    /// The next commit stops waiting for its standbys. It may then be lost in a crash.
    CancelledWait,
    /// On a member with the commit guard, the next commit goes on waiting although it is cancelled or terminated.
    /// It ends when a standby answers, or is lost in a crash.
    GuardedWait,
    /// `pg_terminate_backend`: a FATAL error while the run goes on.
    Terminate,
    /// The connection closes while the run goes on.
    Reset,
    /// A crash after which no other run opens.
    NoLeader,
    /// A crash after which the new run refuses the login.
    RefusedLogin,
    /// A crash after which a restored setting has another value.
    AlteredSetting,
    Cancel,
    /// A cancel signal hits whatever the server runs next, which may be a query of the proxy.
    LateCancel,
    /// A crash, and a cancel request before the next run opens.
    CancelWhileHeld,
    Drain,
    ClientLeaves,
}

impl Mishap {
    /// The frequent ones are named more than once. Some workloads have [`Self::GuardedWait`] for [`Self::CancelledWait`].
    pub const WEIGHTED: [Self; 28] = [
        Self::Crash,
        Self::Crash,
        Self::Crash,
        Self::Crash,
        Self::Crash,
        Self::CrashLosingCommits,
        Self::CrashLosingCommits,
        Self::CrashLosingCommits,
        Self::Silence,
        Self::Silence,
        Self::FastStop,
        Self::FastStop,
        Self::Switchover,
        Self::Switchover,
        Self::FailedStop,
        Self::DoubleCrash,
        Self::DoubleCrash,
        Self::CancelledWait,
        Self::Terminate,
        Self::Reset,
        Self::NoLeader,
        Self::RefusedLogin,
        Self::AlteredSetting,
        Self::Cancel,
        Self::LateCancel,
        Self::CancelWhileHeld,
        Self::Drain,
        Self::ClientLeaves,
    ];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fault {
    /// Counts the session's server connections from 0.
    pub connection: usize,
    pub trigger: Trigger,
    pub mishap: Mishap,
}
