//! A temporary directory that is private to this process.
//!
//! The crate `tempfile` is not used, because it would enable Cargo features in other dependencies. The
//! overhead benchmark, which uses this library, would then measure an agent unlike the released one.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use jiff::Timestamp;

/// The directory is removed with all its contents when this value is dropped.
#[derive(Debug)]
pub struct Scratch(PathBuf);

impl Scratch {
    pub fn new_in(parent: &Path, prefix: &str) -> std::io::Result<Self> {
        static MADE: AtomicU32 = AtomicU32::new(0);
        // Add the time, because test runs in separate PID namespaces can have the same PID.
        let (process, time) = (std::process::id(), Timestamp::now().as_millisecond());
        let number = MADE.fetch_add(1, Ordering::Relaxed);
        let path = parent.join(format!("{prefix}{process}-{time}-{number}"));
        std::fs::create_dir(&path)?;
        Ok(Self(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_is_removed_on_drop() {
        let of = || Scratch::new_in(&std::env::temp_dir(), "scratch-").unwrap();
        let (one, other) = (of(), of());
        let path = one.path().to_owned();
        std::fs::write(path.join("file"), "").unwrap();
        assert_ne!(path, other.path());
        drop(one);
        assert!(!path.exists() && other.path().exists());
    }
}
