//! A pool of one PostgreSQL session, which the acts use one after the other.
//!
//! A failover is a dozen short acts on each member, and a new session for each would cost the server a process and
//! clients time. A session is never reused with another postmaster, nor after a statement on it has failed or was
//! abandoned: then it is closed. What may take long, such as a checkpoint, opens a session of its own.

use std::ops::Deref;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use postgres::session::ConnectError;
use postgres::{Layout, Session};

/// Timeout of the connection and of each statement, at both ends.
const BOUND: Duration = Duration::from_secs(5);

/// The idle session, with the process id of its postmaster.
#[derive(Debug, Default)]
pub(crate) struct SessionPool(Mutex<Option<(u32, Arc<Session>)>>);

/// A session from the pool. Dropping it returns it, or closes it if it cannot be reused.
#[derive(Debug)]
pub(crate) struct PooledSession<'a> {
    session: Arc<Session>,
    postmaster: Option<u32>,
    pool: &'a SessionPool,
}

impl SessionPool {
    /// The pooled session if it belongs to this postmaster, or a new one.
    pub(crate) async fn session(
        &self,
        layout: &Layout,
        postmaster: Option<u32>,
    ) -> Result<PooledSession<'_>, ConnectError> {
        let kept = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        let kept = kept.filter(|(of, session)| Some(*of) == postmaster && session.is_reusable());
        let session = match kept {
            Some((_, session)) => session,
            None => Arc::new(Session::open(layout, BOUND).await?),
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
            let mut idle = self.pool.0.lock().unwrap_or_else(PoisonError::into_inner);
            *idle = Some((postmaster, Arc::clone(&self.session)));
        }
    }
}
