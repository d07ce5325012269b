//! How far the feed has come, and what each store says about the next segment.

use std::collections::BTreeMap;
use std::time::Duration;

use ha::site::Tenure;
use ha::{Instant, Position};

use crate::sites::archive::answers::RETRY_PERIOD;

/// How long a store that lags or fails may take to deliver a segment, once another has a backup beyond it.
const GAP_PATIENCE: Duration = Duration::from_secs(30);

/// This outlives the feed, so that a sealed member still knows which stores it has drained.
#[derive(Debug, Clone)]
pub(crate) struct FeedProgress {
    pub(crate) tenure: Tenure,
    /// After a whole segment this is the segment's end, although its last record may be incomplete.
    pub(crate) end: Position,
    /// By the name of the store.
    misses: BTreeMap<String, Miss>,
    /// When a store first showed a backup that begins beyond the next segment.
    pub(crate) gap_seen_at: Option<Instant>,
}

/// One store's searches for the next segment, all of which were in vain.
#[derive(Debug, Clone, Default)]
struct Miss {
    ended_at: Instant,
    /// When the last search began that leaves no doubt: the store lacks the segment, or keeps failing.
    settled_at: Option<Instant>,
    failing_since: Option<Instant>,
    error: Option<String>,
}

impl FeedProgress {
    pub(crate) fn new(tenure: Tenure, end: Position) -> Self {
        Self { tenure, end, misses: BTreeMap::new(), gap_seen_at: None }
    }

    pub(crate) fn note_miss(&mut self, store: &str, began: Instant, now: Instant, error: Option<String>) {
        let miss = self.misses.entry(store.to_owned()).or_default();
        miss.ended_at = now;
        miss.failing_since = error.is_some().then(|| miss.failing_since.unwrap_or(began));
        miss.error = error;
        if miss.failing_since.is_none_or(|since| now.since(since) >= RETRY_PERIOD) {
            miss.settled_at = Some(began);
        }
    }

    /// Whether a search that began at `since` or later has shown that the store does not deliver.
    pub(crate) fn has_searched(&self, store: &str, since: Instant) -> bool {
        self.misses.get(store).is_some_and(|miss| miss.settled_at >= Some(since))
    }

    /// Whether only a restore helps. Each of the `stores` must have ended a search, so a slow download counts
    /// as hope, and a failure does not.
    pub(crate) fn is_behind_gap(&self, stores: usize) -> bool {
        self.gap_seen_at.is_some_and(|seen| {
            self.misses.values().filter(|miss| miss.ended_at >= seen.after(GAP_PATIENCE)).count() == stores
        })
    }

    pub(super) fn error(&self) -> Option<String> {
        self.misses
            .iter()
            .find_map(|(store, miss)| Some(format!("repository {store}: {}", miss.error.as_ref()?)))
    }
}
