//! A pool of one PostgreSQL session, which the driver's acts use in turn.
//!
//! A failover runs a dozen short acts on each member. A new session for each act would fork a backend and
//! delay clients. The session is closed when the postmaster has changed, or after a statement has failed or
//! was cancelled. Long operations, such as a checkpoint, open their own session.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use postgres::server::session::ConnectError;
use postgres::{Layout, Session};

/// Timeout for connecting and for each statement, on both the client and the server.
const SESSION_TIMEOUT: Duration = Duration::from_secs(5);

/// The idle session, with the process id of its postmaster.
#[derive(Debug, Default)]
pub(crate) struct SessionPool(Mutex<Option<(u32, Arc<Session>)>>);

/// A borrowed session. On drop, it returns to the pool, or is closed if it cannot be reused.
#[derive(Debug)]
pub(crate) struct PooledSession<'a> {
    session: Arc<Session>,
    postmaster: Option<u32>,
    pool: &'a SessionPool,
}

impl SessionPool {
    /// Returns the pooled session if it belongs to this postmaster, or else a new one.
    pub(crate) async fn session(
        &self,
        layout: &Layout,
        postmaster: Option<u32>,
    ) -> Result<PooledSession<'_>, ConnectError> {
        let kept = self.0.lock().take();
        let kept = kept.filter(|(of, session)| Some(*of) == postmaster && session.is_reusable());
        let session = match kept {
            Some((_, session)) => session,
            None => Arc::new(Session::open(layout, SESSION_TIMEOUT).await?),
        };
        Ok(PooledSession { session, postmaster, pool: self })
    }
}

impl Deref for PooledSession<'_> {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.session
    }
}

impl Drop for PooledSession<'_> {
    fn drop(&mut self) {
        if let Some(postmaster) = self.postmaster.filter(|_| self.session.is_reusable()) {
            let mut idle = self.pool.0.lock();
            *idle = Some((postmaster, Arc::clone(&self.session)));
        }
    }
}
