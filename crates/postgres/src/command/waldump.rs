//! Finds WAL records and the end of local WAL with `pg_waldump`.
//!
//! PostgreSQL's SQL functions do not reliably show where local WAL ends, so the files have to be read (P8). A
//! failure of `pg_waldump` must never be mistaken for the end of WAL. More tests: `tests/servers/seal.rs`.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use ha::{Lsn, Position, Timeline};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};

use super::controldata::{ClusterState, ControlData};
use crate::command::program::{PgProgram, ProgramError};
use crate::command::stall::Sample;
use crate::files::binaries::Binaries;
use crate::wal::SegmentSize;

/// `pg_waldump` starts to read this many bytes before the wanted WAL record. The program can then validate
/// the wanted record against the previous record. Without that check, it could mistake stale content of a
/// recycled segment for WAL. If no record starts within these bytes, the read is repeated from further back.
const RUN_UP: u64 = 16 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum WalReadError {
    /// `pg_waldump` failed for a reason other than the end of WAL.
    #[error("cannot read the WAL")]
    Run(#[from] ProgramError),
    #[error("cannot list the WAL files")]
    Files(#[source] std::io::Error),
    #[error(
        "there is no shutdown checkpoint at {at}, so files in pg_wal are missing or damaged; put them back, \
         replace this member, or restore a backup"
    )]
    NoShutdownCheckpoint {
        /// The position of the latest checkpoint, according to the control file.
        at: Lsn,
    },
    #[error("the server was not shut down cleanly as a primary: {0:?}")]
    NotShutDown(ClusterState),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalRecord {
    pub start: Lsn,
    /// The position after the record's last byte. This equals PostgreSQL's replay position after the record.
    pub end: Lsn,
    /// The resource manager, such as `XLOG`.
    pub manager: String,
    /// The description, such as `CHECKPOINT_SHUTDOWN …`.
    pub description: String,
}

/// Consecutive segment files.
struct SegmentFiles {
    first: String,
    last: String,
    /// The position after the last file.
    end: Lsn,
}

#[derive(Debug, Clone)]
pub struct WalReader {
    program: PathBuf,
    wal: PathBuf,
    segment: SegmentSize,
    /// WAL after this position is ignored.
    limit: Lsn,
}

impl WalReader {
    pub fn new(binaries: &Binaries, data: &Path, segment: SegmentSize) -> Self {
        Self::in_directory(binaries, data.join("pg_wal"), segment)
    }

    pub(crate) fn in_directory(binaries: &Binaries, wal: PathBuf, segment: SegmentSize) -> Self {
        Self { program: binaries.program("pg_waldump"), wal, segment, limit: Lsn(u64::MAX) }
    }

    /// Ignores the records that end after `limit`.
    pub(crate) fn until(self, limit: Lsn) -> Self {
        Self { limit, ..self }
    }

    pub fn segment(&self) -> SegmentSize {
        self.segment
    }

    /// Finds the first record that starts at or after `position`, on the same timeline. `None` if there is no
    /// such record.
    pub async fn record_at_or_after(
        &self,
        position: Position,
        timeout: Duration,
    ) -> Result<Option<WalRecord>, WalReadError> {
        let mut from = self.run_up(position.lsn);
        loop {
            let (record, after_another) = self.first_record(position, from, timeout).await?;
            if record.is_none() || after_another {
                return Ok(record);
            }
            let Some(earlier) = self.earlier(position.timeline, from).await? else { return Ok(record) };
            from = earlier;
        }
    }

    /// Whether a readable record follows `position`, on its timeline or a later one.
    pub(crate) async fn continues_at(
        &self,
        position: Position,
        timeout: Duration,
    ) -> Result<bool, WalReadError> {
        let later = self.later_timelines(position).await?;
        for timeline in [position.timeline].into_iter().chain(later) {
            if self.record_at_or_after(Position { timeline, ..position }, timeout).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Starts reading at `from` and finds the first record at or after `position`. Also returns whether
    /// `pg_waldump` has validated that record against an earlier one.
    async fn first_record(
        &self,
        position: Position,
        from: Lsn,
        timeout: Duration,
    ) -> Result<(Option<WalRecord>, bool), WalReadError> {
        let (mut found, mut after_another) = (None, false);
        let visit = |record: WalRecord| {
            if record.start >= position.lsn {
                found = Some(record);
                return ControlFlow::Break(());
            }
            after_another = true;
            ControlFlow::Continue(())
        };
        self.each_record(position.timeline, from, None, timeout, visit).await?;
        Ok((found, after_another))
    }

    /// Visits the records from `from` on, until `visit` breaks or WAL ends. `filter` is an option of
    /// `pg_waldump` that selects records.
    pub(crate) async fn each_record(
        &self,
        timeline: Timeline,
        from: Lsn,
        filter: Option<&str>,
        timeout: Duration,
        mut visit: impl FnMut(WalRecord) -> ControlFlow<()>,
    ) -> Result<(), WalReadError> {
        let Some(program) = self.program(timeline, from, filter).await? else { return Ok(()) };
        let failed = |source| ProgramError::Run { program: program.name(), source };
        let work = async {
            let mut child =
                program.command().stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().map_err(failed)?;
            let (Some(out), Some(mut err)) = (child.stdout.take(), child.stderr.take()) else {
                return Err(failed(std::io::Error::other("no pipes")).into());
            };
            let mut lines = BufReader::new(out).split(b'\n');
            while let Some(line) = lines.next_segment().await.map_err(failed)? {
                let line = String::from_utf8_lossy(&line);
                let Some(record) = parse_record(&line, self.segment) else { continue };
                if visit(record).is_break() {
                    // The remaining output is not needed. `pg_waldump` is killed when `child` is dropped.
                    return Ok(());
                }
            }
            let mut stderr_text = String::new();
            err.read_to_string(&mut stderr_text).await.map_err(failed)?;
            let status = child.wait().await.map_err(failed)?;
            // `pg_waldump` exits with an error if WAL ends before the end of the last file.
            if !status.success() && !is_end_of_log(&stderr_text) {
                let stderr = stderr_text.trim().to_owned();
                return Err(ProgramError::Failed { program: program.name(), status, stderr }.into());
            }
            Ok(())
        };
        tokio::time::timeout(timeout, work).await.unwrap_or_else(|_| {
            Err(ProgramError::Timeout { program: program.name(), timeout, stderr: String::new() }.into())
        })
    }

    /// Finds the end of WAL on `position.timeline`. `position.lsn` must be a record boundary.
    pub async fn end_after(&self, position: Position, timeout: Duration) -> Result<Lsn, WalReadError> {
        let mut from = self.run_up(position.lsn);
        loop {
            let Some((first, end)) = self.range(position.timeline, from, timeout).await? else {
                return Ok(position.lsn);
            };
            match self.earlier(position.timeline, from).await? {
                Some(earlier) if first >= position.lsn => from = earlier,
                _ => return Ok(end.max(position.lsn)),
            }
        }
    }

    /// Whether the last record before `end` is a shutdown checkpoint.
    pub async fn ends_with_shutdown(&self, end: Position, timeout: Duration) -> Result<bool, WalReadError> {
        /// More than such a record takes, with the header of a page inside.
        const MAX_LENGTH: u64 = 256;
        let mut is_shutdown = false;
        let visit = |record: WalRecord| {
            if record.start >= end.lsn {
                return ControlFlow::Break(());
            }
            is_shutdown = record.manager == "XLOG" && record.description.starts_with("CHECKPOINT_SHUTDOWN");
            ControlFlow::Continue(())
        };
        // With archiving, the record is the first of its segment, and nothing can be read in the rest of the last one.
        let from = Lsn(end
            .lsn
            .0
            .saturating_sub(MAX_LENGTH)
            .max(self.segment.start(Lsn(end.lsn.0.saturating_sub(1))).0));
        self.each_record(end.timeline, from, None, timeout, visit).await?;
        Ok(is_shutdown)
    }

    fn run_up(&self, position: Lsn) -> Lsn {
        Lsn(position.0.saturating_sub(RUN_UP).max(self.segment.start(position).0))
    }

    /// Returns an earlier position to read from: the start of the segment that contains `from`. If `from` is
    /// itself a segment start, returns the start of the previous segment. `None` if this timeline has no WAL
    /// before `from`.
    async fn earlier(&self, timeline: Timeline, from: Lsn) -> Result<Option<Lsn>, WalReadError> {
        let start = self.segment.start(from);
        if start < from {
            return Ok(Some(start));
        }
        let before = Lsn(start.0.saturating_sub(self.segment.bytes()));
        let name = self.segment.file_name(timeline, before);
        let there = before < start
            && self.off_thread(move |it| it.has_header(&name)).await.map_err(WalReadError::Files)?;
        Ok(there.then_some(before))
    }

    /// Finds the end of WAL quickly. Reading starts at the segment that contains `received`, the last
    /// position that the standby has received. `None` if no record starts in that segment before `received`.
    pub async fn end_near(&self, received: Position, timeout: Duration) -> Result<Option<Lsn>, WalReadError> {
        let from = self.segment.start(received.lsn);
        let read = self.range(received.timeline, from, timeout).await?;
        Ok(read.filter(|(first, _)| *first < received.lsn).map(|(_, end)| end))
    }

    /// Finds the end of WAL on the timeline of `position`, even if the files end before that position. `None`
    /// if there is no local record on that timeline.
    pub async fn end_around(
        &self,
        position: Position,
        timeout: Duration,
    ) -> Result<Option<Lsn>, WalReadError> {
        let segments = self.list_segments().await?;
        let (timeline, last) = (position.timeline, self.segment.segment(position.lsn));
        for (_, number) in segments.range((timeline, 0)..=(timeline, last)).rev() {
            if let Some((_, end)) = self.range(timeline, self.segment.start_of(*number), timeout).await? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// Returns the start of the first record at or after `from`, and the end of the last valid record. `None`
    /// if there is no record.
    pub(crate) async fn range(
        &self,
        timeline: Timeline,
        from: Lsn,
        timeout: Duration,
    ) -> Result<Option<(Lsn, Lsn)>, WalReadError> {
        // With `--stats`, `pg_waldump` prints only a summary, so it is as fast as the disk. There may be any
        // amount of WAL to read, so `timeout` limits only the time without progress.
        let Some(program) = self.program(timeline, from, Some("--stats")).await? else { return Ok(None) };
        Ok(parse_range(&read_output(&program, timeout).await?))
    }

    /// Builds the `pg_waldump` command that reads all consecutive segment files, starting at `from`. `None`
    /// if there are no such files.
    async fn program(
        &self,
        timeline: Timeline,
        from: Lsn,
        flag: Option<&str>,
    ) -> Result<Option<PgProgram>, ProgramError> {
        let failed = |source| ProgramError::Run { program: self.program.display().to_string(), source };
        let files = self.off_thread(move |it| it.files(timeline, from)).await.map_err(failed)?;
        let Some(SegmentFiles { first, last, end }) = files else {
            return Ok(None);
        };
        let mut program = PgProgram::new(&self.program)
            .option("--path", &self.wal)
            .option("--start", from.to_string())
            .option("--end", end.to_string());
        if let Some(flag) = flag {
            program = program.arg(flag);
        }
        // Pass the name of the first file. Otherwise `pg_waldump` reads the segment size from an arbitrary
        // file, and fails if that file is preallocated and still empty.
        Ok(Some(program.arg(first).arg(last)))
    }

    /// Finds consecutive segment files, beginning with the segment that contains `from`. `None` if that
    /// segment is missing, or is preallocated and still empty.
    ///
    /// `pg_waldump` must be told where the files end. Otherwise it would wait five seconds for the next file
    /// whenever WAL ends at a segment boundary, and that would delay an election.
    fn files(&self, timeline: Timeline, from: Lsn) -> std::io::Result<Option<SegmentFiles>> {
        let first = self.segment.file_name(timeline, from);
        if from >= self.limit || !self.has_header(&first)? {
            return Ok(None);
        }
        let (mut last, mut start) = (first.clone(), self.segment.start(from));
        loop {
            start = Lsn(start.0.saturating_add(self.segment.bytes()));
            let next = self.segment.file_name(timeline, start);
            if start >= self.limit || !self.wal.join(&next).try_exists()? {
                return Ok(Some(SegmentFiles { first, last, end: start.min(self.limit) }));
            }
            last = next;
        }
    }

    /// Whether the file exists and has been written to. A written segment starts with a page's magic number,
    /// which is never zero.
    fn has_header(&self, name: &str) -> std::io::Result<bool> {
        let mut magic = [0; 2];
        let read = std::fs::File::open(self.wal.join(name))
            .and_then(|file| std::os::unix::fs::FileExt::read_exact_at(&file, &mut magic, 0));
        match read {
            Ok(()) => Ok(magic != [0; 2]),
            // A file that is being created may be shorter than a page.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Finds the end of WAL after a primary's clean shutdown. This is the *end* of the shutdown checkpoint
    /// record, whereas the control file has only the record's *start* (P23).
    pub async fn shutdown_end(
        &self,
        control: &ControlData,
        timeout: Duration,
    ) -> Result<Position, WalReadError> {
        if control.state != ClusterState::ShutDown {
            return Err(WalReadError::NotShutDown(control.state.clone()));
        }
        let at = Position { timeline: control.timeline, lsn: control.checkpoint };
        match self.record_at_or_after(at, timeout).await? {
            Some(record)
                if record.start == control.checkpoint
                    && record.description.starts_with("CHECKPOINT_SHUTDOWN") =>
            {
                Ok(Position { timeline: control.timeline, lsn: record.end })
            }
            _ => Err(WalReadError::NoShutdownCheckpoint { at: control.checkpoint }),
        }
    }

    /// Whether the WAL between `replayed` and `received` is only the first part of one record. A partial
    /// record cannot be replayed, so the receive position can stay above the replay position forever (P9).
    ///
    /// A record starts with its length, in four bytes. Until these have arrived, the record is partial. After
    /// that, the length decides. If the length is invalid or the file cannot be read, returns false.
    pub fn is_partial_record(&self, timeline: Timeline, replayed: Lsn, received: Lsn) -> bool {
        let start = self.segment.record_start(replayed);
        if received.0 < start.0 + 4 {
            return true;
        }
        let path = self.wal.join(self.segment.file_name(timeline, start));
        let mut length = [0; 4];
        let read = std::fs::File::open(path).and_then(|file| {
            std::os::unix::fs::FileExt::read_exact_at(&file, &mut length, start.0 % self.segment.bytes())
        });
        // The header of a record has 24 bytes, so a shorter length is invalid.
        let length = u64::from(u32::from_le_bytes(length));
        read.is_ok() && length >= 24 && self.segment.record_end(start, length) > received
    }

    /// Lists the timelines on which WAL may continue after `position`. Each is higher than
    /// `position.timeline` and has a segment file at or after `position.lsn`.
    pub async fn later_timelines(&self, position: Position) -> Result<BTreeSet<Timeline>, WalReadError> {
        let first = self.segment.segment(position.lsn);
        let segments = self.list_segments().await?.into_iter();
        let later = segments.filter(|(timeline, number)| *timeline > position.timeline && *number >= first);
        Ok(later.map(|(timeline, _)| timeline).collect())
    }

    /// The start of the first segment after `position` that belongs to a later timeline.
    pub(crate) async fn first_later_segment(
        &self,
        position: Position,
    ) -> Result<Option<Position>, WalReadError> {
        let starts = self.list_segments().await?.into_iter();
        let mut starts =
            starts.map(|(timeline, number)| Position { timeline, lsn: self.segment.start_of(number) });
        Ok(starts.find(|start| start.timeline > position.timeline && start.lsn > position.lsn))
    }

    async fn list_segments(&self) -> Result<BTreeSet<(Timeline, u64)>, WalReadError> {
        let list = |it: &Self| {
            let mut found = BTreeSet::new();
            for entry in std::fs::read_dir(&it.wal)? {
                found.extend(entry?.file_name().to_str().and_then(|name| it.segment.parse_file_name(name)));
            }
            Ok(found)
        };
        self.off_thread(list).await.map_err(WalReadError::Files)
    }

    pub(crate) async fn off_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let reader = self.clone();
        crate::files::off_thread::run(move || work(&reader)).await
    }
}

/// What `pg_waldump` prints. Reaching the end of the WAL is no failure.
pub(crate) async fn read_output(program: &PgProgram, patience: Duration) -> Result<String, ProgramError> {
    let ended = program.run_to_any_end(|pid| Sample::of_program(pid, patience), |_| {}).await?;
    if !ended.status.success() && !is_end_of_log(&ended.stderr) {
        let (status, stderr) = (ended.status, ended.stderr);
        return Err(ProgramError::Failed { program: program.name(), status, stderr });
    }
    Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
}

fn is_end_of_log(stderr_text: &str) -> bool {
    [
        "could not find a valid record after",
        "error in WAL record at",
        "invalid record length",
        "could not find file",
        "unexpected pageaddr",
        "invalid magic number",
    ]
    .iter()
    .any(|text| stderr_text.contains(text))
        && !stderr_text.contains("Permission denied")
}

/// Parses `WAL statistics between 0/15000B8 and 0/1B358A8:`. The two positions are the start of the first
/// record and the end of the last record.
fn parse_range(text: &str) -> Option<(Lsn, Lsn)> {
    let range = text.lines().find_map(|line| line.strip_prefix("WAL statistics between "))?;
    let (start, end) = range.trim_end_matches(':').split_once(" and ")?;
    Some((start.parse().ok()?, end.parse().ok()?))
}

/// Parses `rmgr: XLOG  len (rec/tot):  114/  114, tx: 0, lsn: 0/01000028, prev 0/00000000, desc: …`.
pub(crate) fn parse_record(line: &str, segment: SegmentSize) -> Option<WalRecord> {
    let rest = line.strip_prefix("rmgr: ")?;
    let (manager, rest) = rest.split_once("len (rec/tot):")?;
    let (lengths, rest) = rest.split_once(", tx:")?;
    let length: u64 = lengths.split_once('/')?.1.trim().parse().ok()?;
    let (_, rest) = rest.split_once("lsn: ")?;
    let (start, rest) = rest.split_once(',')?;
    let start: Lsn = start.trim().parse().ok()?;
    let description = rest.split_once("desc: ").map_or("", |(_, d)| d).to_owned();
    let manager = manager.trim().to_owned();
    let mut end = segment.record_end(start, length);
    // After a segment switch, the rest of the segment is padding.
    if manager == "XLOG" && description.starts_with("SWITCH") {
        end = Lsn(end.0.next_multiple_of(segment.bytes()));
    }
    Some(WalRecord { start, end, manager, description })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_read_and_a_switch_ends_its_segment() {
        let segment = SegmentSize::new(16 << 20).unwrap();
        let record = parse_record(
            "rmgr: XLOG        len (rec/tot):    114/   114, tx:          0, lsn: 0/01000028, prev 0/00000000, desc: CHECKPOINT_SHUTDOWN redo 0/1000028; tli 1",
            segment,
        )
        .unwrap();
        assert_eq!((record.start, record.end), (Lsn(0x0100_0028), Lsn(0x0100_00A0)));
        assert!(record.description.starts_with("CHECKPOINT_SHUTDOWN"));
        let switch = parse_record(
            "rmgr: XLOG        len (rec/tot):     24/    24, tx:          0, lsn: 0/02000110, prev 0/020000D8, desc: SWITCH ",
            segment,
        )
        .unwrap();
        assert_eq!(switch.end, Lsn(0x0300_0000));
        assert_eq!(parse_record("pg_waldump: error", segment), None);
    }

    #[tokio::test]
    async fn p9_a_partial_record_differs_from_a_complete_one() {
        let data = tempfile::tempdir().unwrap();
        std::fs::create_dir(data.path().join("pg_wal")).unwrap();
        let segment = SegmentSize::new(1 << 20).unwrap();
        let reader =
            WalReader { program: "x".into(), wal: data.path().join("pg_wal"), segment, limit: Lsn(u64::MAX) };
        let at = Lsn((1 << 20) + 4096);
        let mut content = vec![0; 1 << 20];
        content[4096..4100].copy_from_slice(&100_u32.to_le_bytes());
        std::fs::write(reader.wal.join(segment.file_name(Timeline(1), at)), content).unwrap();
        assert!(reader.is_partial_record(Timeline(1), at, Lsn(at.0 + 99)));
        assert!(!reader.is_partial_record(Timeline(1), at, Lsn(at.0 + 104)));
        assert!(!reader.is_partial_record(Timeline(1), Lsn(at.0 + 104), Lsn(at.0 + 200)), "no length there");
        assert!(!reader.is_partial_record(Timeline(2), at, Lsn(at.0 + 50)), "no such file");
        let later = reader.later_timelines(Position { timeline: Timeline(0), lsn: at }).await.unwrap();
        assert_eq!(later.into_iter().collect::<Vec<_>>(), [Timeline(1)]);
    }

    #[test]
    fn the_range_that_was_read_is_found() {
        let text = "\nWAL statistics between 0/15000B8 and 0/1B358A8:\nType  N\n";
        assert_eq!(parse_range(text), Some((Lsn(0x0150_00B8), Lsn(0x01B3_58A8))));
        assert_eq!(parse_range("first record is after 0/1500000"), None);
    }

    #[test]
    fn only_known_messages_mean_the_end_of_wal() {
        assert!(is_end_of_log("pg_waldump: error: could not find a valid record after 0/3000060"));
        assert!(is_end_of_log("pg_waldump: error: error in WAL record at 0/1: invalid record length at 0/2"));
        assert!(!is_end_of_log("pg_waldump: error: could not open file \"x\": Permission denied"));
        assert!(!is_end_of_log("exec format error"));
    }
}
