//! The copy has the WAL before segment 5. The store `a` ends there, and `b` ends with segment 9.

use std::time::Duration;

use ha::site::{StartNotice, Tenure};
use ha::{Lsn, Position, Timeline};
use postgres::wal::SegmentSize;
use postgres::wal::timeline_history::History;
use serde_json::json;

use super::*;
use crate::sites::archive::answers::Question;
use crate::sites::archive::contents::{Contents, LastSegment, ListedBackup};

fn second(count: u64) -> Instant {
    Instant::default().after(Duration::from_secs(count))
}

fn size() -> SegmentSize {
    SegmentSize::new(1 << 20).unwrap()
}

fn start_of(segment: u64) -> Position {
    Position { timeline: Timeline(1), lsn: Lsn(segment << 20) }
}

fn tenure() -> Tenure {
    Tenure { number: 1, cluster_uid: "east".to_owned(), major: 17, is_upgraded: false }
}

/// A survey that has ended in second 10.
fn survey(last_segment: u64, backup_segment: u64) -> Survey {
    let info = json!({
        "label": "full", "type": "full", "archive": {}, "timestamp": {"start": 0, "stop": 0},
        "lsn": {"start": "", "stop": ""}, "info": {"size": 0, "repository": {"delta": 0}},
        "backrest": {"version": ""},
    });
    let info = serde_json::from_value(info).unwrap();
    let end = start_of(backup_segment);
    let backups = vec![ListedBackup { owner: tenure(), info, begin: end.lsn, end }];
    let name = size().file_name(Timeline(1), start_of(last_segment).lsn);
    Survey {
        heard_at: second(10),
        extent: Extent::Until(LastSegment { name, owner: tenure(), fork: None, archived_at: None }),
        contents: Some(Contents { history: Some(History::first()), backups, error: None }),
    }
}

fn offer_of_b(backup_segment: u64, fed: &FeedProgress, failed: &FailedBackups) -> StoreOffer {
    let source = StartNotice {
        tenure: tenure(),
        site: "east".to_owned(),
        system_identifier: 1,
        origin: "east".to_owned(),
        ancestors: Vec::new(),
    };
    let surveys = Surveys {
        question: Question { source, requested_at: Some(second(9)) },
        stores: [("a".to_owned(), survey(4, 1)), ("b".to_owned(), survey(9, backup_segment))].into(),
    };
    let end = CopyEnd { tenure: tenure(), end: fed.end, size: size() };
    let comparison = Comparison {
        surveys: &surveys,
        copy: OwnCopy::Ends(&end),
        fed: Some(fed),
        failed,
        is_stalled: false,
        may_be_fed: true,
        is_lost: false,
    };
    let offers = comparison.offers(second(9000));
    assert_eq!(offers["a"], StoreOffer::Drained);
    offers["b"]
}

#[test]
fn neither_time_nor_an_old_search_nor_one_error_gives_up_a_store() {
    let failed = FailedBackups::default();
    let mut fed = FeedProgress::new(tenure(), start_of(5));
    fed.note_miss("b", second(8), second(11), None);
    fed.note_miss("b", second(12), second(13), Some("busy".to_owned()));
    assert_eq!(offer_of_b(7, &fed, &failed), StoreOffer::Wal);
    fed.note_miss("b", second(42), second(43), Some("busy".to_owned()));
    assert_eq!(offer_of_b(7, &fed, &failed), StoreOffer::Backup);
}

#[test]
fn only_a_working_backup_beyond_the_gap_is_offered() {
    let mut failed = FailedBackups::default();
    let mut fed = FeedProgress::new(tenure(), start_of(5));
    fed.note_miss("b", second(11), second(12), None);
    assert_eq!(offer_of_b(5, &fed, &failed), StoreOffer::OutOfReach);
    failed.note("b", Some("full"), 100, second(20));
    failed.note("b", Some("full"), 200, second(25));
    assert_eq!(offer_of_b(6, &fed, &failed), StoreOffer::Backup);
    failed.note("b", Some("full"), 200, second(30));
    assert_eq!(offer_of_b(6, &fed, &failed), StoreOffer::OutOfReach);
}
