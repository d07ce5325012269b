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
//!
//! A fixed rate or `checkpoint_completion_target` would need the disk's speed, which nobody knows.
//! `checkpoint_flush_after` starts writes without waiting for them. With SIGSTOP, a crash of the agent would
//! leave the checkpointer frozen with its locks.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::sync::oneshot;

use super::{CONNECT_TIMEOUT, CheckpointError, checkpoint, open_without_timeout};
use crate::command::stall::{Sample, poll_interval, run_unless_stalled};
use crate::files::layout::Layout;
use crate::server::checkpointer_pid;
use crate::server::session::{Session, SqlError};

/// Up to this many bytes are written at full speed, which takes about a second on a slow disk.
const LITTLE: i64 = 32 << 20;
/// 4 MiB, which is the most that a commit has to wait for.
const SLICE_PAGES: u64 = 512;
const PAGE_BYTES: u64 = 8192;
/// Signals do not queue up, so the checkpointer needs a moment for each. With the kernel's timer slack, this
/// pause limits the checkpoint to roughly 100 MB/s.
const PAGE_PAUSE: Duration = Duration::from_micros(10);
const MAX_SLICE_PAUSE: Duration = Duration::from_secs(1);
const IDLE_PAUSE: Duration = Duration::from_millis(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Whether the next checkpoint of a primary is worth pacing. PostgreSQL does not count its dirty pages, so
/// the WAL since the last checkpoint serves as an estimate. A change of a page can take as little as 500 bytes of it.
pub async fn has_much_to_write(layout: &Layout) -> Result<bool, CheckpointError> {
    const QUERY: &str = "SELECT least((pg_current_wal_insert_lsn() - redo_lsn) * 16, \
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
        pace_during(layout, &session, session.batch("write a paced checkpoint", SPREAD_CHECKPOINT)).await
    };
    run_unless_stalled(work, sample).await??;
    tracing::info!("the paced checkpoint is done");
    Ok(())
}

/// Paces the spread checkpoint that PostgreSQL requests after a promotion, and any that runs before it. Returns
/// when the control file shows the new timeline.
pub async fn pace_first_checkpoint(layout: &Layout) -> Result<(), CheckpointError> {
    const IS_DUE: &str = "SELECT lpad(upper(to_hex(timeline_id)), 8, '0') <> \
        left(pg_walfile_name(pg_current_wal_lsn()), 8) FROM pg_control_checkpoint()";
    const IS_IDLE: &str =
        "SELECT EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE wait_event = 'CheckpointerMain')";
    let session = open_without_timeout(layout).await?;
    let is_due = async || session.value::<bool>("look for the first checkpoint", IS_DUE, &[]).await;
    let wait = async {
        let began = Instant::now();
        while is_due().await? && !session.value::<bool>("look at the checkpointer", IS_IDLE, &[]).await? {
            tokio::time::sleep(poll_interval(began.elapsed(), POLL_INTERVAL)).await;
        }
        Ok(())
    };
    pace_during(layout, &session, wait).await?;
    if is_due().await? {
        // PostgreSQL does not repeat a checkpoint that has failed.
        paced_checkpoint(layout, Sample::unknown).await?;
    }
    Ok(())
}

/// Paces the checkpoints for which other sessions wait, as backups and clones do at their start. Never returns.
pub async fn pace_awaited_checkpoints(layout: &Layout) -> Infallible {
    let began = Instant::now();
    loop {
        let Err(error) = pace_awaited(layout, began).await;
        if let CheckpointError::Pace(_) = error {
            tracing::warn!(%error, "a backup or a clone needs a checkpoint, which runs at full speed");
            checkpoint(layout, Sample::unknown).await.ok();
        }
        tokio::time::sleep(MAX_SLICE_PAUSE).await;
    }
}

async fn pace_awaited(layout: &Layout, began: Instant) -> Result<Infallible, CheckpointError> {
    const IS_AWAITED: &str = "SELECT EXISTS (SELECT FROM pg_stat_get_activity(NULL) \
        WHERE wait_event IN ('CheckpointStart', 'CheckpointDone'))";
    let session = Session::open(layout, CONNECT_TIMEOUT).await?;
    let wait_until = async |is_awaited: bool| {
        while session.value::<bool>("look for waiting backups", IS_AWAITED, &[]).await? != is_awaited {
            tokio::time::sleep(poll_interval(began.elapsed(), POLL_INTERVAL)).await;
        }
        Ok::<_, SqlError>(())
    };
    loop {
        wait_until(true).await?;
        pace_during(layout, &session, wait_until(false)).await?;
    }
}

/// Lets the checkpointer write in slices until `work` ends.
async fn pace_during(
    layout: &Layout,
    session: &Session,
    work: impl Future<Output = Result<(), SqlError>>,
) -> Result<(), CheckpointError> {
    /// Two pacers at once would double the length of the disk's queue.
    static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let checkpointer = Checkpointer::find(session).await?;
    let probe = layout.state_directory().join("flush-probe");
    let pacing = async {
        let _turn = TURN.lock().await;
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
        match thread::Builder::new().name("checkpoint-pace".into()).spawn(pace) {
            Ok(_) => failure.await.unwrap_or_else(io::Error::other),
            Err(error) => error,
        }
    };
    tokio::select! {
        done = work => Ok(done?),
        failure = pacing => Err(CheckpointError::Pace(failure)),
    }
}

/// What [`write_in_slices`] acts on.
trait PacedDisk {
    /// A counter of the pages that the checkpointer has written.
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
        allow_slice(disk, written)?;
        let took = disk.flush()?;
        disk.pause(took.min(MAX_SLICE_PAUSE));
        sleeps = disk.sleeps()?;
    }
    Ok(())
}

/// On a busy processor, many signals arrive before the checkpointer runs, and count as one. So this goes on until
/// the slice is full, or until the checkpointer writes no more.
fn allow_slice(disk: &mut impl PacedDisk, start: u64) -> io::Result<()> {
    let mut done = 0;
    while done < SLICE_PAGES {
        for _ in done..SLICE_PAGES {
            disk.allow_page()?;
            disk.pause(PAGE_PAUSE);
        }
        let before = std::mem::replace(&mut done, disk.written()?.saturating_sub(start));
        if done == before {
            break;
        }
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
        Ok(self.checkpointer.read_counter("io", "wchar:")? / PAGE_BYTES)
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
        /// How many signals are lost for each one that arrives.
        lost: u32,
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
            let page = u32::from(self.written < self.dirty && self.signals.is_multiple_of(self.lost + 1));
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
    fn lost_signals_do_not_shrink_a_slice() {
        let mut disk = SlowDisk { dirty: 10_000, lost: 9, counter_reads: 2, ..SlowDisk::default() };
        allow_slice(&mut disk, 1).unwrap();
        assert!((500..=512).contains(&disk.written), "{}", disk.written);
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
