//! What the surveys have asked the stores, and what each has answered.

use std::collections::BTreeMap;
use std::time::Duration;

use ha::Instant;
use ha::site::StartNotice;
use postgres::wal::timeline_history::History;

use super::contents::{Contents, LastSegment};

/// For how long a promotion asks again for a file that cannot be read.
pub(crate) const RETRY_PERIOD: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Question {
    pub(crate) source: StartNotice,
    /// When this member learnt of the promotion. `None` if it only looks for a backup.
    pub(crate) requested_at: Option<Instant>,
}

#[derive(Debug, Clone)]
pub(crate) struct Surveys {
    pub(crate) question: Question,
    /// By the name of the store.
    pub(crate) stores: BTreeMap<String, Survey>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Survey {
    /// When the store was asked, and then when it last answered, up to its first `contents`.
    pub(crate) heard_at: Instant,
    pub(crate) extent: Extent,
    pub(crate) contents: Option<Contents>,
}

/// How far a store's archive reached at the request.
#[derive(Debug, Clone, Default)]
pub(crate) enum Extent {
    #[default]
    Unknown,
    Empty,
    Until(LastSegment),
}

impl Survey {
    /// During a promotion, a failed listing takes nothing back, because that would cancel a running restore.
    pub(super) fn update(&mut self, mut contents: Contents, question: &Question) {
        if let Some(known) = self.contents.take()
            && contents.error.is_some()
            && question.requested_at.is_some()
        {
            contents.history = contents.history.or(known.history);
            if contents.backups.iter().map(|it| it.end).max() < known.backups.iter().map(|it| it.end).max() {
                contents.backups = known.backups;
            }
        }
        self.contents = Some(contents);
    }
}

impl Surveys {
    /// The newest history that any store has shown.
    pub(crate) fn history(&self) -> Option<&History> {
        let histories = self.stores.values().filter_map(|it| it.contents.as_ref()?.history.as_ref());
        histories.max_by_key(|it| it.timeline)
    }
}
