//! Polls a condition until it holds. On a timeout, panics with the last value that was seen.

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// The default timeout. Only a test that hangs takes this long.
pub const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Repeats `check` until it returns `Ok`. An `Err` describes what was seen instead.
pub async fn until<T, E: Debug>(what: &str, check: impl AsyncFnMut() -> Result<T, E>) -> T {
    until_within(TIMEOUT, what, check).await
}

pub async fn until_within<T, E: Debug>(
    timeout: Duration,
    what: &str,
    mut check: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    let started = Instant::now();
    loop {
        match check().await {
            Ok(seen) => return seen,
            Err(seen) if started.elapsed() > timeout => {
                panic!("{what} was not reached within {timeout:?}; seen: {seen:#?}")
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Repeats `check` for the duration `during`, and panics at the first `Err`.
pub async fn always<E: Debug>(during: Duration, what: &str, mut check: impl AsyncFnMut() -> Result<(), E>) {
    let started = Instant::now();
    while started.elapsed() < during {
        if let Err(seen) = check().await {
            panic!("{what} stopped being true after {:?}: {seen:#?}", started.elapsed());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
