//! The segments of the leader's history, which are those that a restore to its timeline reads.

use ha::{Record, Timeline};
use postgres::wal::SegmentSize;
use postgres::wal::timeline_history::History;

use crate::server::local_server::LocalServer;

pub(crate) struct OwnWal {
    pub(crate) history: History,
    pub(crate) size: SegmentSize,
}

impl OwnWal {
    pub(crate) async fn load(server: &LocalServer, timeline: Timeline) -> anyhow::Result<Self> {
        // Like PostgreSQL, assume that a timeline without a history file has no ancestors.
        let history = History::read(server.layout.wal(), timeline).await?;
        let history = history.unwrap_or_else(|| History::new(timeline, Vec::new()));
        Ok(Self { history, size: server.segment_size().await? })
    }

    pub(crate) fn name(&self, number: u64) -> String {
        self.history.segment_name(number, self.size)
    }

    /// `None` unless `file` is a segment of this history.
    pub(crate) fn number(&self, file: &str) -> Option<u64> {
        let (_, number) = self.size.parse_file_name(file)?;
        (self.name(number) == file).then_some(number)
    }

    /// The first segment of the leader's own timeline. All earlier ones are finished.
    pub(crate) fn first_own_segment(&self) -> u64 {
        self.history.ancestors.last().map_or(0, |fork| self.size.segment(fork.at))
    }

    /// The last segment before `end` that an agent before revision 5 would have discarded. Such an agent took
    /// the positions of a history file literally, and so mistook these segments for abandoned ones.
    pub(crate) fn last_misread_before(&self, end: u64) -> Option<u64> {
        let ranges = self.history.overridden();
        ranges
            .filter_map(|it| (self.size.segment(it.start)..self.size.segment(it.end).min(end)).next_back())
            .max()
    }

    /// The last segment of this history in an archive whose newest file is `newest`. That file may lie beyond
    /// a fork, or on a timeline that an election has abandoned. `None` if `record` does not know its timeline.
    pub(crate) fn last_archived(&self, newest: &str, record: &Record) -> Option<u64> {
        let (mut timeline, last) = self.size.parse_file_name(newest)?;
        let mut end = last + 1;
        for term in record.history.iter().rev() {
            let is_abandoned = timeline < self.history.timeline && self.history.fork_of(timeline).is_none();
            if is_abandoned
                && term.timeline == timeline
                && let Some((parent, fork)) = term.parent.zip(term.fork_lsn)
            {
                (timeline, end) = (parent, end.min(self.size.segment(fork)));
            }
        }
        if timeline != self.history.timeline {
            end = end.min(self.size.segment(self.history.fork_of(timeline)?));
        }
        end.checked_sub(1)
    }
}

#[cfg(test)]
mod tests {
    use crate::backups::fixtures::{SEGMENT, name, record, wal};

    #[test]
    fn b4_the_segment_of_a_fork_belongs_to_the_newer_timeline() {
        let wal = wal(3, &[(1, 5 * SEGMENT + 100), (2, 8 * SEGMENT)]);
        assert_eq!([4, 5, 7, 8].map(|it| wal.name(it)), [name(1, 4), name(2, 5), name(2, 7), name(3, 8)]);
        assert_eq!([name(1, 5), name(2, 5), name(2, 8)].map(|it| wal.number(&it)), [None, Some(5), None]);
        assert_eq!(wal.first_own_segment(), 8);
    }

    #[test]
    fn b3_archived_wal_beyond_a_fork_says_nothing_about_this_history() {
        // Timelines 2 and 3 were abandoned.
        let record = record(&[(1, 5 * SEGMENT + 8), (2, 6 * SEGMENT), (1, 9 * SEGMENT + 8)]);
        let wal = wal(4, &[(1, 9 * SEGMENT + 8)]);
        for (newest, last) in [
            (name(1, 7), Some(7)),
            (name(1, 20), Some(8)),
            (name(2, 20), Some(4)),
            (name(3, 20), Some(4)),
            (name(4, 20), Some(20)),
            (name(5, 20), None),
        ] {
            assert_eq!(wal.last_archived(&newest, &record), last, "{newest}");
        }
    }

    #[test]
    fn b10_earlier_agents_misread_only_the_segments_that_a_restore_went_back_over() {
        let restored = wal(3, &[(1, 9 * SEGMENT + 8), (2, 5 * SEGMENT + 8)]);
        assert_eq!([5, 6, 20].map(|end| restored.last_misread_before(end)), [None, Some(5), Some(8)]);
        assert_eq!(wal(3, &[(1, 5 * SEGMENT), (2, 9 * SEGMENT)]).last_misread_before(20), None);
    }
}
