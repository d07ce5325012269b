//! Measures the current speed of the machine. When a shared machine is busy, a core may run at half speed,
//! which doubles the durations that a benchmark measures.

use std::hint::black_box;
use std::time::Instant;

/// Loop iterations in one timed piece of work. A piece takes about ten milliseconds.
const STEPS: u64 = 1_000_000;
/// How often the work is repeated. Using the median reduces the influence of other programs.
const PIECES: usize = 9;

/// Returns the microseconds that a core takes for a fixed piece of work. Results are comparable only between
/// builds with the same profile.
pub(crate) async fn measure_work() -> Option<u64> {
    let pieces = || {
        let mut took = [(); PIECES].map(|()| time_piece());
        took.sort_unstable();
        took.get(PIECES / 2).copied()
    };
    tokio::task::spawn_blocking(pieces).await.ok().flatten()
}

/// Each step needs the result of the previous step, so the CPU cannot run steps in parallel.
fn time_piece() -> u64 {
    let start = Instant::now();
    let mut state = 1_u64;
    for step in 0..STEPS {
        state = black_box(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(step));
    }
    u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX)
}
