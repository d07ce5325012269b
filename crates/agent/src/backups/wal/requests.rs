//! Answers PostgreSQL's `archive_command` (`crate::cli::archive_command`), which sends one request per WAL file.
//!
//! The agent abandons a request whose connection closes, because that means its command was terminated.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::GapCause;
use postgres::wal::archiver;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Mutex;
use tokio::time::MissedTickBehavior;

use super::backlog::{self, Backlog, WaitingCount};
use super::gaps;
use crate::backups::BackupContext;
use crate::backups::archive_state::duty::{Verdict, verdict_for};
use crate::cli::archive_command::DONE;
use crate::server::local_server::LocalServer;

const SOCKET_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How often the size of the unarchived segments is checked against its limit.
const BACKLOG_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often a waiting command is checked for holding up the server. A promotion can take this much longer.
const BARRIER_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A failed check is repeated once after this time, so that an ordinary start does not end the command.
const BARRIER_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Answers requests on the agent's Unix socket for `archive_command`. Never returns.
pub(crate) async fn serve(context: Arc<BackupContext>) {
    let listener = loop {
        match listen(&context) {
            Ok(listener) => break listener,
            Err(error) => {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "the socket for archive_command has failed, so WAL is not archived"
                );
                tokio::time::sleep(SOCKET_RETRY_INTERVAL).await;
            }
        }
    };
    let waiting = Arc::new(Mutex::new(WaitingCount::default()));
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                tokio::spawn(answer(Arc::clone(&context), Arc::clone(&waiting), stream));
            }
            Err(error) => {
                tracing::warn!(%error, "the socket for archive_command has failed, so WAL is not archived");
                tokio::time::sleep(SOCKET_RETRY_INTERVAL).await;
            }
        }
    }
}

#[allow(clippy::disallowed_methods, reason = "the directory is in memory")]
fn listen(context: &BackupContext) -> anyhow::Result<UnixListener> {
    let (directory, socket) = (&context.archiving.directory, context.archiving.socket());
    std::fs::create_dir_all(directory).with_context(|| format!("making {}", directory.display()))?;
    // An earlier agent process may have left the socket behind.
    let _ = std::fs::remove_file(&socket);
    UnixListener::bind(&socket).with_context(|| format!("listening on {}", socket.display()))
}

async fn answer(context: Arc<BackupContext>, waiting: Arc<Mutex<WaitingCount>>, stream: UnixStream) {
    let command = stream.peer_cred().ok().and_then(|peer| peer.pid());
    let (read, mut write) = stream.into_split();
    let mut read = BufReader::new(read);
    let mut file = String::new();
    if read.read_line(&mut file).await.is_err() {
        return;
    }
    let mut rest = String::new();
    tokio::select! {
        () = wait_until_removable(&context, &waiting, file.trim_end()) => {
            waiting.lock().await.release_one();
            if let Err(error) = write.write_all(DONE.as_bytes()).await {
                tracing::debug!(%error, "archive_command has closed its connection before the answer");
            }
        }
        _ = read.read_line(&mut rest) => {}
        () = wait_until_in_the_way(&context) => {
            give_way(command);
            tokio::spawn(archiver::wake_postmaster(context.server.layout.clone()));
        }
    }
}

/// Returns when PostgreSQL waits for its archiver, or may do so unseen because it accepts no session. Otherwise
/// a promotion could wait for the command, while the command waits for a leader.
async fn wait_until_in_the_way(context: &Arc<BackupContext>) {
    // Each check runs to its end in a task. Cancelling its statement would close the agent's shared session, and a
    // full server gives no other.
    let is_awaited = || {
        let context = Arc::clone(context);
        let check =
            async move { archiver::is_barrier_awaited(&*context.server.session().await.ok()?).await.ok() };
        let task = tokio::spawn(check);
        async { task.await.ok().flatten() }
    };
    loop {
        tokio::time::sleep(BARRIER_CHECK_INTERVAL).await;
        let mut answer = is_awaited().await;
        if answer.is_none() {
            tokio::time::sleep(BARRIER_RETRY_INTERVAL).await;
            answer = is_awaited().await;
        }
        if answer.unwrap_or(true) {
            return;
        }
    }
}

/// Terminates the waiting command. If that fails, the command ends a little later, when its connection closes.
fn give_way(command: Option<i32>) {
    tracing::info!(
        "archive_command is ended, because PostgreSQL may wait for its archiver; it runs again soon"
    );
    if let Some(Err(error)) = command.map(archiver::terminate_command) {
        tracing::warn!(?error, "cannot signal archive_command");
    }
}

/// Returns when PostgreSQL may remove the file.
async fn wait_until_removable(context: &BackupContext, waiting: &Mutex<WaitingCount>, file: &str) {
    let mut duties = context.archiving.duty.subscribe();
    let mut destinations = context.archiving.destinations.subscribe();
    for destination in &*destinations.borrow() {
        destination.wal_ready.notify_one();
    }
    let mut measure = tokio::time::interval(BACKLOG_CHECK_INTERVAL);
    measure.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let verdict = verdict_for(&duties.borrow_and_update(), file);
        let all = destinations.borrow_and_update().clone();
        let lacking: Vec<_> = all.iter().filter(|it| !it.state().settled.contains(file)).collect();
        if verdict == Verdict::Done || (verdict == Verdict::Push && !all.is_empty() && lacking.is_empty()) {
            return;
        }
        tokio::select! {
            _ = duties.changed() => continue,
            _ = destinations.changed() => continue,
            _ = measure.tick() => {}
        }
        let backlog = measure_backlog(&context.server, &mut *waiting.lock().await).await;
        let failing: Vec<_> = lacking.iter().map(|it| it.state().archive_problem.is_some()).collect();
        if backlog::must_drop(backlog, verdict, &failing) {
            tracing::warn!(
                file,
                "a WAL file is dropped unarchived, because unarchived WAL exceeds its share of the volume"
            );
            if context
                .server
                .known_segment_size
                .get()
                .is_some_and(|size| size.parse_file_name(file).is_some())
            {
                for destination in lacking {
                    gaps::record(&context.archiving, destination, file, GapCause::Dropped).await;
                }
            }
            return;
        }
    }
}

/// Returns `None` if the size of the backlog or its limit is unknown.
async fn measure_backlog(server: &LocalServer, waiting: &mut WaitingCount) -> Option<Backlog> {
    let (share, size) = (server.retention()?.limit_for_absent_members(), *server.known_segment_size.get()?);
    let count = waiting.get(&server.layout).await.ok()?;
    Some(Backlog { bytes: u64::try_from(count).unwrap_or(u64::MAX).saturating_mul(size.bytes()), share })
}
