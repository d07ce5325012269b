//! Keeps file work off the thread that runs the agent's tasks.
//!
//! That thread sends the heartbeat. If a slow volume held it for two seconds, the supervisor would kill PostgreSQL.

use std::io;
use std::path::PathBuf;

use tokio::sync::oneshot;

use super::durable::{self, DurableError, run_file_work_in_order};

/// Runs `work` on a thread of the runtime's pool. The work goes on if the caller is cancelled.
pub async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(done) => done,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and drops the caller too.
        Err(Err(_)) => std::future::pending().await,
    }
}

/// Like [`run`], for short work that must not wait behind the slow work in the pool.
pub async fn run_urgent<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (report, outcome) = oneshot::channel();
    std::thread::Builder::new().name("urgent-file".into()).spawn(move || drop(report.send(work())))?;
    outcome.await.map_err(io::Error::other)
}

/// False also if the path cannot be examined.
pub async fn exists(path: PathBuf) -> bool {
    run(move || path.exists()).await
}

/// See [`durable::remove_tree`].
pub async fn remove_tree(path: PathBuf) -> Result<bool, DurableError> {
    run(move || durable::remove_tree(&path)).await
}

/// See [`durable::sync_file_system`].
pub async fn sync_file_system(path: PathBuf) -> Result<(), DurableError> {
    run(move || durable::sync_file_system(&path)).await
}

/// [`durable::write`] of a private file, in the order of [`durable::run_in_order`].
pub async fn write(path: PathBuf, content: Vec<u8>) -> Result<(), DurableError> {
    run_file_work_in_order(&path.clone(), move || durable::write(&path, &content, 0o600)).await
}

/// [`durable::remove`] in the order of [`durable::run_in_order`].
pub async fn remove(path: PathBuf) -> Result<bool, DurableError> {
    run_file_work_in_order(&path.clone(), move || durable::remove(&path)).await
}

/// [`durable::rename`] in the order of [`durable::run_in_order`].
pub async fn rename(from: PathBuf, to: PathBuf) -> Result<(), DurableError> {
    run_file_work_in_order(&from.clone(), move || durable::rename(&from, &to)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urgent_work_does_not_wait_for_a_full_pool() {
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        let (release, held) = std::sync::mpsc::channel::<()>();
        let slow = runtime.spawn_blocking(move || held.recv_timeout(std::time::Duration::from_secs(20)));
        runtime.block_on(durable::run_in_order(|| ())).unwrap();
        release.send(()).unwrap();
        assert!(runtime.block_on(slow).unwrap().is_ok());
    }
}
