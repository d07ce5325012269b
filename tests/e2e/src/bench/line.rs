//! Reads and writes the result file of the failover benchmark. Each line is a JSON object with the result of
//! one repetition, that is, of one injected fault.
//!
//! A line is appended with one write, flushed and never changed. An unreadable line, for example one that a
//! crash truncated, is skipped with a warning.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::Path;

use anyhow::{Context, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::isolated::Isolated;
use super::machine::Machine;
use super::rejoin::Rewound;
use super::timeline::FaultTimeline;
use super::unknown::Cause;

/// The conditions of a measurement. Repetitions are comparable only if their conditions are equal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Series {
    /// The name of the measured system.
    pub(crate) peer: String,
    /// The merge patch for the measured cluster's manifest, as JSON.
    pub(crate) settings: String,
    /// Other command-line options, without their leading dashes.
    pub(crate) options: Vec<String>,
}

/// The command-line option that makes the benchmark change an unrelated EndpointSlice continuously.
pub(crate) const SLICE_CHANGES: &str = "slice-changes";
/// The default duration in seconds of faults that must not cause a failover, such as an API server outage.
pub(crate) const DEFAULT_AWAY_S: u64 = 60;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ResultLine {
    pub(crate) fault: String,
    /// The name of the measured system.
    #[serde(default = "default_peer")]
    pub(crate) peer: String,
    /// The checkout's commit and profile. Results of different builds are never combined, not even those of peers.
    #[serde(default)]
    pub(crate) build: String,
    /// The merge patch for the measured cluster's manifest.
    pub(crate) settings: Value,
    /// Whether an unrelated EndpointSlice changed every 500 ms, to trigger kube-proxy's rate limit (K4).
    #[serde(default)]
    pub(crate) slice_changes: bool,
    /// Whether clients ran other workloads besides writing single rows.
    #[serde(default)]
    pub(crate) more_clients: bool,
    /// The name of the background load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) under: Option<String>,
    /// How long a fault that must not cause a failover lasted (`--away`). `None` means [`DEFAULT_AWAY_S`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) away_s: Option<u64>,
    /// The fixed duration of the fault, if `--lasts` set one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lasts_s: Option<u64>,
    /// When the fault was injected.
    pub(crate) at: String,
    /// The machine's speed just before the fault: the microseconds that a core took for a fixed task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) work_us: Option<u64>,
    /// The primary before the fault.
    pub(crate) from: String,
    /// The primary after the fault.
    pub(crate) to: String,
    /// How long it took to inject the fault. `epoch_ms` includes this time, so it may be that much too high.
    #[serde(default)]
    pub(crate) made_ms: u64,
    /// Milliseconds from just before the fault until the record showed that the leader of a new epoch had
    /// opened its gate. `None` if that did not happen.
    #[serde(default)]
    pub(crate) epoch_ms: Option<u64>,
    /// For each connection mode of the clients, the longest time without an acknowledged write. The
    /// measurement covers the period from the injection of the fault until writes resume. For a fault that
    /// must not cause a failover, the period ends when the fault does.
    pub(crate) gap_ms: BTreeMap<String, u64>,
    /// The longest such time before the fault, under a busy load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) calm_gap_ms: Option<u64>,
    /// The bytes that the old primary's pod received until the cluster had healed, under a busy load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) received_bytes: Option<u64>,
    /// The part of them that a rewind copied. Only Matriarch tells.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rewound: Option<Rewound>,
    /// The parts of the gap of new connections.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) steps_ms: BTreeMap<String, u64>,
    /// For each connection mode, the longest time without an acknowledged write while the cluster heals.
    /// Healing begins when the benchmark removes the fault. It ends when the record, the pod labels, the
    /// write Service and the databases agree again.
    #[serde(default)]
    pub(crate) healing_gap_ms: BTreeMap<String, u64>,
    /// The time from the end of the fault until the cluster had healed.
    #[serde(default)]
    pub(crate) healed_ms: Option<u64>,
    /// The same from the injection of the fault.
    #[serde(default)]
    pub(crate) whole_ms: Option<u64>,
    /// The longest time after the fault during which the record, the `role` label and the write Service
    /// disagreed about which member was the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) apart_ms: Option<u64>,
    /// All acknowledged writes of the repetition, including lost ones.
    pub(crate) acknowledged: u64,
    /// Attempts whose outcome the clients do not know.
    pub(crate) doubtful: u64,
    /// Their causes, if the clients use the session proxy.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) causes: BTreeMap<Cause, u64>,
    /// Acknowledged rows missing from the database. They fail the repetition unless the durability mode
    /// allows loss.
    pub(crate) lost: u64,
    /// Writes that took effect more than once.
    #[serde(default)]
    pub(crate) duplicated: u64,
    /// Writes that took effect although the client was told that they had failed.
    #[serde(default)]
    pub(crate) wrongly_reported: u64,
    /// The bytes of WAL that the system reported as lost. Set only if the durability mode allowed the loss.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lost_bytes: Option<i64>,
    /// The writes that an isolated primary acknowledged to a client on its node. Included in `acknowledged`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) isolated: Option<Isolated>,
    /// The number of failed attempts, by outcome and SQLSTATE.
    #[serde(default)]
    pub(crate) failures: BTreeMap<String, u64>,
    /// Why the repetition failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failure: Option<String>,
    #[serde(default)]
    pub(crate) machine: Machine,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) postgres: Option<String>,
    /// The data for this repetition's chart in the report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timeline: Option<FaultTimeline>,
}

impl ResultLine {
    pub(crate) fn series(&self) -> Series {
        let options = [
            self.slice_changes.then(|| SLICE_CHANGES.to_owned()),
            self.more_clients.then(|| "more-clients".to_owned()),
            self.under.as_ref().map(|load| format!("under {load}")),
            self.away_s.map(|seconds| format!("away {seconds}")),
            self.lasts_s.map(|seconds| format!("lasts {seconds}")),
        ];
        Series {
            peer: self.peer.clone(),
            settings: self.settings.to_string(),
            options: options.into_iter().flatten().collect(),
        }
    }

    pub(crate) fn longest_gap(&self) -> Option<u64> {
        self.gap_ms.values().max().copied()
    }
}

fn default_peer() -> String {
    "matriarch".to_owned()
}

#[derive(Debug, Default, PartialEq)]
struct ResultFile<T> {
    lines: Vec<T>,
    /// The line number and error of each malformed line.
    warnings: Vec<String>,
}

pub(crate) fn read_and_warn<T: DeserializeOwned>(file: &Path) -> Result<Vec<T>> {
    let found = read::<T>(file)?;
    for warning in &found.warnings {
        eprintln!("warning: {warning}");
    }
    Ok(found.lines)
}

/// Reads the file. A file that does not exist counts as empty.
///
/// Fails if the file exists but cannot be read, because the benchmark would otherwise redo the repetitions
/// that the file holds.
fn read<T: DeserializeOwned>(file: &Path) -> Result<ResultFile<T>> {
    let mut found = ResultFile { lines: Vec::new(), warnings: Vec::new() };
    let opened = match File::open(file) {
        Ok(opened) => opened,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(found),
        Err(error) => return Err(error).with_context(|| format!("open {}", file.display())),
    };
    for (number, line) in BufReader::new(opened).split(b'\n').enumerate() {
        let line = line.with_context(|| format!("read {}", file.display()))?;
        if line.iter().all(u8::is_ascii_whitespace) {
            continue;
        }
        match serde_json::from_slice(&line) {
            Ok(line) => found.lines.push(line),
            Err(error) => {
                found.warnings.push(format!("{}: line {}: {error}", file.display(), number + 1));
            }
        }
    }
    Ok(found)
}

/// Opens the file for appending. If its last line is truncated, adds a newline first, so that the next line
/// can be read.
pub(crate) fn append_to(file: &Path) -> Result<File> {
    let open = || {
        file.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        let mut opened = OpenOptions::new().create(true).read(true).append(true).open(file)?;
        if opened.metadata()?.len() > 0 {
            opened.seek(SeekFrom::End(-1))?;
            let mut last = [0];
            opened.read_exact(&mut last)?;
            if last != *b"\n" {
                opened.write_all(b"\n")?;
            }
        }
        Ok::<_, std::io::Error>(opened)
    };
    open().with_context(|| format!("open {} for appending", file.display()))
}

pub(crate) fn append(out: &mut File, line: &impl Serialize) -> Result<()> {
    let mut text = serde_json::to_vec(line).context("write a line")?;
    text.push(b'\n');
    out.write_all(&text).context("append a line")?;
    out.sync_data().context("flush a line")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(fault: &str) -> ResultLine {
        ResultLine {
            fault: fault.to_owned(),
            peer: default_peer(),
            settings: serde_json::json!({}),
            ..ResultLine::default()
        }
    }

    #[test]
    fn a_missing_file_is_empty_and_one_that_cannot_be_opened_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(read::<ResultLine>(&directory.path().join("none.jsonl")).unwrap(), ResultFile::default());
        std::fs::write(directory.path().join("file"), "").unwrap();
        assert!(read::<ResultLine>(&directory.path().join("file/lines.jsonl")).is_err());
        assert!(read::<ResultLine>(directory.path()).is_err());
    }

    #[test]
    fn a_truncated_line_is_reported_and_other_lines_are_read() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("not there yet/lines.jsonl");
        append(&mut append_to(&file).unwrap(), &line("one")).unwrap();
        let mut text = std::fs::read(&file).unwrap();
        text.extend(b"{\"fault\":\"cut o\xff");
        std::fs::write(&file, text).unwrap();
        append(&mut append_to(&file).unwrap(), &line("two")).unwrap();
        let found = read::<ResultLine>(&file).unwrap();
        assert_eq!(found.lines, [line("one"), line("two")]);
        assert_eq!(found.warnings.len(), 1);
        assert!(found.warnings[0].contains("line 2: "), "{:?}", found.warnings);
    }

    #[test]
    fn a_line_without_optional_fields_is_read() {
        let text = "{\"fault\":\"delete\",\"settings\":{},\"at\":\"-\",\"from\":\"pg-0\",\"to\":\"pg-1\",\"epochMs\":7,\
                    \"gapMs\":{\"kept\":9},\"acknowledged\":1,\"doubtful\":0,\"lost\":0}";
        let line: ResultLine = serde_json::from_str(text).unwrap();
        assert_eq!((line.peer.as_str(), line.epoch_ms, line.longest_gap()), ("matriarch", Some(7), Some(9)));
        assert!(line.series().options.is_empty());
    }

    #[test]
    fn every_option_makes_a_separate_series() {
        let all = ResultLine {
            slice_changes: true,
            more_clients: true,
            under: Some("pgbench".to_owned()),
            away_s: Some(5),
            lasts_s: Some(1),
            ..line("one")
        };
        assert_eq!(
            all.series().options,
            ["slice-changes", "more-clients", "under pgbench", "away 5", "lasts 1"]
        );
        assert_ne!(all.series(), line("one").series());
    }
}
