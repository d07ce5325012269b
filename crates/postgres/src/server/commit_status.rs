//! Finds out what has become of a client's transaction, for the session proxy.

use std::net::IpAddr;
use std::time::Duration;

use tokio_postgres::error::SqlState;

use crate::files::layout::Layout;
use crate::server::session::{ConnectError, Session, SessionOptions, SqlError};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitStatus {
    Committed,
    Aborted,
    InProgress,
    /// The id has not been given out yet.
    InFuture,
    /// The server no longer knows.
    TooOld,
}

/// A session whose commits wait for the standbys.
#[derive(Debug)]
pub struct CommitInspector(Session);

impl CommitInspector {
    pub async fn open(layout: &Layout, timeout: Duration) -> Result<Self, ConnectError> {
        let options = SessionOptions {
            overrides: &[("synchronous_commit", "on")],
            statement_timeout: timeout,
            ..SessionOptions::default()
        };
        // A server process that waits for standbys does not notice that its client has left. So giving up would
        // leave one behind for each attempt.
        Ok(Self(Session::open_with(layout, timeout, options).await?.with_timeout(Duration::MAX)))
    }

    pub fn session(&self) -> &Session {
        &self.0
    }

    pub async fn status(&self, xid: u64) -> Result<CommitStatus, SqlError> {
        const WHAT: &str = "read the status of a transaction";
        let query = "SELECT pg_xact_status($1::text::xid8)";
        match self.0.value::<Option<String>>(WHAT, query, &[&xid.to_string()]).await {
            Ok(None) => Ok(CommitStatus::TooOld),
            Ok(Some(status)) => match status.as_str() {
                "committed" => Ok(CommitStatus::Committed),
                "aborted" => Ok(CommitStatus::Aborted),
                "in progress" => Ok(CommitStatus::InProgress),
                _ => Err(SqlError::Answer { what: WHAT, value: status }),
            },
            Err(error) if error.code() == Some(&SqlState::INVALID_PARAMETER_VALUE) => {
                Ok(CommitStatus::InFuture)
            }
            Err(error) => Err(error),
        }
    }

    /// Ends the transaction if it still waits for a message from `client`, which has given up its connection.
    pub async fn end_abandoned(&self, xid: u64, client: IpAddr) -> Result<(), SqlError> {
        let query = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                      WHERE backend_xid = $1::text::xid8::xid AND client_addr = $2 AND wait_event = 'ClientRead'";
        let parameters = (xid.to_string(), client.to_canonical());
        self.0.rows("end an abandoned transaction", query, &[&parameters.0, &parameters.1]).await.map(drop)
    }

    /// Waits until the standbys have all commits that are visible now. Returns false if the wait was cancelled.
    pub async fn wait_for_standbys(&self) -> Result<bool, SqlError> {
        let query = "SELECT set_config('client_min_messages', 'warning', true),
                            pg_logical_emit_message(true, 'matriarch', 'verdict')::text";
        let before = self.0.notices();
        self.0.rows("wait for the standbys", query, &[]).await?;
        Ok(self.0.notices() == before)
    }
}

/// The first transaction id of a server that has just started as a primary, and has committed nothing yet.
/// `None` if the control file no longer has the checkpoint of that start.
pub async fn first_xid(session: &Session) -> Result<Option<u64>, SqlError> {
    const WHAT: &str = "read the first transaction id";
    let query = "SELECT CASE WHEN checkpoint_lsn = redo_lsn THEN next_xid END FROM pg_control_checkpoint()";
    let Some(text) = session.value::<Option<String>>(WHAT, query, &[]).await? else { return Ok(None) };
    let halves = text.split_once(':').and_then(|(high, low)| high.parse().ok().zip(low.parse().ok()));
    let (high, low): (u32, u32) = halves.ok_or(SqlError::Answer { what: WHAT, value: text })?;
    Ok(Some(u64::from(high) << 32 | u64::from(low)))
}
