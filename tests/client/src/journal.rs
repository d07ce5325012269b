//! The log of one writer or reader. Each attempt becomes one JSON line as soon as its outcome is known.
//!
//! Lines are not buffered, so they survive a crash of this process. [`SyncPolicy::Each`] and
//! [`SyncPolicy::Every`] also protect them from a crash of the machine. When a log is read, an incomplete
//! last line is ignored.

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::attempt::{LoggedAttempt, WriterIdentity};
use crate::clock::{self, Anchor};

/// When a log is flushed to stable storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyncPolicy {
    /// Never explicitly. Lines survive a crash of the process, but not of the machine.
    Kernel,
    /// After every line.
    Each,
    /// After a line is written, if at least this much time has passed since the last flush.
    Every(Duration),
}

#[derive(Debug, Clone)]
pub(crate) struct WriterLog {
    pub(crate) identity: WriterIdentity,
    /// Aligns this log's times with those of other logs.
    pub(crate) anchor: Anchor,
    pub(crate) attempts: Vec<LoggedAttempt>,
}

/// The first line of a log.
#[derive(Serialize, Deserialize)]
struct JournalHeader {
    #[serde(flatten)]
    identity: WriterIdentity,
    #[serde(default)]
    clock: Anchor,
}

pub(crate) struct JsonLinesFile {
    pub(crate) path: PathBuf,
    file: File,
    durability: SyncPolicy,
    synced: Instant,
}

impl JsonLinesFile {
    pub(crate) fn create<H: Serialize>(path: PathBuf, durability: SyncPolicy, head: &H) -> Result<Self> {
        let file = OpenOptions::new()
            .create_new(true)
            .write(true)
            .open(&path)
            .with_context(|| format!("create {}", path.display()))?;
        let mut lines = Self { path, file, durability, synced: Instant::now() };
        lines.add(head)?;
        Ok(lines)
    }

    pub(crate) fn add<L: Serialize>(&mut self, line: &L) -> Result<()> {
        let mut line = serde_json::to_vec(line)?;
        line.push(b'\n');
        self.file.write_all(&line).with_context(|| format!("write {}", self.path.display()))?;
        let due = match self.durability {
            SyncPolicy::Kernel => false,
            SyncPolicy::Each => true,
            SyncPolicy::Every(interval) => self.synced.elapsed() >= interval,
        };
        if due { self.sync() } else { Ok(()) }
    }

    pub(crate) fn sync(&mut self) -> Result<()> {
        if self.durability != SyncPolicy::Kernel {
            self.file.sync_data().with_context(|| format!("flush {}", self.path.display()))?;
            self.synced = Instant::now();
        }
        Ok(())
    }

    pub(crate) fn read(path: &Path) -> Result<Vec<String>> {
        let file = File::open(path).with_context(|| format!("open {}", path.display()))?;
        let mut reader = BufReader::new(file);
        let mut all = Vec::new();
        loop {
            let mut line = String::new();
            reader.read_line(&mut line).with_context(|| format!("read {}", path.display()))?;
            if !line.ends_with('\n') {
                return Ok(all);
            }
            all.push(line);
        }
    }
}

/// A log that is being written. It keeps all attempts in memory too.
pub(crate) struct Journal {
    pub(crate) identity: WriterIdentity,
    pub(crate) path: PathBuf,
    state: Mutex<JournalState>,
}

struct JournalState {
    lines: JsonLinesFile,
    attempts: Vec<LoggedAttempt>,
    ended: Option<u64>,
}

impl Journal {
    pub(crate) fn create(directory: &Path, durability: SyncPolicy, identity: WriterIdentity) -> Result<Self> {
        let path = directory.join(format!("{}.jsonl", identity.writer));
        let head = JournalHeader { identity: identity.clone(), clock: clock::anchor().clone() };
        let lines = JsonLinesFile::create(path.clone(), durability, &head)?;
        let state = JournalState { lines, attempts: Vec::new(), ended: None };
        Ok(Self { identity, path, state: Mutex::new(state) })
    }

    pub(crate) fn read(path: &Path) -> Result<WriterLog> {
        let mut logs =
            Self::parse(&JsonLinesFile::read(path)?).with_context(|| format!("read {}", path.display()))?;
        let log = logs.pop().with_context(|| format!("{} is empty", path.display()))?;
        anyhow::ensure!(logs.is_empty(), "{} holds several logs", path.display());
        Ok(log)
    }

    /// Parses concatenated logs, each of which starts with its header line.
    pub(crate) fn parse(lines: &[impl AsRef<str>]) -> Result<Vec<WriterLog>> {
        let mut logs: Vec<WriterLog> = Vec::new();
        for (index, line) in lines.iter().enumerate() {
            let line = line.as_ref();
            let attempt = match serde_json::from_str(line) {
                Ok(attempt) => attempt,
                Err(error) => {
                    let Ok(JournalHeader { identity, clock }) = serde_json::from_str(line) else {
                        return Err(error).with_context(|| format!("line {}", index + 1));
                    };
                    logs.push(WriterLog { identity, anchor: clock, attempts: Vec::new() });
                    continue;
                }
            };
            let log = logs.last_mut().with_context(|| format!("line {} belongs to no log", index + 1))?;
            log.attempts.push(attempt);
        }
        Ok(logs)
    }

    pub(crate) fn add(&self, attempt: LoggedAttempt) -> Result<()> {
        let mut state = self.state.lock().map_err(|_| anyhow::anyhow!("the log is poisoned"))?;
        state.lines.add(&attempt)?;
        state.attempts.push(attempt);
        Ok(())
    }

    pub(crate) fn finish(&self) -> Result<()> {
        let mut state = self.state.lock().map_err(|_| anyhow::anyhow!("the log is poisoned"))?;
        state.ended.get_or_insert(clock::now());
        state.lines.sync()
    }

    /// When the log was finished, or `None` while the writer runs.
    pub(crate) fn ended(&self) -> Option<u64> {
        self.state.lock().ok().and_then(|state| state.ended)
    }

    /// Calls `read` with all attempts so far, without copying them. [`Self::add`] blocks during the call.
    pub(crate) fn with_attempts<T>(&self, read: impl FnOnce(&[LoggedAttempt]) -> T) -> T {
        match self.state.lock() {
            Ok(state) => read(&state.attempts),
            Err(_) => read(&[]),
        }
    }

    pub(crate) fn log(&self) -> WriterLog {
        WriterLog {
            identity: self.identity.clone(),
            anchor: clock::anchor().clone(),
            attempts: self.with_attempts(<[LoggedAttempt]>::to_vec),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attempt::{ConnectionMode, Workload};
    use crate::outcome::Failure;
    use crate::verdict::examples::log;

    fn identity() -> WriterIdentity {
        WriterIdentity { mode: ConnectionMode::Fresh, workload: Workload::Transfers, ..log([]).identity }
    }

    #[test]
    fn a_log_is_read_back_with_its_attempts_and_its_clock_anchor() {
        let directory = tempfile::tempdir().unwrap();
        let journal = Journal::create(directory.path(), SyncPolicy::Each, identity()).unwrap();
        let attempt = LoggedAttempt::ended_now(1, clock::now(), Err(Failure::TimedOut));
        assert!(attempt.wall > 0 && attempt.ended >= attempt.began);
        journal.add(attempt.clone()).unwrap();
        journal.finish().unwrap();
        let log = Journal::read(&journal.path).unwrap();
        assert_eq!((log.identity, log.attempts), (identity(), vec![attempt]));
        assert_eq!(&log.anchor, clock::anchor());
    }

    #[test]
    fn a_line_that_was_being_written_is_left_out() {
        let directory = tempfile::tempdir().unwrap();
        let journal =
            Journal::create(directory.path(), SyncPolicy::Every(Duration::from_secs(1)), identity()).unwrap();
        for n in 1..=2 {
            journal.add(LoggedAttempt::ended_now(n, 0, Err(Failure::TimedOut))).unwrap();
        }
        let text = std::fs::read_to_string(&journal.path).unwrap();
        std::fs::write(&journal.path, &text[..text.len() - 5]).unwrap();
        assert_eq!(Journal::read(&journal.path).unwrap().attempts.len(), 1);
    }

    #[test]
    fn concatenated_logs_are_split() {
        let head = |writer: &str| {
            format!("{{\"writer\":\"{writer}\",\"mode\":\"kept\",\"host\":\"h\",\"table\":\"t\"}}")
        };
        let attempt = "{\"n\":1,\"outcome\":\"ok\",\"began\":1,\"ended\":2}".to_owned();
        let logs = Journal::parse(&[head("one"), attempt.clone(), attempt.clone(), head("two")]).unwrap();
        let seen: Vec<_> =
            logs.iter().map(|log| (log.identity.writer.as_str(), log.attempts.len())).collect();
        assert_eq!(seen, [("one", 2), ("two", 0)]);
        assert!(Journal::parse(&[attempt]).is_err(), "whose is it?");
        assert!(Journal::parse(&[head("one"), "{\"n\":1".to_owned()]).is_err());
    }

    #[test]
    fn a_log_in_the_old_format_is_still_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("old.jsonl");
        let text = "{\"writer\":\"w\",\"mode\":\"kept\",\"host\":\"h\",\"table\":\"t\"}\n\
                    {\"n\":1,\"outcome\":\"ok\",\"began\":1,\"ended\":2,\"server\":\"10.0.0.1\"}\n";
        std::fs::write(&path, text).unwrap();
        let log = Journal::read(&path).unwrap();
        assert_eq!((log.identity.workload, log.attempts[0].wall), (Workload::Rows, 0));
    }
}
