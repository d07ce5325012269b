//! The init container: copies the agent and the commit guard into the pod, and writes a passwd file for the pod's user.
//!
//! The agent copies itself, because its image has no shell and no `cp`. initdb and libpq need a passwd entry
//! for whichever UID the pod runs as (P26).

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use rustix::process::{getgid, getuid};

use crate::configuration::agent_config::COMMIT_GUARD_FILE;

/// Flags of `matriarch-agent install`.
#[derive(Debug, Clone, Args)]
pub struct Install {
    /// The directory for the binary.
    #[arg(long, default_value = api::names::paths::BIN)]
    pub to: PathBuf,
    /// The passwd file to write. A `group` file is written beside it.
    #[arg(long, default_value = api::names::paths::PASSWD)]
    pub passwd: PathBuf,
    /// The directory to copy pgBackRest into. Only a cluster with backups needs pgBackRest.
    #[arg(long)]
    pub pgbackrest: Option<PathBuf>,
    /// The `nsswitch.conf` to write for pgBackRest.
    #[arg(long)]
    pub nsswitch: Option<PathBuf>,
}

/// Restricts pgBackRest's name lookups to files and DNS. Any other source would load an NSS module from
/// PostgreSQL's image, which may not match the glibc that pgBackRest brings along.
const NSSWITCH: &str = "passwd: files\ngroup: files\nhosts: files dns\n";

/// Copies this executable and writes the other files, each atomically.
///
/// # Errors
/// A file could not be copied or written. Running the command again is safe.
pub fn install(install: &Install) -> anyhow::Result<()> {
    let to = install.to.join("matriarch-agent");
    let copy = || {
        let mut from = File::open("/proc/self/exe")?;
        write_atomically(&to, 0o755, |file| io::copy(&mut from, file).map(drop))
    };
    copy().with_context(|| format!("cannot copy the agent to {}", to.display()))?;
    // Where the kubelet's directory is `noexec`, a library loads only from a read-only mount, such as this one.
    write_atomically(&install.to.join(COMMIT_GUARD_FILE), 0o755, |file| file.write_all(guard::LIBRARY))
        .context("cannot write the commit guard")?;

    let (uid, gid) = (getuid().as_raw(), getgid().as_raw());
    let group = install.passwd.with_file_name("group");
    let mut files = vec![(&install.passwd, passwd(uid, gid)), (&group, groups(gid))];
    files.extend(install.nsswitch.iter().map(|path| (path, NSSWITCH.to_owned())));
    for (path, text) in files {
        write_atomically(path, 0o644, |file| file.write_all(text.as_bytes()))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    let bundle = crate::bootstrap::import::credentials::PUBLIC_AUTHORITIES;
    if let Ok(mut from) = File::open(Path::new(api::names::paths::PGBACKREST_IN_IMAGE).join(bundle)) {
        write_atomically(&install.to.join(bundle), 0o644, |file| io::copy(&mut from, file).map(drop))
            .context("cannot copy the public CA certificates")?;
    }
    if let Some(directory) = &install.pgbackrest {
        copy_files(Path::new(api::names::paths::PGBACKREST_IN_IMAGE), directory)
            .with_context(|| format!("cannot copy pgBackRest to {}", directory.display()))?;
    }
    tracing::info!(agent = %to.display(), uid, gid, "installed");
    Ok(())
}

/// Copies the files of a directory that has no subdirectories.
fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let mut file = File::open(entry.path())?;
        let mode = file.metadata()?.permissions().mode() & 0o777;
        write_atomically(&to.join(entry.file_name()), mode, |copy| io::copy(&mut file, copy).map(drop))?;
    }
    Ok(())
}

fn passwd(uid: u32, gid: u32) -> String {
    let mut text = format!("postgres:x:{uid}:{gid}:PostgreSQL:/tmp:/sbin/nologin\n");
    if uid != 0 {
        text.push_str("root:x:0:0:root:/root:/sbin/nologin\n");
    }
    text
}

fn groups(gid: u32) -> String {
    let mut text = format!("postgres:x:{gid}:\n");
    if gid != 0 {
        text.push_str("root:x:0:\n");
    }
    text
}

fn write_atomically(
    path: &Path,
    mode: u32,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let directory = path.parent().unwrap_or(Path::new("/"));
    fs::create_dir_all(directory)?;
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let temporary = directory.join(format!(".{name}.new"));
    let _ = fs::remove_file(&temporary);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
    write(&mut file)?;
    rustix::fs::fchmod(&file, rustix::fs::Mode::from_raw_mode(mode))?;
    file.sync_all()?;
    drop(file);
    fs::rename(&temporary, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copied_programs_stay_executable() {
        let directory = tempfile::tempdir().unwrap();
        let (from, to) = (directory.path().join("from"), directory.path().join("to"));
        fs::create_dir(&from).unwrap();
        for (name, mode) in [("pgbackrest", 0o755), ("libssl.so.3", 0o644)] {
            fs::write(from.join(name), name).unwrap();
            fs::set_permissions(from.join(name), fs::Permissions::from_mode(mode)).unwrap();
        }
        copy_files(&from, &to).unwrap();
        copy_files(&from, &to).unwrap();
        assert_eq!(fs::read_to_string(to.join("libssl.so.3")).unwrap(), "libssl.so.3");
        assert_eq!(fs::metadata(to.join("pgbackrest")).unwrap().permissions().mode() & 0o777, 0o755);
        assert_eq!(fs::read_dir(&to).unwrap().count(), 2);
    }
}
