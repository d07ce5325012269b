//! Runs numbered tasks in parallel, and returns their results in order.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// Runs `work` for each number in `0..count`, on `jobs` threads. Stops early once `enough` returns true for a
/// result. Returns the results sorted by number, and the CPU time of all threads in seconds.
pub fn all<T: Send>(
    jobs: usize,
    count: u64,
    work: impl Fn(u64) -> T + Sync,
    enough: impl Fn(&T) -> bool + Sync,
) -> (Vec<(u64, T)>, f64) {
    let next = AtomicU64::new(0);
    let done = Mutex::new((Vec::new(), 0.0));
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= count {
                        break;
                    }
                    let result = work(number);
                    if enough(&result) {
                        next.store(count, Ordering::Relaxed);
                    }
                    if let Ok(mut done) = done.lock() {
                        done.0.push((number, result));
                    }
                }
                if let Ok(mut done) = done.lock() {
                    done.1 += processor_seconds();
                }
            });
        }
    });
    let (mut results, seconds) = done.into_inner().unwrap_or_default();
    results.sort_by_key(|(number, _)| *number);
    (results, seconds)
}

pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// The processor time of this thread.
#[allow(clippy::cast_precision_loss, reason = "only shown")]
fn processor_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    stat.split(' ').next().and_then(|nanos| nanos.parse::<u64>().ok()).map_or(0.0, |nanos| nanos as f64 / 1e9)
}
