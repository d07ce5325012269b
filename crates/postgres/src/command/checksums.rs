//! `pg_checksums`: reads every page of a stopped data directory and compares its checksum.

use std::path::Path;
use std::time::Duration;

use crate::binaries::Binaries;
use crate::program::{Program, ProgramError};
use crate::stall::Sample;

/// Ensures that every page is as it was written, unless the program does nothing for `patience`. `progress` gets the bytes that
/// were read and those in all.
///
/// # Errors
/// The message of the program names the files and blocks that are damaged.
pub async fn check(
    binaries: &Binaries,
    data: &Path,
    patience: Duration,
    mut progress: impl FnMut(u64, u64),
) -> Result<(), ProgramError> {
    let sample = |pid| Sample::of_program(pid, patience);
    let program = Program::new(binaries.program("pg_checksums"))
        .arg("--check")
        .arg("--progress")
        .option("--pgdata", data);
    program
        .run_unless_stalled(sample, |line| {
            if let Some((read, total)) = parse_progress(line) {
                progress(read, total);
            }
        })
        .await
        .map(drop)
}

/// Of a line such as `  12/340 MB (3%) computed`.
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
