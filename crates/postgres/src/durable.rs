//! Writes, renames and removes files so that a crash at any moment leaves either the old or the new state.
//!
//! Readers never see half a file, and a function returns only when the new state is durable. Tested by
//! `tests::a_write_replaces_whole_files` and `tests::a_write_whose_act_was_dropped_never_lands_after_a_later_one`.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use tokio::sync::Mutex;

use crate::steps::{self, StepKind};

/// A file operation that failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot {step} {}", path.display())]
pub struct DurableError {
    pub step: &'static str,
    pub path: PathBuf,
    #[source]
    pub source: io::Error,
}

fn at<'a>(step: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> DurableError + use<'a> {
    move |source| DurableError { step, path: path.to_owned(), source }
}

/// Replaces a file: writes and flushes a temporary file beside it, renames that, and flushes the directory.
///
/// After a crash, the file has the old or the new content. The next call overwrites a leftover temporary file.
pub fn write(path: &Path, content: &[u8], mode: u32) -> Result<(), DurableError> {
    replace(path, content, mode, true)
}

fn replace(path: &Path, content: &[u8], mode: u32, durably: bool) -> Result<(), DurableError> {
    let directory = path.parent().unwrap_or(Path::new("."));
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".tmp");
    let temporary = directory.join(name);
    // Remove a leftover first, because it may have another mode or owner.
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(at("remove the leftover", &temporary)(error));
        }
        _ => {}
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&temporary)
        .map_err(at("create", &temporary))?;
    file.write_all(content).map_err(at("write", &temporary))?;
    if durably {
        file.sync_all().map_err(at("fsync", &temporary))?;
    }
    drop(file);
    fs::rename(&temporary, path).map_err(at("rename into place", path))?;
    if durably {
        sync_directory(directory)?;
    }
    steps::report(StepKind::File, || format!("wrote {}", path.display()));
    Ok(())
}

/// As [`write`], but does nothing if the file has this content already. True if it wrote.
pub fn write_if_changed(path: &Path, content: &[u8], mode: u32) -> Result<bool, DurableError> {
    if fs::read(path).is_ok_and(|old| old == content) {
        return Ok(false);
    }
    write(path, content, mode).map(|()| true)
}

/// As [`write_if_changed`], but flushes nothing. Readers still see only complete files, but after a crash of the
/// machine the file may have the old content, the new one or none. Only for files that are rendered again before each
/// use (decision 15).
pub(crate) fn replace_if_changed(path: &Path, content: &[u8], mode: u32) -> Result<bool, DurableError> {
    if fs::read(path).is_ok_and(|old| old == content) {
        return Ok(false);
    }
    replace(path, content, mode, false).map(|()| true)
}

/// Flushes a directory, which makes the names of its entries durable.
pub fn sync_directory(path: &Path) -> Result<(), DurableError> {
    File::open(path).and_then(|directory| directory.sync_all()).map_err(at("fsync the directory", path))
}

/// Removes a file durably. True if there was one.
pub fn remove(path: &Path) -> Result<bool, DurableError> {
    match fs::remove_file(path) {
        Ok(()) => {
            sync_directory(path.parent().unwrap_or(Path::new(".")))?;
            steps::report(StepKind::File, || format!("removed {}", path.display()));
            Ok(true)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(at("remove", path)(error)),
    }
}

/// Moves a file or directory durably within one file system.
pub fn rename(from: &Path, to: &Path) -> Result<(), DurableError> {
    fs::rename(from, to).map_err(at("rename", from))?;
    for side in [from, to] {
        sync_directory(side.parent().unwrap_or(Path::new(".")))?;
    }
    steps::report(StepKind::File, || format!("moved {} to {}", from.display(), to.display()));
    Ok(())
}

/// Removes a directory with its content durably. True if there was one.
pub fn remove_tree(path: &Path) -> Result<bool, DurableError> {
    match fs::remove_dir_all(path) {
        Ok(()) => {
            sync_directory(path.parent().unwrap_or(Path::new(".")))?;
            steps::report(StepKind::File, || format!("removed {}", path.display()));
            Ok(true)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(at("remove the directory", path)(error)),
    }
}

/// Serves waiters in the order in which they came.
static ORDER: LazyLock<Arc<Mutex<()>>> = LazyLock::new(Arc::default);

/// Runs work on small files of the data directory (settings, signal files, markers, histories) on a blocking thread.
/// Pieces of work run one after the other, in the order of the calls.
///
/// If an act is cancelled, its running write goes on, because a thread cannot be cancelled. Without this order, that
/// write could undo what the next act has written (I2, I7, I13). Work that has not begun when its act is cancelled
/// never runs. Do not use this for work that takes long.
pub async fn run_in_order<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> std::io::Result<T> {
    let turn = Arc::clone(&ORDER).lock_owned().await;
    tokio::task::spawn_blocking(move || {
        let done = work();
        drop(turn);
        done
    })
    .await
    .map_err(io::Error::other)
}

/// As [`run_in_order`], for work that fails with [`DurableError`].
pub(crate) async fn run_file_work_in_order<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce() -> Result<T, DurableError> + Send + 'static,
) -> Result<T, DurableError> {
    match run_in_order(work).await {
        Ok(result) => result,
        Err(error) => Err(at("finish the work on", path)(error)),
    }
}

/// Runs file work on a blocking thread, because a flush can take long.
pub(crate) async fn run_off_thread<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce() -> Result<T, DurableError> + Send + 'static,
) -> Result<T, DurableError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => Err(at("finish the work on", path)(io::Error::other(error))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[tokio::test]
    async fn a_write_whose_act_was_dropped_never_lands_after_a_later_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("f");
        let (begun, begins) = std::sync::mpsc::channel();
        let (go, going) = std::sync::mpsc::channel::<()>();
        let slow = path.clone();
        let first = tokio::spawn(run_file_work_in_order(Path::new("f"), {
            move || {
                begun.send(()).unwrap();
                going.recv().unwrap();
                write(&slow, b"old", 0o600)
            }
        }));
        tokio::task::spawn_blocking(move || begins.recv().unwrap()).await.unwrap();
        // Cancel the first task during its write, and a second one while it waits for its turn.
        first.abort();
        let waiting = path.clone();
        let second = tokio::spawn(async move {
            run_file_work_in_order(Path::new("f"), move || write(&waiting, b"never", 0o600)).await
        });
        tokio::task::yield_now().await;
        second.abort();
        let last = path.clone();
        let third = tokio::spawn(async move {
            run_file_work_in_order(Path::new("f"), move || write(&last, b"new", 0o600)).await
        });
        tokio::task::yield_now().await;
        go.send(()).unwrap();
        third.await.unwrap().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
    }

    #[test]
    fn a_write_replaces_whole_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("f");
        write(&path, b"one", 0o600).unwrap();
        fs::write(directory.path().join("f.tmp"), b"half").unwrap();
        write(&path, b"two", 0o600).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"two");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(!write_if_changed(&path, b"two", 0o600).unwrap());
        assert!(!directory.path().join("f.tmp").exists());
        assert!(remove(&path).unwrap() && !remove(&path).unwrap());
    }
}
