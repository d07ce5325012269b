//! Why a session cannot be carried, or keeps its connection of a pool.

use std::fmt;
use std::rc::Rc;

use crate::functions::Reach;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("a recent statement may have changed its state{0}")]
    Dirty(Cause),
    #[error("it may have a setting whose name the proxy does not know{0}")]
    UnknownSetting(Cause),
    #[error("it may have state that the proxy cannot read{0}")]
    UnknownState(Cause),
    #[error("it had prepared statements that are too large to remember, or that cannot be prepared again")]
    ForgottenStatements,
    #[error("it had temporary objects{0}")]
    TemporaryObjects(Cause),
    #[error("it held advisory locks{0}")]
    AdvisoryLocks(Cause),
    #[error("it had open cursors{0}")]
    Cursors(Cause),
    #[error("it was listening for notifications{0}")]
    Channels(Cause),

    #[error(
        "it may have used the unlogged relation {0}, which a change of primary empties; if that loss is fine, name \
         each relation of that name in spec.proxy.disposableTables, or in a sidecar's --disposable-tables"
    )]
    UnloggedTable(Rc<str>),
    #[error("it had commits that did not wait for a standby (synchronous_commit), and they may be lost")]
    LoweredDurability,
    #[error(
        "acknowledged commits may be lost, after an asynchronous failover, a forced promotion or a restored record"
    )]
    LostCommits,
    #[error("its database was dropped or renamed, and another one has that name now")]
    OtherDatabase,
    #[error("the new server refused its login: {0}")]
    Login(String),
    #[error("its state could not be restored on the new server: {0}")]
    Restore(String),

    // The rest only keep a connection from returning to its pool.
    #[error("it has a statement from PREPARE")]
    Prepare,
    #[error("it has set the seed of random{0}")]
    Seed(Cause),
    #[error("the search of its database's functions has failed")]
    FailedScan,
    #[error("its database has a login trigger")]
    LoginTrigger,
}

impl Obstacle {
    /// The label in the metrics.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Dirty(_) => "unread_state",
            Self::UnknownSetting(_) => "unknown_setting",
            Self::UnknownState(_) => "unknown_state",
            Self::ForgottenStatements => "forgotten_statements",
            Self::TemporaryObjects(_) => "temporary_objects",
            Self::AdvisoryLocks(_) => "advisory_locks",
            Self::Cursors(_) => "cursors",
            Self::Channels(_) => "listen",
            Self::UnloggedTable(_) => "unlogged_table",
            Self::LoweredDurability => "synchronous_commit",
            Self::LostCommits => "lost_commits",
            Self::OtherDatabase => "other_database",
            Self::Login(_) => "login",
            Self::Restore(_) => "restore",
            Self::Prepare => "prepare",
            Self::Seed(_) => "seed",
            Self::FailedScan => "function_search",
            Self::LoginTrigger => "login_trigger",
        }
    }
}

/// What has led to an obstacle. Its text is the end of that obstacle's.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Cause {
    #[default]
    Unknown,
    /// With the statement's kind, or a built-in function.
    Statement(&'static str),
    Function(Rc<str>),
}

impl Cause {
    pub(crate) fn of(reach: &Reach) -> Self {
        reach.function.clone().map_or(Self::Unknown, Self::Function)
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown | Self::Statement("") => Ok(()),
            Self::Statement(kind) => write!(f, " (after {kind})"),
            Self::Function(name) => {
                write!(f, " (after a statement that can reach the function, relation or domain {name})")
            }
        }
    }
}
