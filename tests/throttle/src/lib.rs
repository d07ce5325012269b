//! Limits the I/O rate of a process, to simulate a slow disk on any machine.
//!
//! The process runs in short bursts. After each burst, SIGSTOP pauses the process for the time that a slow
//! disk would have needed for the burst's I/O.
//!
//! [`delay_line`] simulates a slow network.

pub mod delay_line;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};

/// The interval between checks for I/O. A burst ends at the first check that finds any.
const BURST: Duration = Duration::from_micros(50);
/// A burst without I/O ends after this time. The limit is long enough for the process to be scheduled.
const MAX_BURST: Duration = Duration::from_millis(5);
const IDLE_PAUSE: Duration = Duration::from_millis(10);
/// On a busy machine, one burst can write megabytes. A single pause for all of them would look like a frozen process.
const MAX_PAUSE: Duration = Duration::from_secs(4);

/// Throttles a process until this value is dropped.
#[derive(Debug)]
pub struct Throttle {
    done: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Throttle {
    /// Limits the combined reads and writes of `pid` to `bytes_per_second`.
    #[must_use]
    pub fn process(pid: i32, bytes_per_second: u32) -> Self {
        let done = Arc::new(AtomicBool::new(false));
        let ended = Arc::clone(&done);
        let thread = std::thread::spawn(move || {
            let unpinned = pin_to_same_cpu(pid);
            let mut owed = IDLE_PAUSE;
            while !ended.load(Ordering::Relaxed) && signal(pid, Signal::STOP) {
                std::thread::park_timeout(owed.min(MAX_PAUSE));
                owed = owed.saturating_sub(MAX_PAUSE);
                let before = io_bytes(pid);
                signal(pid, Signal::CONT);
                let began = Instant::now();
                while began.elapsed() < MAX_BURST && io_bytes(pid) == before {
                    std::thread::sleep(BURST);
                }
                signal(pid, Signal::STOP);
                let bytes = u32::try_from(io_bytes(pid).saturating_sub(before)).unwrap_or(u32::MAX);
                owed +=
                    if bytes == 0 { IDLE_PAUSE } else { Duration::from_secs(1) * bytes / bytes_per_second };
            }
            signal(pid, Signal::CONT);
            if let Some(processors) = unpinned {
                // Ignore a failure, because the process may have ended.
                let _ = sched_setaffinity(Pid::from_raw(pid), &processors);
            }
        });
        Self { done, thread: Some(thread) }
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        self.done.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            let _ = thread.join();
        }
    }
}

/// Pins the calling thread and the process `pid` to the same CPU. Returns the previous affinity of `pid`.
///
/// On a separate CPU, the process would run unthrottled whenever the calling thread is late to stop it.
fn pin_to_same_cpu(pid: i32) -> Option<CpuSet> {
    let pid = Pid::from_raw(pid)?;
    let before = sched_getaffinity(Some(pid)).ok()?;
    let mut one = CpuSet::new();
    one.set(sched_getcpu());
    sched_setaffinity(None, &one).and_then(|()| sched_setaffinity(Some(pid), &one)).ok()?;
    Some(before)
}

/// Returns false if the process is gone.
fn signal(pid: i32, signal: Signal) -> bool {
    Pid::from_raw(pid).is_some_and(|pid| kill_process(pid, signal).is_ok())
}

fn io_bytes(pid: i32) -> u64 {
    let io = std::fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
    let counts = io.lines().take(2).filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
    counts.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_takes_as_long_as_on_a_slow_disk() {
        let began = Instant::now();
        // The shell stops itself, so `dd` starts only with the throttle's SIGCONT.
        let script = "kill -STOP $$; exec dd if=/dev/zero of=/dev/null bs=4k count=50000 status=none";
        let mut copy = std::process::Command::new("sh").args(["-c", script]).spawn().unwrap();
        let throttle = Throttle::process(i32::try_from(copy.id()).unwrap(), 100 << 20);
        assert!(copy.wait().unwrap().success());
        drop(throttle);
        // `dd` reads 200 MB and writes 200 MB, which takes about 4 s at 100 MiB/s. The test demands
        // only 1 s, because no pause follows the last burst.
        assert!(began.elapsed() > Duration::from_secs(1), "{:?}", began.elapsed());
    }
}
