//! The log of one writer or reader: one JSON line per attempt, written to the kernel before the next attempt starts.
//!
//! A written line survives a crash of this process. [`Durability::Each`] and [`Durability::Every`] also protect it from
//! a crash of the machine. An incomplete last line is ignored.

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::attempt::{Attempt, Identity};
use crate::clock::{self, Anchor};

/// When lines are on stable storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durability {
    /// When the kernel decides: lines survive the process, not the machine.
    Kernel,
    /// Before the next attempt.
    Each,
    /// At most this long after they were written, as long as more are written.
    Every(Duration),
}

/// A finished log.
#[derive(Debug, Clone)]
pub(crate) struct Log {
    pub(crate) identity: Identity,
    /// Aligns this log's times with those of other logs.
    pub(crate) anchor: Anchor,
    /// Its attempts, in order.
    pub(crate) attempts: Vec<Attempt>,
}

/// The first line.
#[derive(Serialize, Deserialize)]
struct Head {
    #[serde(flatten)]
    identity: Identity,
    #[serde(default)]
    clock: Anchor,
}

/// An append-only file of JSON lines.
pub(crate) struct Lines {
    pub(crate) path: PathBuf,
    file: File,
    durability: Durability,
    synced: Instant,
}

impl Lines {
    /// Begins a new file with this line.
    pub(crate) fn create<H: Serialize>(
        path: PathBuf,
        durability: Durability,
        head: &H,
    ) -> anyhow::Result<Self> {
        let file = OpenOptions::new()
            .create_new(true)
            .write(true)
            .open(&path)
            .with_context(|| format!("create {}", path.display()))?;
        let mut lines = Self { path, file, durability, synced: Instant::now() };
        lines.add(head)?;
        Ok(lines)
    }

    /// Appends a line. The kernel has the line when this returns.
    pub(crate) fn add<L: Serialize>(&mut self, line: &L) -> anyhow::Result<()> {
        let mut line = serde_json::to_vec(line)?;
        line.push(b'\n');
        self.file.write_all(&line).with_context(|| format!("write {}", self.path.display()))?;
        let due = match self.durability {
            Durability::Kernel => false,
            Durability::Each => true,
            Durability::Every(bound) => self.synced.elapsed() >= bound,
        };
        if due { self.sync() } else { Ok(()) }
    }

    /// Flushes the file to stable storage, except with [`Durability::Kernel`].
    pub(crate) fn sync(&mut self) -> anyhow::Result<()> {
        if self.durability != Durability::Kernel {
            self.file.sync_data().with_context(|| format!("flush {}", self.path.display()))?;
            self.synced = Instant::now();
        }
        Ok(())
    }

    /// Every complete line of a file.
    pub(crate) fn read(path: &Path) -> anyhow::Result<Vec<String>> {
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

/// A log on disk and in memory.
pub(crate) struct Journal {
    pub(crate) identity: Identity,
    pub(crate) path: PathBuf,
    state: Mutex<State>,
}

struct State {
    lines: Lines,
    attempts: Vec<Attempt>,
    ended: Option<u64>,
}

impl Journal {
    /// Begins a new log in this directory.
    pub(crate) fn create(
        directory: &Path,
        durability: Durability,
        identity: Identity,
    ) -> anyhow::Result<Self> {
        let path = directory.join(format!("{}.jsonl", identity.writer));
        let head = Head { identity: identity.clone(), clock: clock::anchor().clone() };
        let lines = Lines::create(path.clone(), durability, &head)?;
        Ok(Self { identity, path, state: Mutex::new(State { lines, attempts: Vec::new(), ended: None }) })
    }

    /// Reads a finished log.
    pub(crate) fn read(path: &Path) -> anyhow::Result<Log> {
        let mut logs =
            Self::parse(&Lines::read(path)?).with_context(|| format!("read {}", path.display()))?;
        let log = logs.pop().with_context(|| format!("{} is empty", path.display()))?;
        anyhow::ensure!(logs.is_empty(), "{} holds several logs", path.display());
        Ok(log)
    }

    /// Parses concatenated logs, each of which starts with its header line.
    pub(crate) fn parse(lines: &[impl AsRef<str>]) -> anyhow::Result<Vec<Log>> {
        let mut logs: Vec<Log> = Vec::new();
        for (index, line) in lines.iter().enumerate() {
            let line = line.as_ref();
            let attempt = match serde_json::from_str(line) {
                Ok(attempt) => attempt,
                Err(error) => {
                    let Ok(Head { identity, clock }) = serde_json::from_str(line) else {
                        return Err(error).with_context(|| format!("line {}", index + 1));
                    };
                    logs.push(Log { identity, anchor: clock, attempts: Vec::new() });
                    continue;
                }
            };
            let log = logs.last_mut().with_context(|| format!("line {} belongs to no log", index + 1))?;
            log.attempts.push(attempt);
        }
        Ok(logs)
    }

    /// Appends an attempt. The kernel has the line when this returns.
    pub(crate) fn add(&self, attempt: Attempt) -> anyhow::Result<()> {
        let mut state = self.state.lock().map_err(|_| anyhow::anyhow!("the log is poisoned"))?;
        state.lines.add(&attempt)?;
        state.attempts.push(attempt);
        Ok(())
    }

    /// Marks the log as finished.
    pub(crate) fn finish(&self) -> anyhow::Result<()> {
        let mut state = self.state.lock().map_err(|_| anyhow::anyhow!("the log is poisoned"))?;
        state.ended.get_or_insert(clock::now());
        state.lines.sync()
    }

    /// When the log was finished, or `None` while the writer runs.
    pub(crate) fn ended(&self) -> Option<u64> {
        self.state.lock().ok().and_then(|state| state.ended)
    }

    /// Calls `at` with all attempts so far, without copying them. This blocks the writer.
    pub(crate) fn look<T>(&self, at: impl FnOnce(&[Attempt]) -> T) -> T {
        match self.state.lock() {
            Ok(state) => at(&state.attempts),
            Err(_) => at(&[]),
        }
    }

    /// A copy of the log so far.
    pub(crate) fn log(&self) -> Log {
        Log {
            identity: self.identity.clone(),
            anchor: clock::anchor().clone(),
            attempts: self.look(<[Attempt]>::to_vec),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attempt::{Mode, Workload};
    use crate::outcome::Failure;

    fn identity() -> Identity {
        Identity {
            writer: "fresh_1".to_owned(),
            mode: Mode::Fresh,
            host: "h".to_owned(),
            table: "t".to_owned(),
            workload: Workload::Transfers,
            size: 8,
        }
    }

    #[test]
    fn reads_back_what_was_added_with_both_times_and_where_they_begin() {
        let directory = tempfile::tempdir().unwrap();
        let journal = Journal::create(directory.path(), Durability::Each, identity()).unwrap();
        let attempt = Attempt::ended_now(1, clock::now(), Err(Failure::TimedOut));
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
            Journal::create(directory.path(), Durability::Every(Duration::from_secs(1)), identity()).unwrap();
        for n in 1..=2 {
            journal.add(Attempt::ended_now(n, 0, Err(Failure::TimedOut))).unwrap();
        }
        let text = std::fs::read_to_string(&journal.path).unwrap();
        std::fs::write(&journal.path, &text[..text.len() - 5]).unwrap();
        assert_eq!(Journal::read(&journal.path).unwrap().attempts.len(), 1);
    }

    #[test]
    fn logs_that_follow_each_other_are_told_apart() {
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
    fn a_log_of_before_is_still_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("old.jsonl");
        let text = "{\"writer\":\"w\",\"mode\":\"kept\",\"host\":\"h\",\"table\":\"t\"}\n\
                    {\"n\":1,\"outcome\":\"ok\",\"began\":1,\"ended\":2,\"server\":\"10.0.0.1\"}\n";
        std::fs::write(&path, text).unwrap();
        let log = Journal::read(&path).unwrap();
        assert_eq!((log.identity.workload, log.attempts[0].wall), (Workload::Rows, 0));
    }
}
