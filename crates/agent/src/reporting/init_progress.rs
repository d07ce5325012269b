//! Limits how often the status shows new progress while no leader serves, because each update is a
//! write to the API server (K19).

use std::time::Duration;

use ha::Instant;

const UPDATE_INTERVAL: Duration = Duration::from_secs(10);
/// The longest text that the schema of the PostgresCluster allows.
const MAX_CHARS: usize = 1000;

#[derive(Debug, Default)]
pub(crate) struct InitProgress {
    shown: Option<String>,
    since: Option<Instant>,
}

impl InitProgress {
    /// Returns the text to show. Work that ends within the interval is never shown.
    pub(crate) fn observe(&mut self, progress: Option<String>, now: Instant) -> Option<String> {
        match progress {
            None => *self = Self::default(),
            Some(text) if now.since(*self.since.get_or_insert(now)) >= UPDATE_INTERVAL => {
                *self = Self { shown: Some(text.chars().take(MAX_CHARS).collect()), since: Some(now) };
            }
            Some(_) => {}
        }
        self.shown.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::seconds;

    #[test]
    fn the_shown_progress_advances_every_ten_seconds() {
        let mut progress = InitProgress::default();
        let shown = [0, 9, 10, 19, 20].map(|at| progress.observe(Some(format!("{at} MiB")), seconds(at)));
        let shown = shown.each_ref().map(Option::as_deref);
        assert_eq!(shown, [None, None, Some("10 MiB"), Some("10 MiB"), Some("20 MiB")]);
        assert_eq!(progress.observe(None, seconds(21)), None);
    }
}
