//! Makes signals visible to `poll`: each signal handler only writes a byte to a socket.

use std::io::{self, Read};
use std::os::unix::net::UnixStream;

use rustix::event::{PollFd, PollFlags};
use signal_hook::consts::{SIGCHLD, SIGINT, SIGTERM};
use signal_hook::low_level::pipe;

/// Two sockets: `child` becomes readable on SIGCHLD, and `end` on SIGTERM or SIGINT.
#[derive(Debug)]
pub(super) struct Signals {
    child: UnixStream,
    end: UnixStream,
    termination_requested: bool,
}

impl Signals {
    pub(super) fn register() -> io::Result<Self> {
        let (child, child_in) = nonblocking_pair()?;
        let (end, end_in) = nonblocking_pair()?;
        pipe::register(SIGCHLD, child_in)?;
        pipe::register(SIGTERM, end_in.try_clone()?)?;
        pipe::register(SIGINT, end_in)?;
        Ok(Self { child, end, termination_requested: false })
    }

    pub(super) fn add_poll_fds<'a>(&'a self, fds: &mut Vec<PollFd<'a>>) {
        fds.push(PollFd::new(&self.child, PollFlags::IN));
        fds.push(PollFd::new(&self.end, PollFlags::IN));
    }

    /// Reads the signals that have arrived. Call this *before* reaping, so that no exit of a child is missed.
    pub(super) fn drain(&mut self) {
        let mut bytes = [0; 64];
        while matches!(self.child.read(&mut bytes), Ok(1..)) {}
        while matches!(self.end.read(&mut bytes), Ok(1..)) {
            self.termination_requested = true;
        }
    }

    pub(super) fn termination_requested(&self) -> bool {
        self.termination_requested
    }
}

fn nonblocking_pair() -> io::Result<(UnixStream, UnixStream)> {
    let (read, write) = UnixStream::pair()?;
    read.set_nonblocking(true)?;
    write.set_nonblocking(true)?;
    Ok((read, write))
}
