//! Reads lines from the pipe of a log without blocking.

use std::os::fd::OwnedFd;

use rustix::io::Errno;

/// Longer lines are split into several.
pub(super) const MAX_LINE: usize = 32 * 1024;
/// Limits the work of one loop iteration, so that a busy log cannot starve the supervisor.
const MAX_BYTES_PER_ITERATION: usize = 256 * 1024;
/// Leaves room for a burst of log lines. 1 MiB is the usual maximum for unprivileged processes.
const PIPE_SIZE: usize = 1 << 20;
pub(super) const READS_PER_FULL_PIPE: usize = PIPE_SIZE / MAX_BYTES_PER_ITERATION;

pub(super) fn enlarge(pipe: &OwnedFd) {
    // The error is ignored, because a smaller pipe works, too.
    let _ = rustix::pipe::fcntl_setpipe_size(pipe, PIPE_SIZE);
}

pub(super) fn read(pipe: &OwnedFd) -> Vec<u8> {
    let (mut bytes, mut chunk) = (Vec::new(), [0; 16 * 1024]);
    while bytes.len() < MAX_BYTES_PER_ITERATION {
        match rustix::io::read(pipe, &mut chunk) {
            Err(Errno::INTR) => {}
            Ok(0) | Err(_) => break,
            Ok(length) => bytes.extend_from_slice(chunk.get(..length).unwrap_or_default()),
        }
    }
    bytes
}

#[derive(Debug, Default)]
pub(super) struct LineSplitter {
    partial: Vec<u8>,
}

impl LineSplitter {
    /// Returns the lines that `bytes` completes, without their line breaks.
    pub(super) fn split(&mut self, bytes: &[u8]) -> Vec<String> {
        let mut lines = Vec::new();
        for piece in bytes.split_inclusive(|byte| *byte == b'\n').flat_map(|line| line.chunks(MAX_LINE)) {
            self.partial.extend_from_slice(piece);
            if self.partial.last() == Some(&b'\n') || self.partial.len() >= MAX_LINE {
                let line = std::mem::take(&mut self.partial);
                lines.push(String::from_utf8_lossy(&line).trim_end_matches(['\n', '\r']).to_owned());
            }
        }
        lines
    }

    pub(super) fn is_between_lines(&self) -> bool {
        self.partial.is_empty()
    }
}
