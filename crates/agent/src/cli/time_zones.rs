//! The second init container: copies the time zones of PostgreSQL's image, and adds the names that it lacks.
//!
//! Debian 13 moved old names such as `US/Eastern` into a package that the official images omit, but Java sends them
//! at login. The image's `tzdata.zi` still says which zone each name stands for, so all rules remain the image's own
//! (decision 132).

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::{Component, Path, PathBuf};

use anyhow::Context;
use clap::Args;

/// The source of all zones and their other names, which the package `tzdata` installs beside the zones.
const SOURCE: &str = "tzdata.zi";

/// Flags of `matriarch-agent time-zones`.
#[derive(Debug, Clone, Args)]
pub struct TimeZones {
    /// The image's time zones.
    #[arg(long, default_value = api::names::paths::TIME_ZONES_IN_IMAGE)]
    from: PathBuf,
    /// The directory for the copy.
    #[arg(long, default_value = api::names::paths::TIME_ZONES)]
    to: PathBuf,
}

/// Makes the copy. It stays empty if the image has no zones there, because PostgreSQL then has built-in ones.
///
/// # Errors
/// A file could not be read or written. Running the command again is safe.
pub fn complete(TimeZones { from, to }: &TimeZones) -> anyhow::Result<()> {
    fs::create_dir_all(to).with_context(|| format!("cannot create {}", to.display()))?;
    if !from.exists() {
        return Ok(());
    }
    copy_tree(from, to).with_context(|| format!("cannot copy {} to {}", from.display(), to.display()))?;
    let added = add_missing_names(to).context("cannot add the old names of time zones")?;
    tracing::info!(added, "copied the image's time zones, and added the old names that it lacks");
    Ok(())
}

/// Keeps symbolic links as they are, because the copy is mounted in the place of the original.
fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        let copy = to.join(entry.file_name());
        if kind.is_dir() {
            copy_tree(&entry.path(), &copy)?;
        } else if kind.is_symlink() {
            let target = fs::read_link(entry.path())?;
            replace(&copy, |new| symlink(&target, new))?;
        } else {
            replace(&copy, |new| fs::copy(entry.path(), new).map(drop))?;
        }
    }
    Ok(())
}

/// A node that has lost power runs this container again, and may have left any file empty.
fn replace(path: &Path, make: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let new = path.with_file_name(".new");
    let _ = fs::remove_file(&new);
    make(&new)?;
    fs::rename(new, path)
}

/// Returns how many names were added.
fn add_missing_names(zones: &Path) -> io::Result<usize> {
    let source = match fs::read(zones.join(SOURCE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        other => other?,
    };
    let mut added = 0;
    for (zone, alias) in String::from_utf8_lossy(&source).lines().filter_map(parse_link) {
        let path = zones.join(alias);
        if path.symlink_metadata().is_ok() || !zones.join(zone).is_file() {
            continue;
        }
        fs::create_dir_all(path.parent().unwrap_or(zones))?;
        // The link is relative, because the directory is later mounted elsewhere.
        let to_top: PathBuf = alias.components().skip(1).map(|_| Component::ParentDir).collect();
        symlink(to_top.join(zone), path)?;
        added += 1;
    }
    Ok(added)
}

/// Reads a line such as `L America/New_York US/Eastern`.
fn parse_link(line: &str) -> Option<(&Path, &Path)> {
    let stays_inside = |name: &&Path| name.components().all(|part| matches!(part, Component::Normal(_)));
    let mut names = line.strip_prefix("L ")?.split_whitespace().map(Path::new);
    names.next().filter(stays_inside).zip(names.next().filter(stays_inside))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zones_in(directory: &Path) -> TimeZones {
        TimeZones { from: directory.join("image"), to: directory.join("copy") }
    }

    #[test]
    fn only_missing_names_are_added_and_they_lead_to_the_images_own_zones() {
        let directory = tempfile::tempdir().unwrap();
        let zones = zones_in(directory.path());
        fs::create_dir_all(zones.from.join("America")).unwrap();
        let links = "# version\nZ EST -5 - EST\nL America/New_York US/Eastern\nL America/New_York EST5EDT\n\
            L America/New_York EST\nL America/Absent Navajo\nL America/New_York ../outside\n";
        for (name, text) in [("America/New_York", "rules"), ("EST", "its own"), (SOURCE, links)] {
            fs::write(zones.from.join(name), text).unwrap();
        }
        symlink("/etc/localtime", zones.from.join("localtime")).unwrap();
        complete(&zones).unwrap();
        fs::write(zones.to.join("America/New_York"), "").unwrap();
        complete(&zones).unwrap();

        let mounted = directory.path().join("mounted");
        fs::rename(&zones.to, &mounted).unwrap();
        let read = |name| fs::read_to_string(mounted.join(name)).unwrap();
        assert_eq!(["US/Eastern", "EST5EDT", "EST"].map(read), ["rules", "rules", "its own"]);
        assert_eq!(fs::read_link(mounted.join("localtime")).unwrap(), Path::new("/etc/localtime"));
        for absent in ["Navajo", "../outside"] {
            assert!(mounted.join(absent).symlink_metadata().is_err(), "{absent}");
        }
    }

    #[test]
    fn an_image_without_zones_or_without_their_source_still_starts() {
        let directory = tempfile::tempdir().unwrap();
        let zones = zones_in(directory.path());
        complete(&zones).unwrap();
        assert_eq!(fs::read_dir(&zones.to).unwrap().count(), 0);
        fs::create_dir(&zones.from).unwrap();
        fs::write(zones.from.join("UTC"), "rules").unwrap();
        complete(&zones).unwrap();
        assert!(zones.to.join("UTC").exists());
    }
}
