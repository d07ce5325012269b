//! Finds the programs of PostgreSQL and their major version.
//!
//! `PG_VERSION` in the data directory decides which major version is used.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Major(pub u16);

impl fmt::Display for Major {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

pub const SUPPORTED: std::ops::RangeInclusive<Major> =
    Major(::parameters::OLDEST_MAJOR)..=Major(::parameters::NEWEST_MAJOR);

/// The programs that an installation must have. This crate also runs `pg_checksums`, which is not listed.
pub const PROGRAMS: &[&str] =
    &["initdb", "pg_basebackup", "pg_controldata", "pg_rewind", "pg_waldump", "postgres"];

#[derive(Debug, thiserror::Error)]
pub enum BinariesError {
    /// No directory has all of [`PROGRAMS`] in a suitable major version.
    #[error("no PostgreSQL{} server programs in {}", wanted.map_or_default(|m| format!(" {m}")), join_paths(places))]
    NotFound {
        wanted: Option<Major>,
        /// The major versions that were found, supported or not.
        found: Vec<Major>,
        places: Vec<PathBuf>,
    },
    #[error("cannot read the version of {}", path.display())]
    Version {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

fn join_paths(places: &[PathBuf]) -> String {
    places.iter().map(|p| p.display().to_string()).collect::<Vec<_>>().join(", ")
}

/// A directory with the programs of one major version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Binaries {
    directory: PathBuf,
    major: Major,
    /// Zero before the first release of a major version.
    minor: u16,
}

impl Binaries {
    /// Finds the programs for the major version of the data directory. Without a data directory, uses
    /// `wanted`. Without either, uses the newest supported version.
    ///
    /// Searches `PATH` first, then the directories that Debian, the RPM packages and well-known container
    /// images use. Runs `postgres --version` in each directory that has all of [`PROGRAMS`].
    pub fn discover(data: Option<&Path>, wanted: Option<Major>) -> Result<Self, BinariesError> {
        let wanted = data.map(version_of).transpose()?.flatten().or(wanted);
        let places = search_directories();
        let all: Vec<Self> = places.iter().filter_map(|directory| Self::at(directory)).collect();
        let fits = |b: &&Self| SUPPORTED.contains(&b.major) && wanted.is_none_or(|w| w == b.major);
        // If versions are equal, `min_by_key` returns the first, so `PATH` wins over the other directories.
        let newest = all.iter().filter(fits).min_by_key(|b| std::cmp::Reverse(b.major));
        newest.cloned().ok_or_else(|| BinariesError::NotFound {
            wanted,
            found: all.iter().map(Self::major).collect(),
            places,
        })
    }

    /// The programs of every supported major version that is installed.
    pub fn installed() -> Vec<Self> {
        let mut found: Vec<Self> =
            search_directories().iter().filter_map(|directory| Self::at(directory)).collect();
        found.retain(|b| SUPPORTED.contains(&b.major));
        found.sort_by_key(|b| b.major);
        found.dedup_by_key(|b| b.major);
        found
    }

    /// The programs in this directory, if all of [`PROGRAMS`] are there.
    pub fn at(directory: &Path) -> Option<Self> {
        // `postgres` may be a symlink in a directory that lacks the other programs, so use the directory of
        // the symlink's target.
        let postgres = directory.join("postgres").canonicalize().ok()?;
        let directory = postgres.parent()?.to_owned();
        if !PROGRAMS.iter().all(|program| directory.join(program).is_file()) {
            return None;
        }
        let output = std::process::Command::new(postgres).arg("--version").env_clear().output().ok()?;
        let version = String::from_utf8_lossy(&output.stdout);
        Some(Self { directory, major: parse_version(&version)?, minor: parse_minor(&version).unwrap_or(0) })
    }

    pub fn major(&self) -> Major {
        self.major
    }

    /// Whether logical slots can survive a failover. Releases before 17.7 and 18.1 can copy them, but refuse a
    /// `synchronized_standby_slots` that names a missing slot.
    pub fn slots_can_fail_over(&self) -> bool {
        matches!((self.major.0, self.minor), (17, 7..) | (18, 1..) | (19.., _))
    }

    pub fn program(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }
}

/// The major version in `PG_VERSION` of a data directory; `None` if there is no such file.
pub fn version_of(data: &Path) -> Result<Option<Major>, BinariesError> {
    let path = data.join("PG_VERSION");
    let failed = |source| BinariesError::Version { path: path.clone(), source };
    let text = match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(failed)?,
    };
    let invalid = |error| failed(io::Error::new(io::ErrorKind::InvalidData, format!("{text:?}: {error}")));
    Ok(Some(Major(text.trim().parse().map_err(invalid)?)))
}

fn parse_version(text: &str) -> Option<Major> {
    let version = text.split_whitespace().nth(2)?;
    let digits: String = version.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().ok().map(Major)
}

fn parse_minor(text: &str) -> Option<u16> {
    let (_, minor) = text.split_whitespace().nth(2)?.split_once('.')?;
    minor.split(|character: char| !character.is_ascii_digit()).next()?.parse().ok()
}

fn search_directories() -> Vec<PathBuf> {
    let mut places: Vec<PathBuf> =
        std::env::var_os("PATH").map_or_default(|p| std::env::split_paths(&p).collect());
    for major in (SUPPORTED.start().0..=SUPPORTED.end().0).rev() {
        places.push(format!("/usr/lib/postgresql/{major}/bin").into());
        places.push(format!("/usr/pgsql-{major}/bin").into());
    }
    places.push("/usr/local/bin".into());
    places.push("/usr/local/pgsql/bin".into());
    let mut seen = std::collections::BTreeSet::new();
    places.retain(|p| p.is_absolute() && seen.insert(p.clone()));
    places
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_as_postgres_prints_them() {
        assert_eq!(parse_version("postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)\n"), Some(Major(15)));
        assert_eq!(parse_version("postgres (PostgreSQL) 19rc1 (Debian 19~rc1-1)\n"), Some(Major(19)));
        assert_eq!(parse_version("nonsense"), None);
        assert_eq!(parse_minor("postgres (PostgreSQL) 17.12 (Debian 17.12-0+deb13u1)"), Some(12));
        assert_eq!(parse_minor("postgres (PostgreSQL) 19rc1 (Debian 19~rc1-1.pgdg13)"), None);
    }

    #[test]
    fn a_data_directory_names_its_major() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(version_of(directory.path()).unwrap(), None);
        std::fs::write(directory.path().join("PG_VERSION"), "17\n").unwrap();
        assert_eq!(version_of(directory.path()).unwrap(), Some(Major(17)));
    }
}
