//! Defines the paths and permissions of a member's files. No path or permission depends on user input.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::files::durable::{self, DurableError};

pub const RUN_DIRECTORY: &str = "/var/run/postgresql";
pub const PORT: u16 = 5432;

/// The paths of one member. Everything that must survive a restart is on the volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    volume: PathBuf,
    run: PathBuf,
    port: u16,
}

impl Layout {
    pub fn new(volume: impl Into<PathBuf>) -> Self {
        Self { volume: volume.into(), run: RUN_DIRECTORY.into(), port: PORT }
    }

    /// Uses another socket directory and port, since tests run several members on one machine.
    #[must_use]
    pub fn with_socket(mut self, run: impl Into<PathBuf>, port: u16) -> Self {
        self.run = run.into();
        self.port = port;
        self
    }

    pub fn volume(&self) -> &Path {
        &self.volume
    }

    /// The data directory (PGDATA). It is a subdirectory of the volume, because the kubelet changes the
    /// permissions of the mount point.
    pub fn data(&self) -> PathBuf {
        self.volume.join("pgdata")
    }

    /// Where `initdb` and clones write a new data directory, which is renamed when it is complete.
    pub fn unfinished_data(&self) -> PathBuf {
        self.volume.join("pgdata.new")
    }

    /// Where the promotion of a standby site restores a backup, while PostgreSQL runs on the data directory.
    pub fn staged_data(&self) -> PathBuf {
        self.volume.join("pgdata.staged")
    }

    /// When a clone replaces the data directory, the old directory is moved here and then removed.
    pub fn replaced_data(&self) -> PathBuf {
        self.volume.join("pgdata.old")
    }

    /// If a data directory has diverged and a clone replaces it, the old WAL and control file are kept here.
    /// They stay until a user deletes them (§4 step 10).
    pub fn diverged_data(&self) -> PathBuf {
        self.volume.join("pgdata.diverged")
    }

    /// Copies of the diverged WAL that rewinds have removed. Each rewind has its own subdirectory.
    pub fn diverged_wal(&self) -> PathBuf {
        self.volume.join("diverged")
    }

    /// The data directory of the next major version, until the upgrade is committed.
    pub fn upgrade_data(&self) -> PathBuf {
        self.volume.join("pgdata.upgrade")
    }

    /// After a major upgrade, the old data directory is moved here and then removed.
    pub fn former_data(&self) -> PathBuf {
        self.volume.join("pgdata.former")
    }

    /// The logs and dumps of a major upgrade.
    pub fn upgrade_work(&self) -> PathBuf {
        self.volume.join("upgrade")
    }

    /// What standbys need of the leader's [`Self::upgrade_data`].
    pub fn upgrade_archive(&self) -> PathBuf {
        self.upgrade_work().join("catalog.archive")
    }

    /// A file that exists once [`Self::upgrade_data`] is complete.
    pub fn upgrade_marker(&self) -> PathBuf {
        self.state_directory().join("upgrade.json")
    }

    /// The dump of the schema that an import is restoring.
    pub fn import_work(&self) -> PathBuf {
        self.volume.join("import")
    }

    pub fn wal(&self) -> PathBuf {
        self.data().join("pg_wal")
    }

    /// The directory for the agent's own files: the promise, the last known record, and marker files.
    pub fn state_directory(&self) -> PathBuf {
        self.volume.join("matriarch")
    }

    /// The file in which the member durably records its seals (§2).
    pub fn promise(&self) -> PathBuf {
        self.state_directory().join("promise.json")
    }

    /// A file that exists while a rewind is unfinished. PostgreSQL must not be started while it exists (P22).
    pub fn rewind_marker(&self) -> PathBuf {
        self.state_directory().join("rewinding.json")
    }

    /// See [`crate::files::reserve`].
    pub fn reserve(&self) -> PathBuf {
        self.state_directory().join("reserve")
    }

    /// Where a shadow keeps the WAL that it must not replay yet.
    pub fn spool(&self) -> PathBuf {
        self.volume.join("spool")
    }

    /// The file that says how much of the spool is released for replay.
    pub fn release_point(&self) -> PathBuf {
        self.state_directory().join("replay.json")
    }

    pub fn standby_signal(&self) -> PathBuf {
        self.data().join("standby.signal")
    }

    pub fn socket_directory(&self) -> &Path {
        &self.run
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn socket(&self) -> PathBuf {
        self.run.join(format!(".s.PGSQL.{}", self.port))
    }

    /// Whether there is a complete data directory. A new directory from `initdb` or a clone gets its final
    /// path by one rename, so a partial directory never counts. An I/O error does not mean that the data is gone.
    pub fn has_data(&self) -> bool {
        self.data().join("PG_VERSION").try_exists().unwrap_or(true)
    }

    /// [`Self::has_data`] on another thread.
    pub async fn finds_data(&self) -> bool {
        let layout = self.clone();
        super::off_thread::run(move || layout.has_data()).await
    }

    /// Creates the state directory, and sets the state and data directories to mode 0700. The pod's `fsGroup`
    /// makes the data directory group-writable, and PostgreSQL refuses to start on such a directory.
    pub fn prepare(&self) -> Result<(), DurableError> {
        private_directory(&self.state_directory())?;
        if self.data().exists() {
            private_directory(&self.data())?;
        }
        Ok(())
    }
}

pub fn private_directory(path: &Path) -> Result<(), DurableError> {
    let failed = |step| DurableError::at(step, path);
    match fs::DirBuilder::new().mode(0o700).create(path) {
        Ok(()) => durable::sync_directory(durable::parent_directory(path))?,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(failed("create the directory")(error)),
    }
    let mode = fs::metadata(path).map_err(failed("look at"))?.permissions().mode() & 0o7777;
    if mode != 0o700 {
        fs::set_permissions(path, Permissions::from_mode(0o700)).map_err(failed("make private"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_widened_data_directory_is_made_private_again() {
        let volume = tempfile::tempdir().unwrap();
        let layout = Layout::new(volume.path());
        fs::create_dir(layout.data()).unwrap();
        fs::set_permissions(layout.data(), Permissions::from_mode(0o2770)).unwrap();
        layout.prepare().unwrap();
        for path in [layout.data(), layout.state_directory()] {
            assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o7777, 0o700);
        }
        assert!(!layout.has_data());
    }
}
