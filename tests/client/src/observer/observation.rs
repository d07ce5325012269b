//! The log of an observer, which polls one member. Consecutive equal observations are merged into one *run*.
//!
//! A run is written to the file when it ends. A long run is written in pieces of at most one second, so a
//! crash loses at most one second of observations.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::clock::{self, Anchor};
use crate::journal::{JsonLinesFile, SyncPolicy};

const MAX_MICROS_PER_LINE: u64 = 1_000_000;

/// How the port of a member reacts to a connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PortState {
    Up,
    Refused,
    Timeout,
    /// No address, no route, or another error that reveals nothing about the port.
    #[default]
    Unknown,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ObservedRole {
    /// Not in recovery. Older logs call this role `master`.
    #[serde(alias = "master")]
    Primary,
    Standby,
    /// The member did not answer.
    #[default]
    Unknown,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberSample {
    pub(crate) listener: PortState,
    pub(crate) role: ObservedRole,
    /// The address of the server that answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) server: Option<IpAddr>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) port: Option<u16>,
    /// The timeline that a primary writes to. For a standby, the timeline of the last restart point or of the
    /// minimum recovery point, whichever is higher.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timeline: Option<u32>,
    /// The SQLSTATE if the server returned an error, such as `57P03` while the server starts or stops.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) code: Option<String>,
}

/// Consecutive equal observations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SampleRun {
    /// When the first observation began, according to [`clock::now`] (microseconds since 1970).
    pub(crate) began: u64,
    /// When the first observation ended.
    pub(crate) first_ended: u64,
    /// When the last observation began.
    pub(crate) last_began: u64,
    /// When the last observation ended.
    pub(crate) ended: u64,
    /// The wall-clock time when the last observation ended, in microseconds since 1970.
    pub(crate) wall: u64,
    /// The number of observations.
    pub(crate) looks: u64,
    #[serde(flatten)]
    pub(crate) seen: MemberSample,
}

impl SampleRun {
    pub(crate) fn ended_now(began: u64, seen: MemberSample) -> Self {
        let ended = clock::now();
        Self { began, first_ended: ended, last_began: began, ended, wall: clock::wall(), looks: 1, seen }
    }

    /// The address and port of the server that answered. An unknown port is 0.
    pub(crate) fn member(&self) -> Option<SocketAddr> {
        self.seen.server.map(|address| SocketAddr::new(address, self.seen.port.unwrap_or_default()))
    }

    /// Merges `later` into `self`. Returns false and changes nothing if their observations differ.
    pub(crate) fn join(&mut self, later: &Self) -> bool {
        if self.seen != later.seen {
            return false;
        }
        self.last_began = later.last_began;
        self.ended = later.ended;
        self.wall = later.wall;
        self.looks += later.looks;
        true
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct ObservedHost {
    pub(crate) host: String,
    /// Aligns this log's times with those of other logs.
    #[serde(skip)]
    pub(crate) anchor: Anchor,
    /// In chronological order. Adjacent runs differ.
    pub(crate) runs: Vec<SampleRun>,
}

/// The first line of a log.
#[derive(Serialize, Deserialize)]
struct ObserverHeader {
    observer: String,
    host: String,
    #[serde(default)]
    clock: Anchor,
}

pub(crate) struct Observations {
    pub(crate) host: String,
    pub(crate) path: PathBuf,
    state: Mutex<ObserverLogState>,
}

struct ObserverLogState {
    lines: JsonLinesFile,
    runs: Vec<SampleRun>,
    pending: Option<SampleRun>,
    ended: bool,
}

impl Observations {
    pub(crate) fn create(directory: &Path, durability: SyncPolicy, name: &str, host: &str) -> Result<Self> {
        let path = directory.join(format!("{name}.jsonl"));
        let clock = clock::anchor().clone();
        let head = ObserverHeader { observer: name.to_owned(), host: host.to_owned(), clock };
        let lines = JsonLinesFile::create(path.clone(), durability, &head)?;
        let state = ObserverLogState { lines, runs: Vec::new(), pending: None, ended: false };
        Ok(Self { host: host.to_owned(), path, state: Mutex::new(state) })
    }

    pub(crate) fn is_header(head: &str) -> bool {
        serde_json::from_str::<ObserverHeader>(head).is_ok()
    }

    pub(crate) fn read(path: &Path) -> Result<ObservedHost> {
        let lines = JsonLinesFile::read(path)?;
        let (head, rest) = lines.split_first().with_context(|| format!("{} is empty", path.display()))?;
        let context = || format!("read {}", path.display());
        let head: ObserverHeader = serde_json::from_str(head).with_context(context)?;
        let mut runs: Vec<SampleRun> = Vec::new();
        for line in rest {
            let run: SampleRun = serde_json::from_str(line).with_context(context)?;
            if !runs.last_mut().is_some_and(|last| last.join(&run)) {
                runs.push(run);
            }
        }
        Ok(ObservedHost { host: head.host, anchor: head.clock, runs })
    }

    pub(crate) fn add(&self, run: SampleRun) -> Result<()> {
        let mut state = self.state.lock().map_err(|_| anyhow::anyhow!("the log is poisoned"))?;
        let ObserverLogState { lines, runs, pending, .. } = &mut *state;
        if !runs.last_mut().is_some_and(|last| last.join(&run)) {
            runs.push(run.clone());
        }
        if let Some(before) = pending {
            if run.ended.saturating_sub(before.began) < MAX_MICROS_PER_LINE && before.join(&run) {
                return Ok(());
            }
            lines.add(before)?;
        }
        *pending = Some(run);
        Ok(())
    }

    /// Writes the run that is not yet in the file, and marks the log as finished.
    pub(crate) fn finish(&self) -> Result<()> {
        let mut state = self.state.lock().map_err(|_| anyhow::anyhow!("the log is poisoned"))?;
        if let Some(last) = state.pending.take() {
            state.lines.add(&last)?;
        }
        state.ended = true;
        state.lines.sync()
    }

    pub(crate) fn ended(&self) -> bool {
        self.state.lock().is_ok_and(|state| state.ended)
    }

    pub(crate) fn observed(&self, from: u64, to: u64) -> ObservedHost {
        let runs = self.state.lock().map_or_else(
            |_| Vec::new(),
            |state| state.runs.iter().filter(|run| run.ended >= from && run.began <= to).cloned().collect(),
        );
        ObservedHost { host: self.host.clone(), anchor: clock::anchor().clone(), runs }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_looks_are_one_run_in_memory_and_read_back_as_one() {
        let directory = tempfile::tempdir().unwrap();
        let log = Observations::create(directory.path(), SyncPolicy::Each, "observe_1", "pg-0").unwrap();
        let look = |listener, role| MemberSample { listener, role, ..MemberSample::default() };
        let looks = [
            (0, look(PortState::Up, ObservedRole::Primary)),
            (50_000, look(PortState::Up, ObservedRole::Primary)),
            (1_100_000, look(PortState::Up, ObservedRole::Primary)),
            (1_150_000, look(PortState::Refused, ObservedRole::Unknown)),
            (1_200_000, look(PortState::Timeout, ObservedRole::Unknown)),
        ];
        for (began, seen) in looks {
            let ended = began + 1000;
            let run =
                SampleRun { began, first_ended: ended, last_began: began, ended, wall: 7, looks: 1, seen };
            log.add(run).unwrap();
        }
        log.finish().unwrap();
        let observed = log.observed(0, u64::MAX);
        assert_eq!(observed.runs.iter().map(|run| run.looks).collect::<Vec<_>>(), [3, 1, 1]);
        assert_eq!(Observations::read(&log.path).unwrap(), observed);
        assert_eq!(log.observed(1_150_500, 1_160_000).runs.len(), 1);
    }
}
