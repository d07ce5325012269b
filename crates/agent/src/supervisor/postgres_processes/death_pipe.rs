//! Hides the postmaster's death from its children until they are killed.
//!
//! A commit that notices the death stops waiting for standbys. Other sessions then see it, and a subscription's worker
//! confirms it to its publisher (S10). The children learn of the death when a pipe loses its last writer, so the
//! supervisor is one too.

use std::fs;
use std::os::fd::OwnedFd;

use rustix::fs::{Mode, OFlags};

#[derive(Debug, Default)]
pub(crate) struct DeathPipe {
    write_end: Option<OwnedFd>,
}

impl DeathPipe {
    /// The postmaster creates the pipe before it logs its start, which wakes the supervisor.
    pub(super) fn try_to_hold(&mut self, postmaster: i32) {
        self.write_end = self.write_end.take().or_else(|| open(postmaster));
    }
}

/// The postmaster's other pipes are those of the log, whose read ends block.
fn open(postmaster: i32) -> Option<OwnedFd> {
    fs::read_dir(format!("/proc/{postmaster}/fd")).ok()?.flatten().find_map(|file| {
        let is_pipe = fs::read_link(file.path()).ok()?.to_str()?.starts_with("pipe:");
        let info =
            fs::read_to_string(format!("/proc/{postmaster}/fdinfo/{}", file.file_name().to_str()?)).ok()?;
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
        let flags = OFlags::from_bits_retain(u32::from_str_radix(flags.trim(), 8).ok()?);
        if !is_pipe || !flags.contains(OFlags::NONBLOCK) || flags.contains(OFlags::WRONLY) {
            return None;
        }
        rustix::fs::open(file.path(), OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()).ok()
    })
}
