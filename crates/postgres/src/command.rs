//! Runs PostgreSQL's own programs and parses their output.

pub mod basebackup;
pub mod checksums;
pub mod container;
pub mod controldata;
pub(crate) mod deadline;
pub mod environment;
pub mod initdb;
pub mod pipe;
pub mod process_work;
pub(crate) mod procfs;
pub mod program;
pub mod rewind;
pub mod stall;
pub mod waldump;

/// The progress of a program that copies a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopyProgress {
    pub copied: u64,
    /// The estimated total, in bytes.
    pub total: u64,
}

impl CopyProgress {
    /// Parses a line such as `  23456/345678 kB (6%), 0/1 tablespace` or `  1234/5678 kB (21%) copied`.
    fn parse(line: &str) -> Option<Self> {
        let (copied, total) = line.split_once(" kB (")?.0.split_once('/')?;
        let bytes = |kib: &str| kib.trim().parse::<u64>().ok()?.checked_mul(1024);
        Some(Self { copied: bytes(copied)?, total: bytes(total)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_read() {
        let progress =
            |copied: u64, total: u64| Some(CopyProgress { copied: copied << 10, total: total << 10 });
        assert_eq!(CopyProgress::parse("  23456/345678 kB (6%), 0/1 tablespace"), progress(23456, 345_678));
        assert_eq!(CopyProgress::parse("22/22 kB (100%), 1/1 tablespace (/x/y)"), progress(22, 22));
        assert_eq!(CopyProgress::parse("  1234/5678 kB (21%) copied"), progress(1234, 5678));
        assert_eq!(CopyProgress::parse("pg_basebackup: checkpoint completed"), None);
    }
}
