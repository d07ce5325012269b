//! Repeats a check until it succeeds or times out. The timeout error describes what the last check saw.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A single check counts as failed after this time.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);

/// The result of one check: `Ok(Ok(value))` if the awaited state is reached, `Ok(Err(description))` if
/// another state was seen, or `Err` if the check itself failed.
pub(crate) type Check<T> = Result<std::result::Result<T, String>>;

/// An error of one check does not end the wait, because the scenario may have stopped the API server.
pub(crate) async fn until<T>(
    what: &str,
    timeout: Duration,
    check: impl AsyncFnMut() -> Check<T>,
) -> Result<T> {
    timed(what, timeout, check).await.map(|(value, _)| value)
}

/// Like [`until`], but also returns how long the wait took.
pub(crate) async fn timed<T>(
    what: &str,
    timeout: Duration,
    mut check: impl AsyncFnMut() -> Check<T>,
) -> Result<(T, Duration)> {
    let start = Instant::now();
    loop {
        let seen = match tokio::time::timeout(CHECK_TIMEOUT, Box::pin(check())).await {
            Ok(Ok(Ok(found))) => return Ok((found, start.elapsed())),
            Ok(Ok(Err(seen))) => seen,
            Ok(Err(error)) => format!("{error:#}"),
            Err(_) => format!("a check took longer than {CHECK_TIMEOUT:?}"),
        };
        if start.elapsed() >= timeout {
            return Err(anyhow!("{what}: not within {timeout:?}; last seen: {seen}"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Turns a condition into the result of a check. `otherwise` describes what was seen instead.
#[expect(clippy::unnecessary_wraps, reason = "it is the last expression of a check, which may fail")]
pub(crate) fn when(condition: bool, otherwise: impl FnOnce() -> String) -> Check<()> {
    Ok(if condition { Ok(()) } else { Err(otherwise()) })
}
