//! A database client that runs a single transaction and tracks its outcome.
//!
//! The client learns the outcome of its commit only from the connection. The server may report success, or
//! warn that the wait for standbys was canceled (P2). The connection may also be lost. That does not mean
//! that the commit failed, because the server may have committed first.

use std::future::poll_fn;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result};
use sim::servers::Outcome;
use tokio_postgres::{AsyncMessage, NoTls};

/// The server's reaction to `COMMIT` so far.
#[derive(Debug, Default)]
struct CommitReply {
    warned: bool,
    answer: Option<bool>,
}

#[derive(Debug)]
pub(crate) struct TransactionClient {
    /// The index of the server that runs the transaction.
    pub on: usize,
    /// The PID of the client's backend.
    pub pid: i32,
    /// The WAL position at the transaction's last write. The commit record comes after it.
    pub lsn: Option<u64>,
    session: Arc<tokio_postgres::Client>,
    reply: Arc<Mutex<CommitReply>>,
    commit_sent: bool,
}

/// `run` is the directory of the server's socket.
pub(crate) async fn connect(
    run: &Path,
    name: &str,
    notice: impl Fn(&str) + Send + 'static,
) -> Result<tokio_postgres::Client, tokio_postgres::Error> {
    let mut config = tokio_postgres::Config::new();
    config.host_path(run).port(postgres::files::layout::PORT).user("postgres").application_name(name);
    let (client, mut connection) = config.connect(NoTls).await?;
    tokio::spawn(async move {
        while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
            if let AsyncMessage::Notice(text) = message {
                notice(text.message());
            }
        }
    });
    Ok(client)
}

impl TransactionClient {
    /// Opens a transaction on the server `on`, and inserts the row without committing.
    pub(crate) async fn begin(row: u32, on: usize, run: &Path) -> Result<Self> {
        let reply = Arc::new(Mutex::new(CommitReply::default()));
        let shared_reply = reply.clone();
        let notice = move |text: &str| {
            if text.contains("canceling wait for synchronous replication") {
                shared_reply.lock().unwrap_or_else(PoisonError::into_inner).warned = true;
            }
        };
        let session = connect(run, "client", notice).await.context("opening a client's session")?;
        let pid = session.query_one("SELECT pg_backend_pid()", &[]).await?.try_get(0)?;
        session.batch_execute(&format!("BEGIN; INSERT INTO t (id) VALUES ({row})")).await?;
        Ok(Self { on, pid, lsn: None, session: Arc::new(session), reply, commit_sent: false })
    }

    /// Sends `COMMIT` without waiting for the response. A `weak` commit does not wait for standbys.
    pub(crate) async fn commit(&mut self, row: u32, weak: bool) -> Result<()> {
        if weak {
            self.session.batch_execute("SET LOCAL synchronous_commit TO local").await?;
        }
        let write = format!(
            "UPDATE t SET written = pg_current_wal_insert_lsn() WHERE id = {row} \
             RETURNING (written - '0/0')::bigint"
        );
        let lsn: i64 = self.session.query_one(&write, &[]).await?.try_get(0)?;
        self.lsn = u64::try_from(lsn).ok();
        self.commit_sent = true;
        let (session, reply) = (self.session.clone(), self.reply.clone());
        tokio::spawn(async move {
            let answer = session.batch_execute("COMMIT").await.is_ok();
            reply.lock().unwrap_or_else(PoisonError::into_inner).answer = Some(answer);
        });
        Ok(())
    }

    /// `None` if the outcome is not yet known. `waits` says whether the backend is waiting for standbys.
    pub(crate) fn outcome(&self, waits: bool) -> Option<Outcome> {
        let reply = self.reply.lock().unwrap_or_else(PoisonError::into_inner);
        match reply.answer {
            Some(true) if reply.warned => Some(Outcome::Warned),
            Some(true) => Some(Outcome::Committed),
            Some(false) => Some(Outcome::Lost),
            None if self.commit_sent => waits.then_some(Outcome::Waits),
            None if self.session.is_closed() => Some(Outcome::Lost),
            None => Some(Outcome::Open),
        }
    }
}
