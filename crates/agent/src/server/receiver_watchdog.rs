//! Ends a walreceiver that is stuck, so that PostgreSQL starts another one.
//!
//! The walreceiver enforces `wal_receiver_timeout` itself, so a stuck one is shown as streaming forever.
//! Tested by `tests/agent/src/faults/stuck_receiver.rs`.
//!
//! SIGKILL is not used. PostgreSQL would end all sessions of the standby, and could not restart while the
//! process hangs in the kernel.

use std::sync::Arc;
use std::time::Duration;

use api::health::Reason;
use postgres::command::process_work::ProcessWork;
use postgres::server::Observation;

use crate::reporting::event_sender::EventSender;
use crate::server::local_server::LocalServer;
use crate::server::process_handle::ProcessHandle;

/// Twice `wal_receiver_timeout`: a walreceiver that works has exited by then.
const SILENT_AFTER: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Polls are counted instead of time, so that a freeze of the whole pod counts only once.
const STUCK_AFTER_POLLS: u32 = 10;

/// The process id of a walreceiver that claims to stream, but has outlived its own timeout.
pub(super) fn find_silent_receiver(seen: &Observation) -> Option<i32> {
    let Observation::Standby(standby) = seen else { return None };
    standby.receiver.filter(|_| standby.streaming && standby.heard_ago >= Some(SILENT_AFTER))
}

pub(crate) fn start(server: Arc<LocalServer>, event_sender: EventSender) {
    tokio::spawn(async move {
        let mut idle = IdlePolls::default();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let silent = server.facts.get().silent_receiver;
            // The handle is opened first, so that it cannot belong to a later process than the measured one.
            let process = silent.and_then(ProcessHandle::open);
            if idle.has_become_stuck(silent.and_then(ProcessWork::of_process))
                && let Some(process) = process
            {
                tracing::warn!(pid = silent, "the WAL receiver is stuck and is restarted");
                process.terminate();
                process.resume();
                if let Some(wanted) = server.cluster_config.get().settings {
                    let note = "the WAL receiver was stuck and was told to end, so that PostgreSQL starts another; \
                                if this member does not stream soon, check its disk and its node";
                    event_sender.send_warning(&wanted.cluster.uid, Reason::WalReceiverStuck, note);
                }
            }
        }
    });
}

#[derive(Debug, Default)]
struct IdlePolls {
    work: Option<ProcessWork>,
    count: u32,
}

impl IdlePolls {
    /// True only once, because the signal stays pending for a process that hangs in the kernel.
    fn has_become_stuck(&mut self, work: Option<ProcessWork>) -> bool {
        self.count = if work.is_some() && work == self.work { self.count.saturating_add(1) } else { 0 };
        self.work = work;
        self.count == STUCK_AFTER_POLLS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stuck_at(run_time: impl Fn(u64) -> Option<u64>) -> Vec<u64> {
        let mut idle = IdlePolls::default();
        let work = |poll| run_time(poll).map(|run_time| ProcessWork { run_time, bytes: 0 });
        (0..100).filter(|poll| idle.has_become_stuck(work(*poll))).collect()
    }

    #[test]
    fn only_a_silent_receiver_that_does_no_work_is_stuck() {
        assert_eq!(stuck_at(|_| Some(7)), [10]);
        assert_eq!(stuck_at(|poll| Some(poll / 9)).first(), None, "it is slow");
        assert_eq!(stuck_at(|_| None).first(), None, "it is not silent");
    }
}
