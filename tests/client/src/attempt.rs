//! A writer's log in the test client: the writer's identity, and the times and outcome of each attempt.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use tokio_postgres::types::FromSql;

use crate::clock;
use crate::outcome::{AttemptOutcome, Failure};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LoggedAttempt {
    /// The attempt's number, from 1.
    pub(crate) n: i64,
    pub(crate) outcome: AttemptOutcome,
    /// When the attempt began, according to [`clock::now`] (microseconds since 1970).
    pub(crate) began: u64,
    /// When the outcome was known, according to [`clock::now`].
    pub(crate) ended: u64,
    /// Like `ended`, but from the wall clock, which can jump.
    #[serde(default)]
    pub(crate) wall: u64,
    /// The address of the server that answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) server: Option<IpAddr>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) port: Option<u16>,
    /// The timeline that the server wrote to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timeline: Option<u32>,
    /// For a reader: whether the server was in recovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) in_recovery: Option<bool>,
    /// For an append to a list: the position that the server returned for the new entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) position: Option<i64>,
    /// The address of the proxy that served the session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) via: Option<IpAddr>,
    /// The SQLSTATE of a failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) code: Option<Box<str>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) text: Option<Box<str>>,
}

/// The details that the server returns with an acknowledgment. [`LoggedAttempt`] describes the fields.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ServerReply {
    /// The server's address. `None` if the client is connected over a Unix socket.
    pub(crate) server: Option<IpAddr>,
    pub(crate) port: Option<u16>,
    pub(crate) timeline: Option<u32>,
    pub(crate) in_recovery: Option<bool>,
    pub(crate) position: Option<i64>,
}

/// Returns `None` if the column is NULL, missing or of another type.
pub(crate) fn column<'a, T: FromSql<'a>>(row: &'a Row, index: usize) -> Option<T> {
    row.try_get(index).ok()
}

impl LoggedAttempt {
    pub(crate) fn ended_now(n: i64, began: u64, result: Result<ServerReply, Failure>) -> Self {
        let (answer, failure) = match result {
            Ok(answer) => (answer, None),
            Err(failure) => (ServerReply::default(), Some(failure)),
        };
        Self {
            n,
            outcome: failure.as_ref().map_or(AttemptOutcome::Ok, Failure::outcome),
            began,
            ended: clock::now(),
            wall: clock::wall(),
            server: answer.server,
            port: answer.port,
            timeline: answer.timeline,
            in_recovery: answer.in_recovery,
            position: answer.position,
            via: None,
            code: failure.as_ref().and_then(Failure::code).map(String::into_boxed_str),
            text: failure.as_ref().map(Failure::text).map(String::into_boxed_str),
        }
    }

    /// The address and port of the server that answered. An unknown port is 0.
    pub(crate) fn member(&self) -> Option<SocketAddr> {
        self.server.map(|address| SocketAddr::new(address, self.port.unwrap_or_default()))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WriterIdentity {
    /// The writer's name, which it also stores in each row that it inserts.
    pub(crate) writer: String,
    pub(crate) mode: ConnectionMode,
    pub(crate) host: String,
    /// The table that [`Workload::Rows`] writes to. The names of the other workloads' tables start with this
    /// name.
    pub(crate) table: String,
    #[serde(default)]
    pub(crate) workload: Workload,
    /// The number of accounts for [`Workload::Transfers`], or of lists for [`Workload::Appends`]. Else 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) size: i32,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(size: &i32) -> bool {
    *size == 0
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ConnectionMode {
    /// A new connection for each attempt.
    Fresh,
    /// One connection, which is replaced only after a failure.
    Kept,
    /// Like `Kept`, but the host name is resolved only once, so the writer reconnects to the same address.
    Pinned,
    /// A reader with a new connection for each query.
    Read,
}

impl ConnectionMode {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Fresh => "fresh",
            Self::Kept => "kept",
            Self::Pinned => "pinned",
            Self::Read => "read",
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Workload {
    #[default]
    Rows,
    /// Transfers of money between accounts. The sum of all balances stays constant.
    Transfers,
    Appends,
    /// Rows that are deleted again a little later.
    Deletes,
}

impl Workload {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Rows => "rows",
            Self::Transfers => "transfers",
            Self::Appends => "appends",
            Self::Deletes => "deletes",
        }
    }
}
