//! One repetition as a line of JSON, and the file of lines.
//!
//! A line is appended in one piece, flushed and never changed. A line that cannot be read, such as one that was cut off
//! when the machine died, is left out with a warning, and the lines after it are still read.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::isolated::Isolated;
use super::machine::Machine;
use super::timeline::Timeline;

/// The conditions that comparable repetitions share.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Series {
    /// The name of the measured system.
    pub(crate) peer: String,
    /// The change of the manifest, as JSON.
    pub(crate) settings: String,
    /// Further options as on the command line, without the dashes before them.
    pub(crate) options: Vec<String>,
}

/// The option under which an unrelated EndpointSlice changes continuously.
pub(crate) const SLICE_CHANGES: &str = "slice-changes";
/// The default duration, in seconds, of a fault that must cause no failover.
pub(crate) const AWAY: u64 = 60;

/// One repetition. Times in milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Line {
    pub(crate) fault: String,
    /// The name of the measured system.
    #[serde(default = "ours")]
    pub(crate) peer: String,
    /// The change of the manifest.
    pub(crate) settings: Value,
    /// Whether an unrelated slice changed every 500 ms (K4).
    #[serde(default)]
    pub(crate) slice_changes: bool,
    /// Whether clients ran other workloads besides single rows.
    #[serde(default)]
    pub(crate) more_clients: bool,
    /// The name of the background load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) under: Option<String>,
    /// The duration of a fault that must cause no failover, if it differed from [`AWAY`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) away_s: Option<u64>,
    /// The fixed duration of the fault, if `--lasts` set one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lasts_s: Option<u64>,
    /// When the fault was injected.
    pub(crate) at: String,
    /// Microseconds that a core took for a fixed piece of work just before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) work_us: Option<u64>,
    /// The primary before.
    pub(crate) from: String,
    /// The primary afterwards.
    pub(crate) to: String,
    /// How long it took to cause the fault. `epoch_ms` includes at most this much time before the fault took effect.
    #[serde(default)]
    pub(crate) made_ms: u64,
    /// Milliseconds from just before the fault until the record showed a new, open epoch. It is missing if no new
    /// epoch began.
    #[serde(default)]
    pub(crate) epoch_ms: Option<u64>,
    /// The longest time without an acknowledgement, from the fault until writes went on, by kind of connection. For a
    /// fault that must change nothing: as long as the fault lasted.
    pub(crate) gap_ms: BTreeMap<String, u64>,
    /// The longest time without an acknowledgement after that, until record, labels, route and databases agreed again.
    #[serde(default)]
    pub(crate) healing_gap_ms: BTreeMap<String, u64>,
    /// From the end of the fault until record, labels, route and databases agreed again.
    #[serde(default)]
    pub(crate) healed_ms: Option<u64>,
    /// The longest time after the fault in which the record, the label and the write route disagreed on the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) apart_ms: Option<u64>,
    /// Writes of the repetition that were acknowledged, found or not.
    pub(crate) acknowledged: u64,
    /// Attempts whose outcome the clients do not know.
    pub(crate) doubtful: u64,
    /// Acknowledged rows that are not in the database. `acknowledged` counts them, too. A failure unless the mode
    /// allows loss.
    pub(crate) lost: u64,
    /// The bytes of WAL that the system reported as lost. Set only if the mode allows loss and rows were lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lost_bytes: Option<i64>,
    /// Counts the writes that an isolated primary acknowledged to a client on its node. `acknowledged` includes them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) isolated: Option<Isolated>,
    /// The number of failed attempts, by outcome and SQLSTATE.
    #[serde(default)]
    pub(crate) failures: BTreeMap<String, u64>,
    /// What went wrong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failure: Option<String>,
    #[serde(default)]
    pub(crate) machine: Machine,
    /// Version of PostgreSQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) postgres: Option<String>,
    /// For the picture.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timeline: Option<Timeline>,
}

impl Line {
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

    /// The longest gap of all kinds of connections.
    pub(crate) fn longest_gap(&self) -> Option<u64> {
        self.gap_ms.values().max().copied()
    }
}

fn ours() -> String {
    "matriarch".to_owned()
}

/// The content of a file.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Lines {
    /// Every line that could be read.
    pub(crate) lines: Vec<Line>,
    /// The line number and error of each malformed line.
    pub(crate) warnings: Vec<String>,
}

/// Reads the file; a file that does not exist has no lines.
///
/// # Errors
/// If the file exists but cannot be read. Treating it as empty would restart the series.
pub(crate) fn read(file: &Path) -> Result<Lines> {
    let opened = match File::open(file) {
        Ok(opened) => opened,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Lines::default()),
        Err(error) => return Err(error).with_context(|| format!("open {}", file.display())),
    };
    let mut found = Lines::default();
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

/// Opens the file to append lines. When its last line was cut off, adds a newline first, so that the next line can be
/// read.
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
    open().with_context(|| format!("open {} for lines to come", file.display()))
}

/// Adds a line; it is on the disk before this returns.
pub(crate) fn append(out: &mut File, line: &Line) -> Result<()> {
    let mut text = serde_json::to_vec(line).context("write a line")?;
    text.push(b'\n');
    out.write_all(&text).context("append a line")?;
    out.sync_data().context("flush a line")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(fault: &str) -> Line {
        Line { fault: fault.to_owned(), peer: ours(), settings: serde_json::json!({}), ..Line::default() }
    }

    #[test]
    fn a_missing_file_is_empty_and_one_that_cannot_be_opened_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(read(&directory.path().join("none.jsonl")).unwrap(), Lines::default());
        // Only a missing file counts as empty. A file in place of a directory is an error.
        std::fs::write(directory.path().join("file"), "").unwrap();
        assert!(read(&directory.path().join("file/lines.jsonl")).is_err());
        assert!(read(directory.path()).is_err());
    }

    #[test]
    fn a_line_that_was_cut_off_is_told_and_spoils_no_other() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("not there yet/lines.jsonl");
        append(&mut append_to(&file).unwrap(), &line("one")).unwrap();
        let mut text = std::fs::read(&file).unwrap();
        text.extend(b"{\"fault\":\"cut o\xff");
        std::fs::write(&file, text).unwrap();
        append(&mut append_to(&file).unwrap(), &line("two")).unwrap();
        let found = read(&file).unwrap();
        assert_eq!(found.lines, [line("one"), line("two")]);
        assert_eq!(found.warnings.len(), 1);
        assert!(found.warnings[0].contains("line 2: "), "{:?}", found.warnings);
    }

    #[test]
    fn a_line_of_the_first_form_is_read() {
        let text = "{\"fault\":\"delete\",\"settings\":{},\"at\":\"-\",\"from\":\"pg-0\",\"to\":\"pg-1\",\"epochMs\":7,\
                    \"gapMs\":{\"kept\":9},\"acknowledged\":1,\"doubtful\":0,\"lost\":0}";
        let line: Line = serde_json::from_str(text).unwrap();
        assert_eq!((line.peer.as_str(), line.epoch_ms, line.longest_gap()), ("matriarch", Some(7), Some(9)));
        assert!(line.series().options.is_empty());
    }

    #[test]
    fn whatever_is_asked_for_makes_a_series_of_its_own() {
        let all = Line {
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
