//! Builds write attempts and writers' logs for unit tests.

use crate::attempt::{ConnectionMode, LoggedAttempt, Workload, WriterIdentity};
use crate::clock::Anchor;
use crate::journal::WriterLog;
use crate::outcome::AttemptOutcome;

/// An attempt that began at millisecond `at` and took 0.5 ms.
pub(crate) fn attempt(n: i64, outcome: AttemptOutcome, at: u64) -> LoggedAttempt {
    LoggedAttempt {
        n,
        outcome,
        began: at * 1000,
        ended: at * 1000 + 500,
        wall: 0,
        server: None,
        port: None,
        timeline: None,
        in_recovery: None,
        position: None,
        via: None,
        code: None,
        text: None,
    }
}

pub(crate) fn acknowledged(n: i64, at: u64, member: u8, timeline: u32) -> LoggedAttempt {
    LoggedAttempt {
        server: Some([10, 0, 0, member].into()),
        port: Some(5432),
        timeline: Some(timeline),
        ..attempt(n, AttemptOutcome::Ok, at)
    }
}

pub(crate) fn log(attempts: impl Into<Vec<LoggedAttempt>>) -> WriterLog {
    let identity = WriterIdentity {
        writer: "w".into(),
        mode: ConnectionMode::Kept,
        host: "h".into(),
        table: "t".into(),
        workload: Workload::Rows,
        size: 1,
    };
    WriterLog { identity, anchor: Anchor::default(), attempts: attempts.into() }
}
