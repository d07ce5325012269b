//! What goes into a session and what comes out.

use crate::residue::Residue;
use crate::verdict::{Term, Ticket, Verdict};

/// Names one run: one postmaster's time as primary. The caller numbers the runs that it hears of.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RunId(pub u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The run serves no clients, or a newer leader has no run yet.
    Closed,
    Open,
    /// The run is about to stop. Open transactions may finish, and new ones wait.
    Stopping,
}

/// The run that a session follows. For a session of the read Service, it can be that of a standby.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Primary {
    pub run: RunId,
    pub phase: Phase,
    pub term: Term,
    /// It has no meaning while the run is closed.
    pub continuity: Continuity,
}

/// Which commits of earlier runs a run certainly has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Continuity {
    /// All of this run and the later ones, because each has stopped cleanly.
    pub all_since: RunId,
    /// All of this run and the later ones that were acknowledged with `synchronous_commit` on.
    pub replicated_since: RunId,
}

impl Continuity {
    pub const UNBROKEN: Self = Self { all_since: RunId(0), replicated_since: RunId(0) };
}

/// The names and values of a server's `ParameterStatus` messages.
pub type Parameters = Vec<(Vec<u8>, Vec<u8>)>;

/// A server connection that has logged in, and has been read up to a `ReadyForQuery`.
#[derive(Debug, Clone)]
pub struct Login {
    pub run: RunId,
    /// `None` if the server does not tell. Standbys and `pg_upgrade` keep it.
    pub database_oid: Option<u32>,
    pub parameters: Parameters,
    pub residue: Residue,
    /// `synchronous_commit` is lowered from the start, as by a default of the role.
    pub lowers_durability: bool,
}

impl Login {
    /// For a connection that no session has used.
    pub fn new(run: RunId, parameters: Parameters) -> Self {
        Self { run, database_oid: None, parameters, residue: Residue::default(), lowers_durability: false }
    }
}

#[derive(Debug)]
pub enum Input<'a> {
    /// Bytes from the client, cut anywhere.
    Client(&'a [u8]),
    /// The client will send nothing more.
    ClientClosed,
    /// Bytes from the server, cut anywhere.
    Server(&'a [u8]),
    /// The server connection ended or failed. The caller has dropped it.
    ServerClosed,
    /// The answer to [`Action::Attach`].
    Attached(Login),
    /// The answer to [`Action::Attach`] if another attempt cannot help, with the reason for the client.
    AttachRefused(&'a str),
    /// The run that the proxy follows, its phase or its term has changed.
    Primary(Primary),
    /// The answer to [`Action::Confirm`]: whether a query that began afterwards found the run open. It is
    /// `false` if no answer came.
    Confirmed { run: RunId, open: bool },
    /// The answer to [`Action::Judge`].
    Verdict(Verdict),
    /// A cancel request with this session's key has arrived.
    Cancel,
    /// The proxy is terminating. The session ends as soon as it is between transactions.
    Drain,
    /// [`crate::Session::deadline`] has passed, or [`Action::WakeDatabase`] asked for this. It is harmless at
    /// any other time.
    Wake,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Take a connection to this run from the pool, or log in with the client's startup parameters. Retry until that succeeds, is refused for
    /// good, or [`Action::Detach`] follows.
    Attach(RunId),
    /// Drop the server connection with its unsent bytes, or give up the attempt to make one. No input from it
    /// may follow.
    Detach,
    /// Return the server connection to its pool, with [`Output::released`]. No input from it may follow.
    Release,
    /// Ask the leader's agent whether this run is open. Exactly one [`Input::Confirmed`] must follow.
    Confirm(RunId),
    /// Ask the leader's agent about a transaction of the connection that was just dropped. Retry until there is a
    /// verdict, or the session closes.
    Judge(Ticket),
    /// Send a cancel request with the server connection's key.
    CancelOnServer,
    /// Give [`Input::Wake`] to the other sessions of this database.
    WakeDatabase,
    /// Make the other proxies call [`crate::Database::outdate`].
    AnnounceDefinition,
    /// Write what is left for both sides, then close both connections. It is the last action.
    Close,
    Report(Occurrence),
}

/// What metrics and logs count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Occurrence {
    /// The session's state was restored on another run.
    Carried,
    /// A request that was in flight is sent to another run.
    RanAgain,
    /// It has turned out what became of a commit in flight, or that nobody can tell.
    Judged(Verdict),
    /// A request has begun to wait for a primary.
    Held,
    /// The session's state was read from the server.
    Census,
    /// A scan of the database's functions has begun.
    Scan,
    /// The database's functions could not be read.
    ScanFailed,
    /// The client got an error from the proxy, with this SQLSTATE.
    Error(&'static str),
}

/// A step appends to these. The caller removes what it has written or carried out.
///
/// After [`Action::Detach`], `to_server` holds nothing for the dropped connection.
#[derive(Debug, Default)]
pub struct Output {
    pub to_client: Vec<u8>,
    pub to_server: Vec<u8>,
    pub actions: Vec<Action>,
    pub released: Option<Login>,
}
