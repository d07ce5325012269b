//! Reads the control file of a data directory with `pg_controldata`, whether a server runs or not. A missing
//! or unreadable field is an error.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use ha::{Lsn, Position, Timeline};

use crate::command::program::{PgProgram, ProgramError};
use crate::files::binaries::Binaries;
use crate::wal::{PAGE, SegmentSize};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterState {
    StartingUp,
    /// A primary that was stopped cleanly.
    ShutDown,
    /// A standby that was stopped cleanly.
    ShutDownInRecovery,
    ShuttingDown,
    InCrashRecovery,
    /// A standby that is running or was killed.
    InArchiveRecovery,
    /// A primary that is running or was killed.
    InProduction,
    /// A state that only a newer PostgreSQL knows.
    Other(String),
}

impl ClusterState {
    pub fn is_clean(&self) -> bool {
        matches!(self, Self::ShutDown | Self::ShutDownInRecovery)
    }

    /// Whether the server last ran in archive recovery, as a standby does. Crash recovery does not count.
    pub fn is_standby(&self) -> bool {
        matches!(self, Self::ShutDownInRecovery | Self::InArchiveRecovery)
    }

    fn parse(text: &str) -> Self {
        match text {
            "starting up" => Self::StartingUp,
            "shut down" => Self::ShutDown,
            "shut down in recovery" => Self::ShutDownInRecovery,
            "shutting down" => Self::ShuttingDown,
            "in crash recovery" => Self::InCrashRecovery,
            "in archive recovery" => Self::InArchiveRecovery,
            "in production" => Self::InProduction,
            other => Self::Other(other.to_owned()),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControlData {
    /// Identifies the database cluster. All its clones have the same value.
    pub system_identifier: u64,
    pub state: ClusterState,
    /// The *start* of the latest checkpoint record (P23).
    pub checkpoint: Lsn,
    /// The position from which recovery starts.
    pub redo: Lsn,
    /// The timeline of the latest checkpoint. After a promotion, this stays the old timeline until the first
    /// checkpoint (P22). To see whether a promotion has completed, use [`ControlData::reached`].
    pub timeline: Timeline,
    /// The position up to which a standby must recover to be consistent.
    pub minimum_recovery_end: Option<Position>,
    /// Whether the directory was copied from a running server, and recovery has not made it consistent yet.
    pub backup_pending: bool,
    pub segment: SegmentSize,
    pub checksums: bool,
    pub wal_log_hints: bool,
    /// Parameters that must not be lower on a standby than on its primary, such as `max_connections`. Maps
    /// each name to the value that the last primary used (P19).
    pub standby_floors: BTreeMap<String, u64>,
}

impl ControlData {
    /// The timeline that the server will be on after its next start.
    ///
    /// A promotion is complete once its end-of-recovery record is written. `minimum_recovery_end` then has
    /// the new timeline, but the latest checkpoint may have the old one for minutes. So this returns the
    /// higher of the two timelines, which is also what PostgreSQL's crash recovery uses.
    /// `tests/servers/planted_files.rs` tests a crash before and after that record.
    pub fn reached(&self) -> Timeline {
        self.minimum_recovery_end.map_or(self.timeline, |minimum| minimum.timeline.max(self.timeline))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ControlDataError {
    #[error("cannot read the control file")]
    Run(#[from] ProgramError),
    #[error("pg_controldata printed no valid {field}: {value:?}")]
    Field { field: &'static str, value: Option<String> },
}

pub async fn read(
    binaries: &Binaries,
    data: &Path,
    timeout: Duration,
) -> Result<ControlData, ControlDataError> {
    parse(&print(binaries, data, timeout).await?)
}

/// Reads the secret from which PostgreSQL derives the salts that it shows for unknown roles. All clones of a
/// data directory share it. It is no part of [`ControlData`], which may be logged.
pub async fn read_mock_nonce(
    binaries: &Binaries,
    data: &Path,
    timeout: Duration,
) -> Result<Vec<u8>, ControlDataError> {
    const FIELD: &str = "Mock authentication nonce";
    const BYTES: usize = 32;
    let text = print(binaries, data, timeout).await?;
    let digits = text.lines().find_map(|line| line.strip_prefix(FIELD)?.strip_prefix(':'));
    let nonce = digits.and_then(|digits| hex::decode(digits.trim()).ok());
    nonce.filter(|nonce| nonce.len() == BYTES).ok_or(ControlDataError::Field { field: FIELD, value: None })
}

async fn print(binaries: &Binaries, data: &Path, timeout: Duration) -> Result<String, ControlDataError> {
    let program = PgProgram::new(binaries.program("pg_controldata")).option("-D", data);
    let finished = program.run(timeout, |_| {}).await?;
    Ok(String::from_utf8_lossy(&finished.stdout).into_owned())
}

/// Parses the output of `pg_controldata` in the C locale.
pub fn parse(text: &str) -> Result<ControlData, ControlDataError> {
    let fields: BTreeMap<&str, &str> =
        text.lines().filter_map(|l| l.split_once(':')).map(|(k, v)| (k.trim(), v.trim())).collect();
    let wrong = |field| ControlDataError::Field { field, value: fields.get(field).map(|v| (*v).to_owned()) };
    let get = |field: &'static str| fields.get(field).copied().ok_or_else(|| wrong(field));
    let lsn = |field| get(field)?.parse::<Lsn>().map_err(|_| wrong(field));
    let number = |field| get(field)?.parse::<u64>().map_err(|_| wrong(field));
    let timeline = |field| get(field)?.parse::<u32>().map(Timeline).map_err(|_| wrong(field));

    if number("WAL block size")? != PAGE {
        return Err(wrong("WAL block size"));
    }
    let minimum = lsn("Minimum recovery ending location")?;
    let minimum_recovery_end = if minimum == Lsn(0) {
        None
    } else {
        Some(Position { timeline: timeline("Min recovery ending loc's timeline")?, lsn: minimum })
    };
    let mut standby_floors = BTreeMap::new();
    for (parameter, field) in [
        ("max_connections", "max_connections setting"),
        ("max_worker_processes", "max_worker_processes setting"),
        ("max_wal_senders", "max_wal_senders setting"),
        ("max_prepared_transactions", "max_prepared_xacts setting"),
        ("max_locks_per_transaction", "max_locks_per_xact setting"),
    ] {
        standby_floors.insert(parameter.to_owned(), number(field)?);
    }
    Ok(ControlData {
        system_identifier: number("Database system identifier")?,
        state: ClusterState::parse(get("Database cluster state")?),
        checkpoint: lsn("Latest checkpoint location")?,
        redo: lsn("Latest checkpoint's REDO location")?,
        timeline: timeline("Latest checkpoint's TimeLineID")?,
        minimum_recovery_end,
        backup_pending: lsn("Backup start location")? != Lsn(0)
            || get("End-of-backup record required")? != "no",
        segment: SegmentSize::new(number("Bytes per WAL segment")?)
            .ok_or_else(|| wrong("Bytes per WAL segment"))?,
        checksums: number("Data page checksum version")? != 0,
        wal_log_hints: get("wal_log_hints setting")? == "on",
        standby_floors,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = "\
Database system identifier:           7415519362331337101
Database cluster state:               in archive recovery
Latest checkpoint location:           0/3000060
Latest checkpoint's REDO location:    0/3000028
Latest checkpoint's TimeLineID:       2
Minimum recovery ending location:     0/30000D8
Min recovery ending loc's timeline:   2
Backup start location:                0/0
Backup end location:                  0/0
End-of-backup record required:        no
wal_log_hints setting:                on
max_connections setting:              100
max_worker_processes setting:         16
max_wal_senders setting:              20
max_prepared_xacts setting:           0
max_locks_per_xact setting:           64
WAL block size:                       8192
Bytes per WAL segment:                16777216
Data page checksum version:           1
";

    #[test]
    fn the_control_file_is_read() {
        let control = parse(SAMPLE).unwrap();
        assert_eq!(control.state, ClusterState::InArchiveRecovery);
        assert_eq!(control.timeline, Timeline(2));
        assert_eq!(
            control.minimum_recovery_end,
            Some(Position { timeline: Timeline(2), lsn: Lsn(0x0300_00D8) })
        );
        assert_eq!(control.reached(), Timeline(2));
        assert!(control.checksums && control.wal_log_hints && !control.backup_pending);
        let copied =
            SAMPLE.replace("Backup start location:                0/0", "Backup start location:  0/28");
        assert!(parse(&copied).unwrap().backup_pending);
        assert_eq!(control.standby_floors.get("max_wal_senders"), Some(&20));
    }

    #[test]
    fn a_promotion_is_reached_before_its_first_checkpoint() {
        let promoted = SAMPLE.replace("loc's timeline:   2", "loc's timeline:   7");
        assert_eq!(parse(&promoted).unwrap().reached(), Timeline(7));
        // After its first checkpoint, a primary has no minimum recovery end.
        let later = SAMPLE.replace("location:     0/30000D8", "location:     0/0");
        assert_eq!(parse(&later).unwrap().reached(), Timeline(2));
    }

    #[test]
    fn a_missing_field_is_an_error_not_a_zero() {
        let text = SAMPLE.replace("Latest checkpoint's TimeLineID:       2\n", "");
        assert!(matches!(
            parse(&text),
            Err(ControlDataError::Field { field: "Latest checkpoint's TimeLineID", value: None })
        ));
    }
}
