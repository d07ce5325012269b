//! Waits for as long as a cluster makes progress.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use crate::life::handle::PATIENCE;

/// Ends a wait whose steps are always new, as when pods are replaced without end.
const MAX_TOTAL: Duration = Duration::from_mins(25);
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
const MIN_PAUSE: Duration = Duration::from_millis(300);
const MAX_PAUSE: Duration = Duration::from_millis(1500);

pub(super) enum Finding<T> {
    Reached(T),
    /// A `step` that this wait has not seen before is progress. A new `detail` is not.
    Pending {
        step: String,
        detail: String,
    },
    /// Waiting cannot help.
    Wrong(String),
}

impl<T> Finding<T> {
    pub(super) fn pending(step: impl Display, detail: impl Display) -> Self {
        Self::Pending { step: step.to_string(), detail: detail.to_string() }
    }
}

impl Finding<()> {
    /// For a wait that has only one step.
    pub(super) fn unless(lack: Option<String>) -> Self {
        lack.map_or(Self::Reached(()), |lack| Self::pending("", lack))
    }
}

/// A check that fails is repeated, because a node or the API server may still be starting.
pub(super) async fn wait_for<T>(what: &str, mut check: impl AsyncFnMut() -> Result<Finding<T>>) -> Result<T> {
    let start = Instant::now();
    let mut progress = Progress::default();
    let mut next_report = REPORT_INTERVAL;
    loop {
        let finding = match tokio::time::timeout(CHECK_TIMEOUT, Box::pin(check())).await {
            Ok(Ok(finding)) => finding,
            Ok(Err(error)) => Finding::pending("", format!("{error:#}")),
            Err(_) => Finding::pending("", "the check hangs"),
        };
        let waited = start.elapsed();
        match finding {
            Finding::Reached(value) => return Ok(value),
            Finding::Wrong(why) => bail!("expected that {what}, but: {why}"),
            Finding::Pending { step, detail } => {
                ensure!(
                    progress.goes_on(step, waited),
                    "expected that {what}, but after {waited:.0?}: {detail}"
                );
                if waited > next_report {
                    next_report = waited + REPORT_INTERVAL;
                    println!("      waiting until {what}: {detail}");
                }
            }
        }
        tokio::time::sleep((waited / 8).clamp(MIN_PAUSE, MAX_PAUSE)).await;
    }
}

#[derive(Default)]
struct Progress {
    steps: BTreeSet<String>,
    last_new_step: Duration,
}

impl Progress {
    fn goes_on(&mut self, step: String, waited: Duration) -> bool {
        if self.steps.insert(step) {
            self.last_new_step = waited;
        }
        waited < (self.last_new_step + PATIENCE).min(MAX_TOTAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn going_in_circles_is_no_progress() {
        let last_minute = |steps: u64| {
            let mut progress = Progress::default();
            (0..99).find(|minute: &u64| {
                !progress.goes_on((minute % steps).to_string(), Duration::from_secs(minute * 60))
            })
        };
        assert_eq!([1, 3, 99].map(last_minute), [Some(5), Some(7), Some(25)]);
    }
}
