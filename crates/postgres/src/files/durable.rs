//! Writes, renames and removes files so that a crash at any moment leaves either the old or the new state.
//!
//! Readers never see half a file, and a function returns only when the new state is durable. There are two
//! exceptions: `remove_tree` is not atomic, and `replace_if_changed` does not flush.
//!
//! A reload needs no flush, because it reads the page cache. A flush on a busy disk would delay a failover,
//! and after a crash of the machine the promise alone prevents acknowledgements for an old epoch (I3).

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use tokio::sync::Mutex;

use super::off_thread;
use crate::steps::{self, StepKind};

#[derive(Debug, thiserror::Error)]
#[error("cannot {step} {}", path.display())]
pub struct DurableError {
    pub step: &'static str,
    pub path: PathBuf,
    #[source]
    pub source: io::Error,
}

impl DurableError {
    pub fn at(step: &'static str, path: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |source| Self { step, path: path.to_owned(), source }
    }
}

pub(crate) fn parent_directory(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new("."))
}

/// Replaces the file at `path`. After a crash, the file has the old or the new content.
pub fn write(path: &Path, content: &[u8], mode: u32) -> Result<(), DurableError> {
    replace(path, content, mode, true)
}

fn replace(path: &Path, content: &[u8], mode: u32, durably: bool) -> Result<(), DurableError> {
    let directory = parent_directory(path);
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".tmp");
    let temporary = directory.join(name);
    // Remove any leftover temporary file first, because it may have a different mode or owner.
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(DurableError::at("remove the leftover", &temporary)(error));
        }
        _ => {}
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&temporary)
        .map_err(DurableError::at("create", &temporary))?;
    file.write_all(content).map_err(DurableError::at("write", &temporary))?;
    if durably {
        file.sync_all().map_err(DurableError::at("fsync", &temporary))?;
    }
    drop(file);
    fs::rename(&temporary, path).map_err(DurableError::at("rename into place", path))?;
    if durably {
        sync_directory(directory)?;
    }
    steps::report(StepKind::File, || format!("wrote {}", path.display()));
    Ok(())
}

/// Like [`write`], but does nothing if the file already has this content. Returns true if it wrote.
pub fn write_if_changed(path: &Path, content: &[u8], mode: u32) -> Result<bool, DurableError> {
    if fs::read(path).is_ok_and(|old| old == content) {
        return Ok(false);
    }
    write(path, content, mode).map(|()| true)
}

/// Like [`write_if_changed`], but without flushing. Readers still see only complete files, but after a crash
/// of the machine the file may be old, new or empty. Use this only for files that the agent writes again
/// before every start of PostgreSQL.
pub(crate) fn replace_if_changed(path: &Path, content: &[u8], mode: u32) -> Result<bool, DurableError> {
    if fs::read(path).is_ok_and(|old| old == content) {
        return Ok(false);
    }
    replace(path, content, mode, false).map(|()| true)
}

/// Flushes a directory, which makes the names of its entries durable.
pub fn sync_directory(path: &Path) -> Result<(), DurableError> {
    File::open(path)
        .and_then(|directory| directory.sync_all())
        .map_err(DurableError::at("fsync the directory", path))
}

/// Removes a file durably. Returns true if the file existed.
pub fn remove(path: &Path) -> Result<bool, DurableError> {
    finish_removal("remove", path, fs::remove_file(path))
}

/// Moves a file or directory durably within one file system.
pub fn rename(from: &Path, to: &Path) -> Result<(), DurableError> {
    fs::rename(from, to).map_err(DurableError::at("rename", from))?;
    for side in [from, to] {
        sync_directory(parent_directory(side))?;
    }
    steps::report(StepKind::File, || format!("moved {} to {}", from.display(), to.display()));
    Ok(())
}

/// Flushes every file of the file system that holds `path`.
pub fn sync_file_system(path: &Path) -> Result<(), DurableError> {
    File::open(path)
        .and_then(|directory| Ok(rustix::fs::syncfs(directory)?))
        .map_err(DurableError::at("flush the file system of", path))?;
    steps::report(StepKind::File, || format!("flushed {}", path.display()));
    Ok(())
}

/// Durably removes a directory and its content. Returns true if the directory existed.
pub fn remove_tree(path: &Path) -> Result<bool, DurableError> {
    finish_removal("remove the directory", path, fs::remove_dir_all(path))
}

fn finish_removal(step: &'static str, path: &Path, removed: io::Result<()>) -> Result<bool, DurableError> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        removed => removed.map_err(DurableError::at(step, path))?,
    }
    sync_directory(parent_directory(path))?;
    steps::report(StepKind::File, || format!("removed {}", path.display()));
    Ok(true)
}

/// A missing directory counts as empty.
pub(crate) fn list_entries(
    path: &Path,
    wanted: fn(&fs::FileType) -> bool,
) -> Result<Vec<(String, PathBuf)>, DurableError> {
    let mut found = Vec::new();
    let listing = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(found),
        other => other.map_err(DurableError::at("list", path))?,
    };
    for entry in listing {
        let entry = entry.map_err(DurableError::at("list", path))?;
        if wanted(&entry.file_type().map_err(DurableError::at("look at", path))?) {
            found.push((entry.file_name().to_string_lossy().into_owned(), entry.path()));
        }
    }
    Ok(found)
}

/// Orders the calls of [`run_in_order`]. Tokio's mutex is fair: waiting tasks get the lock in the order of
/// their arrival.
static ORDER: LazyLock<Arc<Mutex<()>>> = LazyLock::new(Arc::default);

/// Runs `work` on a blocking thread. Use this to change the small files of a data directory: configuration,
/// signal, marker and timeline history files. Calls run one after the other, in the order in which they were
/// made.
///
/// A thread cannot be canceled, so a write continues after the agent has canceled the action that started it.
/// Without the ordering, that write could overwrite what the next action has written (I2, I7, I13). If the
/// caller is canceled while it waits for its turn, `work` never runs. Do not use this for slow work, because
/// all later calls have to wait.
pub async fn run_in_order<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> std::io::Result<T> {
    let guard = Arc::clone(&ORDER).lock_owned().await;
    off_thread::run_urgent(move || {
        let done = work();
        drop(guard);
        done
    })
    .await
}

pub(crate) async fn run_file_work_in_order<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce() -> Result<T, DurableError> + Send + 'static,
) -> Result<T, DurableError> {
    run_in_order(work).await.map_err(DurableError::at("finish the work on", path))?
}

/// Runs file work on a blocking thread, because a flush can take long.
pub async fn run_off_thread<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce() -> Result<T, DurableError> + Send + 'static,
) -> Result<T, DurableError> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(io::Error::other)
        .map_err(DurableError::at("finish the work on", path))?
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[tokio::test]
    async fn a_canceled_write_never_lands_after_a_later_one() {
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
        // Cancel the first task during its write, and the second one while it waits for the lock.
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
