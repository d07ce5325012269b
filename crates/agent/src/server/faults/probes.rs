//! Probes the volume on a thread of its own, because a hung volume can block all of the runtime's.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ha::volume::{PROBE_INTERVAL, ProbeHistory, ProbeOutcome};
use ha::{Instant, Lsn, Postgres, VolumeView};
use parking_lot::Mutex;
use rustix::io::Errno;

use crate::clock;
use crate::server::local_server::LocalServer;

/// The history, and the flush position that PostgreSQL last showed.
#[derive(Debug)]
pub(crate) struct Probes(Mutex<(ProbeHistory, Option<Lsn>)>);

impl Default for Probes {
    fn default() -> Self {
        Self(Mutex::new((ProbeHistory::new(clock::now()), None)))
    }
}

impl Probes {
    pub(super) fn judge(&self, postgres: &Postgres, timeout: Duration, now: Instant) -> VolumeView {
        let flushed = match postgres {
            Postgres::Primary(primary) => Some(primary.flushed),
            Postgres::Standby(standby) => standby.received,
            _ => None,
        };
        let (history, known) = &mut *self.0.lock();
        if flushed.is_some() && std::mem::replace(known, flushed) != flushed {
            history.note_wal_flush(now);
        }
        history.judge(timeout, now)
    }

    pub(crate) fn history(&self) -> ProbeHistory {
        self.0.lock().0.clone()
    }
}

pub(super) fn start(server: Arc<LocalServer>) -> io::Result<()> {
    let path = server.layout.state_directory().join("probe");
    let run = move || {
        let mut last_fault = None;
        loop {
            let began = clock::now();
            server.faults.probes.0.lock().0.begin_probe(began);
            let fault = write_block(&path, began).err().filter(is_fault);
            let outcome = if fault.is_some() { ProbeOutcome::IoError } else { ProbeOutcome::Answered };
            server.faults.probes.0.lock().0.end_probe(outcome, clock::now());
            let fault = fault.map(|error| error.to_string());
            if let Some(error) = fault.as_ref().filter(|_| fault != last_fault) {
                tracing::warn!(error, path = %path.display(), "the volume refuses a write");
            }
            last_fault = fault;
            std::thread::sleep(clock::until(began.after(PROBE_INTERVAL)));
        }
    };
    std::thread::Builder::new().name("volume-probe".to_owned()).spawn(run).map(drop)
}

/// Drivers report a broken volume with many codes, such as ESTALE, ENOTCONN or ENODATA. So every error counts,
/// except a full volume, a limit of this process, and a directory that the agent has not created yet.
fn is_fault(error: &io::Error) -> bool {
    const HARMLESS: [Errno; 7] =
        [Errno::NOSPC, Errno::DQUOT, Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::FBIG, Errno::NOENT];
    Errno::from_io_error(error).is_none_or(|code| !HARMLESS.contains(&code))
}

/// The content changes, because some file systems skip a write of the same bytes.
#[allow(clippy::disallowed_methods, reason = "on another thread")]
fn write_block(path: &Path, now: Instant) -> io::Result<()> {
    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    file.write_all_at(&now.0.to_le_bytes().repeat(512), 0)?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_mount_is_a_fault_and_a_full_volume_is_none() {
        for code in [Errno::IO, Errno::ROFS, Errno::STALE, Errno::NOTCONN, Errno::NODATA, Errno::UCLEAN] {
            assert!(is_fault(&code.into()), "{code}");
        }
        for code in [Errno::NOSPC, Errno::DQUOT, Errno::MFILE, Errno::NOENT] {
            assert!(!is_fault(&code.into()), "{code}");
        }
    }
}
