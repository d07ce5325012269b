//! Makes numbered write attempts at a steady pace.
//!
//! A writer normally simulates one client, and logs each attempt before it begins the next. A writer with fresh
//! connections can also simulate many independent clients. It then starts each attempt on schedule, or at most 50 ms
//! late if earlier ones hang, because a new client does not wait for earlier ones. This avoids coordinated omission.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::attempt::{Attempt, Mode};
use crate::clock;
use crate::journal::Journal;
use crate::outcome::Failure;
use crate::session::{Connector, Session};
use crate::workload::Plan;

/// The interval between attempts while earlier ones hang. A higher rate could overload the server and prolong the
/// outage.
const HANGING: Duration = Duration::from_millis(50);

/// The minimum interval between attempts after a failure to connect. Immediate retries would slow down a server that is
/// about to accept clients.
const REFUSED: Duration = Duration::from_millis(25);

/// A writer of one mode and one workload.
pub(crate) struct Writer {
    pub(crate) connector: Arc<Connector>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) plan: Plan,
    /// The pace: an attempt begins this long after the last one began, or at once when that took longer.
    pub(crate) every: Duration,
    /// How many attempts with fresh connections may be under way at once; at least 1.
    pub(crate) at_once: usize,
}

impl Writer {
    /// Writes until `stop` is true. Fails only when the log cannot be written.
    pub(crate) async fn run(self, stop: watch::Receiver<bool>) -> anyhow::Result<()> {
        if self.at_once > 1 && self.journal.identity.mode == Mode::Fresh {
            return self.run_at_once(stop).await;
        }
        let mut kept: Option<Session> = None;
        let mut n = 0;
        while !*stop.borrow() {
            n += 1;
            let start = Instant::now();
            let began = clock::now();
            let session = match kept.take() {
                Some(session) if !session.is_closed() => Ok(session),
                _ => self.connector.open().await,
            };
            let result = match session {
                Err(error) => Err(Failure::NotSent(error)),
                Ok(session) => {
                    let result = self.plan.attempt(&session, n).await;
                    // Drop the session after a failure, because its state is unknown.
                    if result.is_ok() && self.journal.identity.mode != Mode::Fresh {
                        kept = Some(session);
                    }
                    result
                }
            };
            let refused = matches!(result, Err(Failure::NotSent(_)));
            self.journal.add(Attempt::ended_now(n, began, result))?;
            sleep_until(start + if refused { self.every.max(REFUSED) } else { self.every }).await;
        }
        self.journal.finish()
    }

    async fn run_at_once(self, stop: watch::Receiver<bool>) -> anyhow::Result<()> {
        let writer = Arc::new(self);
        let mut under_way: JoinSet<anyhow::Result<()>> = JoinSet::new();
        let mut due = Instant::now();
        let mut n = 0;
        while !*stop.borrow() {
            while under_way.len() >= writer.at_once
                && let Some(ended) = under_way.join_next().await
            {
                ended??;
            }
            while let Some(ended) = under_way.try_join_next() {
                ended??;
            }
            n += 1;
            let one = Arc::clone(&writer);
            under_way.spawn(async move {
                let began = clock::now();
                let result = match one.connector.open().await {
                    Err(error) => Err(Failure::NotSent(error)),
                    Ok(session) => one.plan.attempt(&session, n).await,
                };
                one.journal.add(Attempt::ended_now(n, began, result))
            });
            // Do not catch up on missed attempts.
            due = (due + writer.every).max(Instant::now());
            sleep_until(due).await;
            let patience = sleep_until(due + HANGING.saturating_sub(writer.every));
            tokio::pin!(patience);
            while !under_way.is_empty() {
                tokio::select! {
                    () = &mut patience => break,
                    ended = under_way.join_next() => if let Some(ended) = ended { ended?? },
                }
            }
        }
        while let Some(ended) = under_way.join_next().await {
            ended??;
        }
        writer.journal.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attempt::{Identity, Workload};
    use crate::journal::Durability;
    use crate::session::Bounds;
    use crate::session::target::Target;
    use crate::workload::{Dialect, Isolation};
    use tokio::net::TcpListener;

    /// Counts the attempts that a writer begins in 500 ms against a listener that accepts but never answers.
    async fn begun(at_once: usize) -> usize {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = format!("postgresql://a:b@{}/c?sslmode=disable", silent.local_addr().unwrap());
        let bounds = Bounds { connect: Duration::from_secs(1), statement: Duration::from_secs(1) };
        let connector = Arc::new(Connector::new(Target::parse(&uri).unwrap(), None, bounds).unwrap());
        let identity = Identity {
            writer: "w".to_owned(),
            mode: Mode::Fresh,
            host: "127.0.0.1".to_owned(),
            table: "t".to_owned(),
            workload: Workload::Rows,
            size: 0,
        };
        let directory = tempfile::tempdir().unwrap();
        let journal =
            Arc::new(Journal::create(directory.path(), Durability::Kernel, identity.clone()).unwrap());
        let plan = Plan::new(identity, Isolation::Locks, Dialect { timeline: false });
        let writer = Writer { connector, journal, plan, every: Duration::from_millis(10), at_once };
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
    async fn an_attempt_that_hangs_holds_up_only_a_writer_that_is_one_client() {
        assert_eq!(begun(1).await, 1);
        assert_eq!(begun(4).await, 4, "and never more than that");
    }
}
