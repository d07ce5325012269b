//! Writes the input and output of every `decide` call as JSON lines, for `cargo xtask sim --replay`.
//!
//! The log grows by tens of megabytes an hour, so it is off unless `MATRIARCH_DECISION_LOG` names a file. It
//! must never slow a decision or fill a volume. So a separate thread writes the lines, and the file has a
//! size limit. If the thread falls behind or the limit is reached, the agent warns and stops the log. The
//! lines written until then can be replayed. The log contains no secrets, because the input of `decide`, a
//! [`View`], has none.

use std::fs::OpenOptions;
use std::io::{BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};

use ha::decision_log::Line;
use ha::{Decision, FenceToken, Instant, Record, View};

const MAX_QUEUED_LINES: usize = 1024;
const MAX_BYTES: usize = 256 << 20;

#[derive(Debug, Default)]
pub(crate) struct DecisionLog {
    lines: Option<SyncSender<String>>,
}

impl DecisionLog {
    /// Starts a new log in `file`. The log stays off if `file` is `None` or cannot be created.
    #[allow(clippy::disallowed_methods, reason = "only for debugging")]
    pub(crate) fn begin(file: Option<&Path>, lease_from: Option<Instant>) -> Self {
        let Some(file) = file else { return Self::default() };
        let opened = OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(file);
        let started = opened.and_then(|opened| {
            let (lines, waiting) = sync_channel(MAX_QUEUED_LINES);
            let writer = move || write_lines(BufWriter::new(opened), &waiting);
            std::thread::Builder::new().name("decision-log".to_owned()).spawn(writer)?;
            Ok(lines)
        });
        match started {
            Ok(lines) => {
                tracing::info!(file = %file.display(), "decisions are logged");
                let mut log = Self { lines: Some(lines) };
                log.append(&Line::Started { lease_from });
                log
            }
            Err(error) => {
                tracing::warn!(file = %file.display(), %error, "decisions are not logged");
                Self::default()
            }
        }
    }

    /// Logs a call of [`ha::Memory::won`], which stores the fence token of a successful swap.
    pub(crate) fn won(&mut self, fence: &FenceToken) {
        self.append(&Line::Won { fence });
    }

    /// Logs a call of [`ha::Memory::wrote`], which stores the record after a successful swap.
    pub(crate) fn wrote(&mut self, record: &Record) {
        self.append(&Line::Wrote { record });
    }

    pub(crate) fn decided(&mut self, now: Instant, view: &View, decision: &Decision) {
        self.append(&Line::Decided { now, view, decision });
    }

    fn append(&mut self, line: &Line<'_>) {
        let Some(lines) = &self.lines else { return };
        let sent = match serde_json::to_string(line) {
            Ok(text) => lines.try_send(text).map_err(|error| match error {
                TrySendError::Full(_) => "the writer is behind".to_owned(),
                TrySendError::Disconnected(_) => "the writer has ended".to_owned(),
            }),
            Err(error) => Err(error.to_string()),
        };
        if let Err(why) = sent {
            // A log with a missing line cannot be replayed, so write no further lines.
            tracing::warn!(why, "the decision log ends here");
            self.lines = None;
        }
    }
}

fn write_lines(mut file: impl Write, waiting: &Receiver<String>) {
    let mut written = 0;
    while let Ok(line) = waiting.recv() {
        written += line.len() + 1;
        let outcome = writeln!(file, "{line}").and_then(|()| file.flush());
        if outcome.is_err() || written > MAX_BYTES {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use ha::decision_log::{ReadLine, Replay};
    use ha::{Memory, RecordView, decide};
    use std::time::Duration;

    use super::*;
    use crate::fixtures;

    #[test]
    fn a_log_replays_to_the_same_decisions() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("decisions.jsonl");
        let mut log = DecisionLog::begin(Some(&file), None);
        let mut memory = Memory::default();
        for turn in 0..5_u32 {
            let now = Instant::default().after(Duration::from_secs(turn.into()));
            let mut view = fixtures::view(fixtures::record(1, 1), fixtures::standby(None));
            if turn == 3 {
                // The Lease is deleted right after this member has won an election. The view therefore never
                // shows the win. Only `Line::Wrote` does.
                let written = Record { generation: 9, ..fixtures::record(0, 2) };
                log.wrote(&written);
                memory.wrote(&written);
                view.record = RecordView::Missing;
            }
            let decision = decide(&mut memory, &view, now);
            log.decided(now, &view, &decision);
        }
        drop(log);
        let wait = std::time::Instant::now();
        let text = loop {
            let text = std::fs::read_to_string(&file).unwrap();
            if text.matches('\n').count() == 7 {
                break text;
            }
            assert!(wait.elapsed() < Duration::from_secs(10), "{text}");
            std::thread::yield_now();
        };
        let mut replay = Replay::default();
        let mut compared = 0;
        for line in text.lines() {
            let line: ReadLine<serde_json::Value> = serde_json::from_str(line).unwrap();
            if let Some((now, then)) = replay.apply_line(line) {
                assert_eq!(serde_json::to_value(&now).unwrap(), then);
                compared += 1;
            }
        }
        assert_eq!(compared, 5);
    }

    #[test]
    fn without_a_file_nothing_is_written() {
        let mut log = DecisionLog::begin(None, None);
        let view = fixtures::view(fixtures::record(1, 1), fixtures::standby(None));
        log.decided(Instant::default(), &view, &Decision::default());
        assert!(log.lines.is_none());
    }
}
