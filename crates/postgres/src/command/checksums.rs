//! Verifies the checksum of every page in a stopped server's data directory with `pg_checksums`.

use std::path::Path;
use std::time::Duration;

use crate::command::program::{PgProgram, ProgramError};
use crate::command::stall::Sample;
use crate::files::binaries::Binaries;

/// Fails if a page is damaged, with an error that names the files and blocks. Also fails if `pg_checksums`
/// makes no progress within `patience`. Calls `progress(bytes_read, bytes_total)` as the check advances.
pub async fn check(
    binaries: &Binaries,
    data: &Path,
    patience: Duration,
    mut progress: impl FnMut(u64, u64),
) -> Result<(), ProgramError> {
    let sample = |pid| Sample::of_program(pid, patience);
    let program = PgProgram::new(binaries.program("pg_checksums"))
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
