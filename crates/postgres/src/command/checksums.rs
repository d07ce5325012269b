//! Verifies the checksums of pages in a stopped server's data directory with `pg_checksums`.
//!
//! That program has one process, and takes no list of files. So each process gets a *share*: a data directory of its
//! own, with hard links to some of the files. Tested by `tests/servers/planted_damage.rs`.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::try_join_all;
use parking_lot::Mutex;

use crate::command::program::{PgProgram, ProgramError};
use crate::command::stall::Sample;
use crate::files::binaries::Binaries;
use crate::files::durable::{self, DurableError, list_entries, parent_directory};
use crate::files::off_thread;

/// PostgreSQL's next start removes what an interrupted check has left here, and no copy or backup includes it.
const SHARES: &str = "base/pgsql_tmp/pgsql_tmp_checksums";
const CONTROL_FILE: &str = "global/pg_control";

/// Checks all files but those in `verified`. Fails if a page is damaged, with an error that names the files and
/// blocks. Also fails if a process makes no progress within `patience`. Calls `progress(bytes_read, bytes_total)` as
/// the check advances.
pub async fn check(
    binaries: &Binaries,
    data: &Path,
    verified: BTreeSet<PathBuf>,
    processes: usize,
    patience: Duration,
    progress: impl Fn(u64, u64),
) -> Result<(), ProgramError> {
    let owned = data.to_owned();
    let linked = off_thread::run(move || link_shares(&owned, &verified, processes)).await;
    let shares = linked.unwrap_or_else(|error| {
        tracing::warn!(?error, "the files cannot be divided, so one process checks all their checksums");
        vec![data.to_owned()]
    });
    let counts = Mutex::new(vec![(0, 0); shares.len()]);
    let note = |share: usize, count: (u64, u64)| {
        let mut counts = counts.lock();
        counts[share] = count;
        progress(counts.iter().map(|count| count.0).sum(), counts.iter().map(|count| count.1).sum());
    };
    let mut checks = Vec::new();
    for (share, directory) in shares.iter().enumerate() {
        let note = &note;
        checks.push(check_share(binaries, directory, patience, move |count| note(share, count)));
    }
    let checked = try_join_all(checks).await;
    if let Err(error) = off_thread::remove_tree(data.join(SHARES)).await {
        tracing::warn!(?error, "the links for pg_checksums stay until PostgreSQL starts");
    }
    checked.map(drop)
}

async fn check_share(
    binaries: &Binaries,
    directory: &Path,
    patience: Duration,
    progress: impl Fn((u64, u64)),
) -> Result<(), ProgramError> {
    let sample = |pid| Sample::of_program(pid, patience);
    let program = PgProgram::new(binaries.program("pg_checksums"))
        .arg("--check")
        .arg("--progress")
        .option("--pgdata", directory)
        .showing_only(|line| Some(name_real_file(line)));
    program
        .run_unless_stalled(sample, |line| {
            if let Some(count) = parse_progress(line) {
                progress(count);
            }
        })
        .await
        .map(drop)
}

/// Makes the shares, of about the same size, and returns their directories.
fn link_shares(
    data: &Path,
    verified: &BTreeSet<PathBuf>,
    processes: usize,
) -> Result<Vec<PathBuf>, DurableError> {
    durable::remove_tree(&data.join(SHARES))?;
    let mut files = Vec::new();
    for directory in ["global", "base"] {
        list_files(data, Path::new(directory), &mut files)?;
    }
    files.retain(|(bytes, file)| {
        *bytes > 0 && file != Path::new(CONTROL_FILE) && !verified.contains(&data.join(file))
    });
    files.sort_by_key(|(bytes, _)| Reverse(*bytes));
    let mut shares = Vec::new();
    for number in 0..processes.max(1) {
        let share = data.join(SHARES).join(number.to_string());
        create_directory(&share.join("base"))?;
        for file in ["PG_VERSION", CONTROL_FILE] {
            link(data, &share, Path::new(file))?;
        }
        // Tablespaces may be on other file systems, so the first process checks them whole.
        let tablespaces = share.join("pg_tblspc");
        if number == 0 {
            symlink(data.join("pg_tblspc"), &tablespaces).map_err(DurableError::at("link", &tablespaces))?;
        } else {
            create_directory(&tablespaces)?;
        }
        shares.push((0, share));
    }
    for (bytes, file) in files {
        shares.sort_unstable();
        let (size, smallest) = &mut shares[0];
        link(data, smallest, &file)?;
        *size += bytes;
    }
    Ok(shares.into_iter().map(|(_, share)| share).collect())
}

/// Adds the size of each file below `directory`, and its path relative to `data`. Like `pg_checksums`, it leaves out
/// temporary files.
fn list_files(data: &Path, directory: &Path, files: &mut Vec<(u64, PathBuf)>) -> Result<(), DurableError> {
    for (name, path) in list_entries(&data.join(directory), |_| true)? {
        if name.starts_with("pgsql_tmp") {
            continue;
        }
        let found = fs::metadata(&path).map_err(DurableError::at("look at", &path))?;
        if found.is_dir() {
            list_files(data, &directory.join(name), files)?;
        } else {
            files.push((found.len(), directory.join(name)));
        }
    }
    Ok(())
}

fn link(data: &Path, share: &Path, file: &Path) -> Result<(), DurableError> {
    let to = share.join(file);
    create_directory(parent_directory(&to))?;
    fs::hard_link(data.join(file), &to).map_err(DurableError::at("link", &to))
}

fn create_directory(path: &Path) -> Result<(), DurableError> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(DurableError::at("create", path))
}

/// Removes the directory of the share from a path in the line.
fn name_real_file(line: &str) -> String {
    let Some((before, rest)) = line.split_once(SHARES) else { return line.to_owned() };
    let file = rest.trim_start_matches(|character: char| character == '/' || character.is_ascii_digit());
    format!("{before}{file}")
}

/// Parses a line such as `  12/340 MB (3%) computed`.
fn parse_progress(line: &str) -> Option<(u64, u64)> {
    let (read, total) = line.split_once(" MB (")?.0.split_once('/')?;
    let bytes = |mib: &str| mib.trim().parse::<u64>().ok()?.checked_mul(1 << 20);
    Some((bytes(read)?, bytes(total)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_read() {
        assert_eq!(parse_progress("  12/340 MB (3%) computed"), Some((12 << 20, 340 << 20)));
        assert_eq!(parse_progress("Checksum operation completed"), None);
    }
}
