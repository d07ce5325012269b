//! A handle of a process of PostgreSQL (a pidfd). Unlike a process id, it never means another process.
//!
//! The end of the process is an event, so that nobody has to poll. This is the only module with unsafe code: one
//! call, explained there. Proved by the tests of `act::stop`.

use std::os::fd::OwnedFd;

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

#[derive(Debug)]
pub(crate) struct ProcessHandle(AsyncFd<OwnedFd>);

impl ProcessHandle {
    /// Opens the handle; none if the process has ended or cannot be opened.
    #[expect(
        unsafe_code,
        reason = "tokio has no other way to wait for a descriptor that is none of its own kinds"
    )]
    pub(crate) fn open(pid: i32) -> Option<Self> {
        let process = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?;
        // SAFETY: an `OwnedFd` stays the same open descriptor until it is dropped, and it outlives the registration.
        let registered = unsafe { AsyncFd::register_with_interest(process, Interest::READABLE) };
        registered.ok().map(Self)
    }

    /// Waits for its end: the handle becomes readable then. May be dropped and called again.
    pub(crate) async fn wait_for_end(&self) {
        if self.0.readable().await.is_err() {
            // This fails only while the runtime shuts down, when nobody waits for the answer.
            std::future::pending::<()>().await;
        }
    }

    /// Sends SIGTERM. A process that has ended already is no error.
    pub(crate) fn terminate(&self) {
        let _ = pidfd_send_signal(self.0.get_ref(), Signal::TERM);
    }
}
