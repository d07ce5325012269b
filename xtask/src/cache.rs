//! Caches build results outside the checkout. Each result is named after the hash of its inputs. So a second
//! run builds nothing, and a run with changed inputs never gets a stale result.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use sha2::{Digest, Sha256};

#[derive(Clone, Debug)]
pub(crate) struct Cache {
    root: PathBuf,
}

impl Cache {
    /// Opens `$MATRIARCH_CACHE`, which defaults to `~/.cache/matriarch`.
    pub(crate) fn open() -> Result<Self> {
        let variable = |name: &str| std::env::var_os(name).map(PathBuf::from);
        let root = variable("MATRIARCH_CACHE").or_else(|| Some(variable("HOME")?.join(".cache/matriarch")));
        let root = root.context("neither MATRIARCH_CACHE nor HOME is set")?;
        ensure!(root.is_absolute(), "MATRIARCH_CACHE must be an absolute path");
        // A rig node mounts its own file systems over these directories, so it would not see a cache there.
        ensure!(
            !["/run", "/var/log", "/proc", "/sys"].iter().any(|hidden| root.starts_with(hidden)),
            "MATRIARCH_CACHE must not be under /run, /var/log, /proc or /sys"
        );
        fs_err::create_dir_all(&root)?;
        Ok(Self { root })
    }

    #[cfg(test)]
    pub(crate) fn at(root: &Path) -> Self {
        Self { root: root.to_owned() }
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn path(&self, relative: impl AsRef<Path>) -> PathBuf {
        self.root.join(relative)
    }

    /// Returns the path `<kind>/<name>-<key><suffix>` in the cache. If nothing exists there, calls `make`
    /// with a temporary path, and renames the result once `make` has succeeded. Concurrent callers wait for it.
    pub(crate) fn ensure(
        &self,
        kind: &str,
        name: &str,
        key: &Key,
        suffix: &str,
        make: impl FnOnce(&Path) -> Result<()>,
    ) -> Result<PathBuf> {
        let directory = self.path(kind);
        let finished = directory.join(format!("{name}-{}{suffix}", key.text()));
        if finished.exists() {
            return Ok(finished);
        }
        fs_err::create_dir_all(&directory)?;
        let lock_file = self.path(format!("locks/{kind}-{name}-{}", key.text()));
        let _lock = lock_aloud(&lock_file, &format!("{name}, which another process is making"))?;
        if finished.exists() {
            return Ok(finished);
        }
        let partial = directory.join(format!(".{name}-{}.{}", key.text(), std::process::id()));
        let outcome = make(&partial).and_then(|()| Ok(fs_err::rename(&partial, &finished)?));
        if outcome.is_err() {
            let _ = remove(&partial);
        }
        outcome.map(|()| finished)
    }
}

/// Waits until no other process or thread holds the lock at `path`. Closing the file releases it.
pub(crate) fn lock(path: &Path) -> Result<fs::File> {
    let file = path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::File::create(path));
    file.and_then(|file| file.lock().map(|()| file)).with_context(|| format!("locking {}", path.display()))
}

/// Like [`lock`], and says what it waits for.
pub(crate) fn lock_aloud(path: &Path, awaited: &str) -> Result<fs::File> {
    if fs::File::open(path).is_ok_and(|file| file.try_lock().is_err()) {
        eprintln!("… wait for {awaited}");
    }
    lock(path)
}

/// Removes a file or a whole directory. A missing path is not an error.
pub(crate) fn remove(path: &Path) -> Result<()> {
    let outcome = match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(error) => Err(error),
    };
    outcome.with_context(|| format!("removing {}", path.display()))
}

/// The hash of all inputs of a cached result.
#[derive(Clone)]
pub(crate) struct Key(Sha256);

impl Key {
    /// Starts a key. `kind` is a name and a version number, such as `"debian 1"`. Raise the number when you
    /// change the code that builds the result.
    pub(crate) fn new(kind: &str) -> Self {
        let mut hash = Sha256::new();
        hash.update(kind);
        Self(hash)
    }

    /// Adds one input. Its length is hashed too, so that "ab", "c" differs from "a", "bc".
    #[must_use]
    pub(crate) fn with(mut self, input: impl AsRef<[u8]>) -> Self {
        let bytes = input.as_ref();
        self.0.update(bytes.len().to_le_bytes());
        self.0.update(bytes);
        self
    }

    fn text(&self) -> String {
        let digest = self.0.clone().finalize();
        hex::encode(digest.get(..8).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_boundary_between_inputs_changes_the_key() {
        let one = Key::new("x").with("ab").with("c").text();
        let other = Key::new("x").with("a").with("bc").text();
        assert_ne!(one, other);
    }

    #[test]
    fn a_partial_result_is_not_cached() {
        let directory = tempfile::tempdir().unwrap();
        let cache = Cache::at(directory.path());
        let key = Key::new("x");
        let failed = cache.ensure("k", "n", &key, "", |path| {
            fs::write(path, "half")?;
            anyhow::bail!("no")
        });
        assert!(failed.is_err());
        let path = cache.ensure("k", "n", &key, "", |path| Ok(fs::write(path, "whole")?)).unwrap();
        assert_eq!(fs::read_to_string(path).unwrap(), "whole");
        assert_eq!(fs::read_dir(directory.path().join("k")).unwrap().count(), 1);
    }
}
