//! Writes a checkpoint no faster than the disk stores it, so that commits do not queue up behind it.
//!
//! `CHECKPOINT` hands pages to the kernel as fast as the processor allows. On a slower disk, gigabytes pile up
//! in the disk's queue or cache, and the next flush of WAL waits for all of them.
//!
//! In a spread checkpoint, the checkpointer sleeps for 100 ms after each page while it is ahead of its
//! schedule, and SIGUSR1 ends that sleep. So this module requests a spread checkpoint and lets it through in
//! slices of pages. After each slice it flushes a file of its own, which waits for the slice as a commit would.
//!
//! No setting is changed. If the caller gives up or crashes, what remains is an ordinary spread checkpoint,
//! which a `CHECKPOINT` or a shutdown completes at full speed. Tested by `tests/servers/paced_checkpoint.rs`.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::sync::oneshot;

use super::{CONNECT_TIMEOUT, CheckpointError, open_without_timeout};
use crate::command::stall::{Sample, run_unless_stalled};
use crate::files::layout::Layout;
use crate::server::checkpointer_pid;
use crate::server::session::Session;

/// Up to this many bytes are written at full speed, which takes about a second on a slow disk.
const LITTLE: i64 = 32 << 20;
/// 4 MiB, which is the most that a commit has to wait for.
const SLICE_PAGES: usize = 512;
/// Signals do not queue up, so the checkpointer needs a moment for each. With the kernel's timer slack, this
/// pause limits the checkpoint to roughly 100 MB/s.
const PAGE_PAUSE: Duration = Duration::from_micros(10);
const MAX_SLICE_PAUSE: Duration = Duration::from_secs(1);
const IDLE_PAUSE: Duration = Duration::from_millis(5);

/// Whether the next checkpoint of a primary is worth pacing. PostgreSQL does not count its dirty pages, so
/// the WAL since the last checkpoint serves as an estimate.
pub async fn has_much_to_write(layout: &Layout) -> Result<bool, CheckpointError> {
    const QUERY: &str = "SELECT least(pg_current_wal_insert_lsn() - redo_lsn, \
        pg_size_bytes(current_setting('shared_buffers')))::int8 FROM pg_control_checkpoint()";
    let session = Session::open(layout, CONNECT_TIMEOUT).await?;
    Ok(session.value::<i64>("count the bytes for a checkpoint", QUERY, &[]).await? > LITTLE)
}

/// Like [`super::checkpoint`], but leaves the disk to commits for about half of the time. Only for a primary.
pub async fn paced_checkpoint(
    layout: &Layout,
    sample: impl FnMut() -> Sample,
) -> Result<(), CheckpointError> {
    // The backend must notice when its client has gone. The backup ends with the session, and its warning
    // about that would only mislead.
    const PREPARE: &str = "SELECT set_config(name, wanted, false) FROM pg_settings JOIN (VALUES \
        ('client_connection_check_interval', '200'), ('log_min_messages', 'error')) \
        AS own (name, wanted) USING (name)";
    // Before PostgreSQL 19, no other statement requests a spread checkpoint.
    const SPREAD_CHECKPOINT: &str = "SELECT pg_backup_start('paced checkpoint', fast => false)";

    let session = open_without_timeout(layout).await?;
    let work = async {
        session.rows("prepare a paced checkpoint", PREPARE, &[]).await?;
        let checkpointer = Checkpointer::find(&session).await?;
        let probe = layout.state_directory().join("flush-probe");
        // A thread of its own, because it sleeps for microseconds and a flush may hang. It ends when `failure`
        // is dropped.
        let (report, failure) = oneshot::channel();
        let pace = move || {
            let paced = ServerDisk::open(checkpointer, &probe)
                .and_then(|mut disk| write_in_slices(&mut disk, || report.is_closed()));
            if let Err(error) = paced {
                let _ = report.send(error);
            }
        };
        thread::Builder::new().name("checkpoint-pace".into()).spawn(pace).map_err(CheckpointError::Pace)?;
        tokio::select! {
            done = session.batch("write a paced checkpoint", SPREAD_CHECKPOINT) => Ok(done?),
            failure = failure => Err(CheckpointError::Pace(failure.unwrap_or_else(io::Error::other))),
        }
    };
    run_unless_stalled(work, sample).await??;
    tracing::info!("the paced checkpoint is done");
    Ok(())
}

/// What [`write_in_slices`] acts on.
trait PacedDisk {
    /// A counter of what the checkpointer has written.
    fn written(&mut self) -> io::Result<u64>;
    /// A counter of how often the checkpointer has gone to sleep.
    fn sleeps(&mut self) -> io::Result<u64>;
    fn allow_page(&mut self) -> io::Result<()>;
    /// Waits until the disk has stored what it was given. Returns how long that took.
    fn flush(&mut self) -> io::Result<Duration>;
    fn pause(&mut self, duration: Duration);
}

fn write_in_slices(disk: &mut impl PacedDisk, is_over: impl Fn() -> bool) -> io::Result<()> {
    let (mut written, mut sleeps) = (disk.written()?, disk.sleeps()?);
    while !is_over() {
        // Leave a checkpointer alone that neither writes nor wakes by itself. Signals would make it use processor
        // time, which counts as progress. It wakes without writing at pages that were dropped or evicted.
        let before = std::mem::replace(&mut written, disk.written()?);
        if written == before && sleeps == disk.sleeps()? {
            disk.pause(IDLE_PAUSE);
            continue;
        }
        for _ in 0..SLICE_PAGES {
            disk.allow_page()?;
            disk.pause(PAGE_PAUSE);
        }
        let took = disk.flush()?;
        disk.pause(took.min(MAX_SLICE_PAUSE));
        sleeps = disk.sleeps()?;
    }
    Ok(())
}

struct Checkpointer {
    pid: i32,
    process: OwnedFd,
}

impl Checkpointer {
    async fn find(session: &Session) -> Result<Self, CheckpointError> {
        let gone = || CheckpointError::Pace(io::Error::other("the checkpointer has ended"));
        let pid = checkpointer_pid(session).await?;
        let process = pidfd_open(Pid::from_raw(pid).ok_or_else(gone)?, PidfdFlags::empty())
            .map_err(|error| CheckpointError::Pace(error.into()))?;
        // SIGUSR1 kills most programs, so make sure that the PID was not reused before it was opened.
        if checkpointer_pid(session).await? == pid { Ok(Self { pid, process }) } else { Err(gone()) }
    }

    fn read_counter(&self, file: &str, label: &str) -> io::Result<u64> {
        let counters = fs::read_to_string(format!("/proc/{}/{file}", self.pid))?;
        let counter = counters.lines().find_map(|line| line.strip_prefix(label)?.trim().parse().ok());
        counter.ok_or_else(|| io::Error::other("the kernel does not count what the checkpointer does"))
    }
}

struct ServerDisk {
    checkpointer: Checkpointer,
    /// A file on the data volume that has no name, so that a crash leaves nothing behind.
    probe: File,
}

impl ServerDisk {
    fn open(checkpointer: Checkpointer, path: &Path) -> io::Result<Self> {
        let probe = File::create(path)?;
        match fs::remove_file(path) {
            // `NotFound` means that another paced checkpoint has begun at the same moment.
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(Self { checkpointer, probe }),
        }
    }
}

impl PacedDisk for ServerDisk {
    fn written(&mut self) -> io::Result<u64> {
        self.checkpointer.read_counter("io", "wchar:")
    }

    fn sleeps(&mut self) -> io::Result<u64> {
        self.checkpointer.read_counter("status", "voluntary_ctxt_switches:")
    }

    fn allow_page(&mut self) -> io::Result<()> {
        Ok(pidfd_send_signal(&self.checkpointer.process, Signal::USR1)?)
    }

    fn flush(&mut self) -> io::Result<Duration> {
        let began = Instant::now();
        self.probe.write_all_at(&[1], 0)?;
        self.probe.sync_data()?;
        Ok(began.elapsed())
    }

    fn pause(&mut self, duration: Duration) {
        thread::sleep(duration);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// A disk that needs a millisecond for each page, and a checkpointer that has `dirty` pages to write.
    #[derive(Default)]
    struct SlowDisk {
        dirty: u32,
        counter_reads: u32,
        written: u32,
        signals: u32,
        queued: u32,
        longest_queue: u32,
        idle: Duration,
        /// Pages that need no write, after each of which the checkpointer sleeps all the same.
        dropped: u32,
    }

    impl PacedDisk for SlowDisk {
        fn written(&mut self) -> io::Result<u64> {
            self.counter_reads += 1;
            // The checkpointer writes its first page without a signal.
            Ok(u64::from(self.written) + u64::from(self.counter_reads > 1 && self.dirty > 0))
        }

        fn sleeps(&mut self) -> io::Result<u64> {
            Ok((self.signals + if self.signals < self.dropped { self.counter_reads } else { 0 }).into())
        }

        fn allow_page(&mut self) -> io::Result<()> {
            let page = u32::from(self.written < self.dirty);
            (self.signals, self.written, self.queued) =
                (self.signals + 1, self.written + page, self.queued + page);
            self.longest_queue = self.longest_queue.max(self.queued);
            Ok(())
        }

        fn flush(&mut self) -> io::Result<Duration> {
            Ok(Duration::from_millis(std::mem::take(&mut self.queued).into()))
        }

        fn pause(&mut self, duration: Duration) {
            if duration > IDLE_PAUSE {
                self.idle += duration;
            }
        }
    }

    fn after_100_turns(dirty: u32, dropped: u32) -> SlowDisk {
        let (mut disk, turns) = (SlowDisk { dirty, dropped, ..SlowDisk::default() }, Cell::new(0));
        write_in_slices(&mut disk, || turns.replace(turns.get() + 1) == 100).unwrap();
        disk
    }

    #[test]
    fn a_slow_disk_has_at_most_one_slice_queued_and_is_free_for_half_of_the_time() {
        let disk = after_100_turns(10_000, 0);
        assert_eq!((disk.written, disk.longest_queue), (10_000, 512));
        assert_eq!(disk.idle, Duration::from_secs(10));
    }

    #[test]
    fn a_checkpointer_that_writes_nothing_gets_no_signal() {
        assert_eq!(after_100_turns(0, 0).signals, 0);
    }

    #[test]
    fn a_checkpointer_that_sleeps_after_dropped_pages_is_woken_until_it_has_passed_them() {
        assert_eq!(after_100_turns(0, 1000).signals, 1024);
    }
}
