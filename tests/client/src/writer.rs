//! Makes numbered write attempts at a steady pace.
//!
//! A writer normally simulates one client, and logs each attempt before it begins the next. A writer that
//! opens a fresh connection per attempt can also simulate many clients, by letting its attempts overlap. It
//! then measures what new clients experience even while an attempt hangs, which avoids coordinated omission.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::attempt::{ConnectionMode, LoggedAttempt, ServerReply};
use crate::clock;
use crate::journal::Journal;
use crate::outcome::Failure;
use crate::session::{ClientSession, Connector};
use crate::workload::WriterStatements;

/// The interval between attempts while earlier ones hang. A higher rate could overload the server and prolong
/// the outage.
const INTERVAL_WHILE_HANGING: Duration = Duration::from_millis(50);

/// The minimum interval between attempts after a failure to connect. Immediate retries would slow down a
/// server that is about to accept clients.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(25);

pub(crate) struct PacedWriter {
    pub(crate) connector: Arc<Connector>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) plan: WriterStatements,
    /// The interval between the starts of two attempts, unless the first takes longer than this.
    pub(crate) every: Duration,
    /// How many attempts with fresh connections may run at once. At least 1.
    pub(crate) at_once: usize,
    /// After this time, an attempt gets a cancel request, and goes on waiting for the server's answer.
    pub(crate) cancel_after: Option<Duration>,
}

impl PacedWriter {
    /// Writes until `stop` is true. Fails only when the log cannot be written.
    pub(crate) async fn run(self, stop: watch::Receiver<bool>) -> anyhow::Result<()> {
        if self.at_once > 1 && self.journal.identity.mode == ConnectionMode::Fresh {
            return self.run_concurrently(stop).await;
        }
        let mut kept: Option<ClientSession> = None;
        let mut n = 0;
        while !*stop.borrow() {
            n += 1;
            let start = Instant::now();
            let began = clock::now();
            let mut via = None;
            let result = match self.connector.reuse_or_open(kept.take()).await {
                Err(error) => Err(Failure::NotSent(error)),
                Ok(session) => {
                    via = session.via;
                    let result = self.attempt(&session, n).await;
                    // Drop the session after a failure, because its state is unknown.
                    if result.is_ok() && self.journal.identity.mode != ConnectionMode::Fresh {
                        kept = Some(session);
                    }
                    result
                }
            };
            let refused = matches!(result, Err(Failure::NotSent(_)));
            self.journal.add(LoggedAttempt { via, ..LoggedAttempt::ended_now(n, began, result) })?;
            sleep_until(start + if refused { self.every.max(RECONNECT_INTERVAL) } else { self.every }).await;
        }
        self.journal.finish()
    }

    async fn attempt(&self, session: &ClientSession, n: i64) -> Result<ServerReply, Failure> {
        let cancel = async {
            if let Some(time) = self.cancel_after {
                tokio::time::sleep(time).await;
                // A fault may keep the request from its server. The attempt's own answer decides the outcome.
                let _ = self.connector.cancel(session).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            result = self.plan.attempt(session, n) => result,
            never = cancel => never,
        }
    }

    async fn run_concurrently(self, stop: watch::Receiver<bool>) -> anyhow::Result<()> {
        let writer = Arc::new(self);
        let mut running: JoinSet<anyhow::Result<()>> = JoinSet::new();
        let mut due = Instant::now();
        let mut n = 0;
        while !*stop.borrow() {
            while running.len() >= writer.at_once
                && let Some(ended) = running.join_next().await
            {
                ended??;
            }
            while let Some(ended) = running.try_join_next() {
                ended??;
            }
            n += 1;
            let one = Arc::clone(&writer);
            running.spawn(async move {
                let began = clock::now();
                let (via, result) = match one.connector.open().await {
                    Err(error) => (None, Err(Failure::NotSent(error))),
                    Ok(session) => (session.via, one.attempt(&session, n).await),
                };
                one.journal.add(LoggedAttempt { via, ..LoggedAttempt::ended_now(n, began, result) })
            });
            // Do not catch up on missed attempts.
            due = (due + writer.every).max(Instant::now());
            sleep_until(due).await;
            let latest_start = sleep_until(due + INTERVAL_WHILE_HANGING.saturating_sub(writer.every));
            tokio::pin!(latest_start);
            while !running.is_empty() {
                tokio::select! {
                    () = &mut latest_start => break,
                    ended = running.join_next() => if let Some(ended) = ended { ended?? },
                }
            }
        }
        while let Some(ended) = running.join_next().await {
            ended??;
        }
        writer.journal.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attempt::WriterIdentity;
    use crate::journal::SyncPolicy;
    use crate::verdict::examples::log;
    use crate::workload::{Dialect, Isolation};
    use tokio::net::TcpListener;

    /// Counts the attempts that a writer begins in 500 ms against a listener that accepts but never answers.
    async fn attempts_begun(at_once: usize) -> usize {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = format!("postgresql://a:b@{}/c?sslmode=disable", silent.local_addr().unwrap());
        let connector = Arc::new(Connector::for_test(&uri, Duration::from_secs(1)));
        let identity = WriterIdentity { mode: ConnectionMode::Fresh, ..log([]).identity };
        let directory = tempfile::tempdir().unwrap();
        let journal =
            Arc::new(Journal::create(directory.path(), SyncPolicy::Kernel, identity.clone()).unwrap());
        let plan = WriterStatements::new(identity, Isolation::Locks, Dialect { timeline: false });
        let every = Duration::from_millis(10);
        let writer = PacedWriter { connector, journal, plan, every, at_once, cancel_after: None };
        let (stop, stopped) = watch::channel(false);
        let running = tokio::spawn(writer.run(stopped));
        let mut kept = Vec::new();
        let over = Instant::now() + Duration::from_millis(500);
        while let Ok(Ok(accepted)) = tokio::time::timeout_at(over, silent.accept()).await {
            kept.push(accepted);
        }
        stop.send(true).unwrap();
        running.await.unwrap().unwrap();
        kept.len()
    }

    #[tokio::test]
    async fn a_hanging_attempt_blocks_only_a_sequential_writer() {
        assert_eq!(attempts_begun(1).await, 1);
        assert_eq!(attempts_begun(4).await, 4, "and never more than that");
    }
}
