//! Waits for a condition with a deadline. The error contains what was seen last. Scenarios wait in no other way.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

/// Between two checks.
const PAUSE: Duration = Duration::from_millis(100);
/// After this time a check counts as failed.
const LOOK: Duration = Duration::from_secs(20);

/// The result of one check: the value, or why it is not there yet.
pub(crate) type Look<T> = Result<std::result::Result<T, String>>;

/// Checks until there is a value or the bound has passed; returns the value and how long it took.
///
/// An error of one check does not end the wait, since the API server may be away on purpose.
pub(crate) async fn until<T>(
    what: &str,
    bound: Duration,
    mut look: impl AsyncFnMut() -> Look<T>,
) -> Result<(T, Duration)> {
    let start = Instant::now();
    loop {
        let seen = match tokio::time::timeout(LOOK, Box::pin(look())).await {
            Ok(Ok(Ok(found))) => return Ok((found, start.elapsed())),
            Ok(Ok(Err(seen))) => seen,
            Ok(Err(error)) => format!("{error:#}"),
            Err(_) => format!("a look took longer than {LOOK:?}"),
        };
        if start.elapsed() >= bound {
            return Err(anyhow!("{what}: not within {bound:?}; last seen: {seen}"));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// The result of a check without a value.
#[expect(clippy::unnecessary_wraps, reason = "it is the last expression of a look, which may fail")]
pub(crate) fn when(condition: bool, otherwise: impl FnOnce() -> String) -> Look<()> {
    Ok(if condition { Ok(()) } else { Err(otherwise()) })
}
