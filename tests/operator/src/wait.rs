//! Waits for a condition with a bound. The error says what was seen last.

use std::fmt::Debug;
use std::future::Future;
use std::time::{Duration, Instant};

/// The usual bound. Only a test that hangs takes this long.
pub const BOUND: Duration = Duration::from_secs(60);
/// The pause between two checks.
const PACE: Duration = Duration::from_millis(100);

/// Checks until `look` returns `Ok`. The last `Err` says what was seen instead.
pub async fn until<T, E, F>(what: &str, look: impl FnMut() -> F) -> T
where
    E: Debug,
    F: Future<Output = Result<T, E>>,
{
    until_within(BOUND, what, look).await
}

/// Like [`until`] with another bound.
pub async fn until_within<T, E, F>(bound: Duration, what: &str, mut look: impl FnMut() -> F) -> T
where
    E: Debug,
    F: Future<Output = Result<T, E>>,
{
    let started = Instant::now();
    loop {
        match look().await {
            Ok(seen) => return seen,
            Err(seen) if started.elapsed() > bound => {
                panic!("{what} did not come about within {bound:?}; seen: {seen:#?}")
            }
            Err(_) => tokio::time::sleep(PACE).await,
        }
    }
}

/// Checks again and again during this time; the first `Err` is a failure.
pub async fn always<E, F>(during: Duration, what: &str, mut look: impl FnMut() -> F)
where
    E: Debug,
    F: Future<Output = Result<(), E>>,
{
    let started = Instant::now();
    while started.elapsed() < during {
        if let Err(seen) = look().await {
            panic!("{what} was no longer so after {:?}: {seen:#?}", started.elapsed());
        }
        tokio::time::sleep(PACE).await;
    }
}
