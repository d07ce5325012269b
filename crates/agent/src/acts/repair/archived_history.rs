//! Checks that a history file from the archive is that of the leader's timeline.
//!
//! A copy of the cluster's volumes may have taken the same timeline number in the same directory. A member that
//! followed its history would replay the copy's WAL.

use anyhow::ensure;
use ha::Record;
use postgres::wal::timeline_history::{self, History};

/// Only the position of the last fork counts, because its parent may be a planted timeline (P11). The record has no
/// position for a cluster's first timeline, or after it was lost.
pub(super) fn parse_own(record: &Record, text: &str) -> anyhow::Result<History> {
    let history = History::parse(record.timeline, text)?;
    if let Some(recorded) = record.fork_lsn {
        ensure!(
            history.ancestors.last().is_some_and(|fork| fork.at == recorded),
            "the archived {} is another cluster's, because the leader's timeline began at {recorded}",
            timeline_history::file_name(record.timeline)
        );
    }
    Ok(history)
}

#[cfg(test)]
mod tests {
    use ha::{Lsn, Timeline};

    use super::*;
    use crate::fixtures::record;

    #[test]
    fn only_a_history_that_forks_where_the_leader_did_is_followed() {
        let record = Record { timeline: Timeline(3), fork_lsn: Some(Lsn(0x500)), ..record(0, 1) };
        for (text, is_own) in [
            ("1\t0/500\tforked\n", true),
            ("1\t0/500\tplanted\n2\t0/500\tforked\n", true),
            ("1\t0/600\tforked\n", false),
            ("1\t0/500\tforked\n2\t0/600\tforked\n", false),
            ("", false),
        ] {
            assert_eq!(parse_own(&record, text).is_ok(), is_own, "{text}");
        }
    }
}
