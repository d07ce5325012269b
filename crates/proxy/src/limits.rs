//! Limits the numbers of sessions and of unfinished logins, so that the proxy never runs out of files.

mod queue;

use listener::{ConnectionLimit, ConnectionSlot};
use prometheus_client::metrics::gauge::Gauge;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::Flags;
use crate::metrics::{GaugeGuard, Metrics};
use queue::LoginQueue;

/// Files for the listeners, the subscriptions and HTTP.
const RESERVED_FILES: usize = 128;

pub(crate) struct Limits {
    /// Anybody can open a connection, so the oldest one makes room for a new one.
    logins: ConnectionLimit,
    pub(crate) queue: LoginQueue,
    /// Connections that have proved their password. Nothing evicts them.
    admitted: ConnectionLimit,
    sessions: Gauge,
    pub(crate) max_sessions: usize,
}

impl Limits {
    /// Raises the limit of open files, and lowers the limits of `flags` if that is not enough for them.
    pub(crate) fn new(flags: &Flags, metrics: &Metrics) -> Self {
        let maximum = getrlimit(Resource::Nofile).maximum;
        if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
            tracing::warn!(%error, "cannot raise the limit of open files");
        }
        let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
        let (logins, sessions) =
            fit(files.unwrap_or(usize::MAX), flags.max_logins, flags.max_clients, flags.pool_size.is_some());
        if sessions < flags.max_clients {
            tracing::warn!(
                files,
                sessions,
                "the limit of open files allows fewer sessions than --max-clients"
            );
        }
        metrics.max_sessions.set(i64::try_from(sessions).unwrap_or(i64::MAX));
        let unfinished = ConnectionLimit::new(logins);
        Self {
            queue: LoginQueue::new(logins, unfinished.clone(), metrics.waiting_logins.clone()),
            logins: unfinished,
            admitted: ConnectionLimit::new(usize::MAX),
            sessions: metrics.sessions.clone(),
            max_sessions: sessions,
        }
    }

    pub(crate) fn begin_login(&self) -> ConnectionSlot {
        self.logins.take_slot()
    }

    pub(crate) fn sessions(&self) -> usize {
        usize::try_from(self.sessions.get()).unwrap_or_default()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.sessions() >= self.max_sessions
    }

    pub(crate) fn admit(&self, login: &ConnectionSlot) -> Option<GaugeGuard> {
        if self.is_full() {
            return None;
        }
        login.move_to(&self.admitted);
        Some(GaugeGuard::new(&self.sessions))
    }
}

/// A session has two files. So has a login that turns out to be a cancel request, and a queued one has one. With
/// pools, this leaves a server connection for every other session.
fn fit(files: usize, logins: usize, sessions: usize, has_pools: bool) -> (usize, usize) {
    let pairs = files.saturating_sub(RESERVED_FILES) / 2;
    let logins = logins.min(pairs / 4);
    let free = pairs - logins - logins.div_ceil(2);
    (logins, sessions.min(if has_pools { free / 3 * 4 } else { free }))
}

#[cfg(test)]
mod tests {
    #[test]
    fn few_files_lower_both_limits() {
        assert_eq!(super::fit(1 << 20, 1024, 10_000, false), (1024, 10_000));
        assert_eq!(super::fit(1024, 1024, 10_000, false), (112, 280));
        assert_eq!(super::fit(1024, 1024, 10_000, true), (112, 372));
        assert_eq!(super::fit(64, 1024, 10_000, false), (0, 0));
    }
}
