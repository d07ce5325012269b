//! Parses `pgbackrest info --output=json`, the only source of information about a repository's contents.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::error_text::summarise;
use crate::repository::BackupKind;

/// The backups and archived WAL of one cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct Info {
    /// The archived WAL: one range for each PostgreSQL version, oldest first.
    #[serde(default)]
    pub archive: Vec<ArchiveInfo>,
    /// The backups, oldest first.
    #[serde(default)]
    pub backup: Vec<BackupInfo>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ArchiveInfo {
    /// The name of the directory with this WAL, such as `17-1`.
    pub id: String,
    /// The file name of the first segment, or `None` while nothing is archived.
    pub min: Option<String>,
    pub max: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct BackupInfo {
    /// The backup's name, such as `20261224-150150F`.
    pub label: String,
    #[serde(rename = "type")]
    pub kind: BackupKind,
    /// The minimum range of WAL segments that a restore needs.
    pub archive: Range,
    pub timestamp: Timestamps,
    /// The WAL that a restore has to replay to become consistent.
    pub lsn: LsnRange,
    /// Whether the backup found pages with wrong checksums.
    #[serde(default)]
    pub error: Option<bool>,
    pub info: Sizes,
    /// The pgBackRest version that made the backup.
    pub backrest: PgBackRestVersion,
    /// The annotations that were passed to [`crate::PgBackRest::back_up`].
    #[serde(default)]
    pub annotation: Option<BTreeMap<String, String>>,
}

/// A range of WAL segments, given by the file names of its first and last segment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct Range {
    pub start: Option<String>,
    pub stop: Option<String>,
}

/// When a backup began and ended, in seconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct Timestamps {
    pub start: i64,
    pub stop: i64,
}

/// The WAL positions at which a backup began and ended, such as `0/C00028`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct LsnRange {
    pub start: String,
    pub stop: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct Sizes {
    /// The size of the database in bytes.
    pub size: u64,
    pub repository: Stored,
}

/// The size of a backup in the repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct Stored {
    /// The bytes that this backup added to the repository.
    pub delta: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct PgBackRestVersion {
    /// For example `2.60.0`.
    pub version: String,
}

/// The output of `pgbackrest info` for one cluster.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct InfoOutput {
    #[serde(flatten)]
    info: Info,
    #[serde(default)]
    repo: Vec<RepositoryEntry>,
    #[serde(default)]
    status: Activity,
}

/// The pgBackRest operations that run on this machine.
#[derive(Debug, Default, Deserialize)]
struct Activity {
    #[serde(default)]
    lock: Locks,
}

#[derive(Debug, Default, Deserialize)]
struct Locks {
    #[serde(default)]
    backup: BackupProgress,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
struct BackupProgress {
    size: u64,
    size_cplt: u64,
}

#[derive(Debug, Deserialize)]
struct RepositoryEntry {
    status: RepositoryHealth,
}

#[derive(Debug, Deserialize)]
struct RepositoryHealth {
    code: u32,
    message: String,
}

/// The status code in the JSON output for an unreadable repository. `pgbackrest info` still exits with 0.
const UNREADABLE: u32 = 99;

impl InfoOutput {
    /// Parses the output, which is a list with one entry per stanza (pgBackRest's name for a cluster). We ask
    /// for a single stanza, so only the first entry is used.
    pub(crate) fn parse(answer: &[u8]) -> Result<Self, serde_json::Error> {
        // With a wrong encryption key, pgBackRest's error message quotes garbage. Replace invalid UTF-8 and
        // control characters, which the JSON parser would refuse.
        let text = String::from_utf8_lossy(answer).replace(char::is_control, " ");
        let stanzas: Vec<Self> = serde_json::from_str(&text)?;
        Ok(stanzas.into_iter().next().unwrap_or_default())
    }

    /// The progress of the running backup in percent, or `None` if no backup is copying files yet.
    pub(crate) fn percent(&self) -> Option<u8> {
        let BackupProgress { size, size_cplt } = self.status.lock.backup;
        let percent = size_cplt.saturating_mul(100).checked_div(size)?;
        Some(u8::try_from(percent).unwrap_or(100).min(100))
    }

    /// The error says why the repository is unreadable.
    pub(crate) fn into_info(self) -> Result<Info, String> {
        let unreadable = self.repo.iter().find(|repository| repository.status.code == UNREADABLE);
        let Some(unreadable) = unreadable else { return Ok(self.info) };
        Err(summarise(&unreadable.status.message))
    }
}

impl Info {
    /// The major version of PostgreSQL that the backups are of. `None` if the repository is empty.
    pub fn major_version(&self) -> Option<u16> {
        self.archive.last()?.id.split_once('-')?.0.parse().ok()
    }

    /// Enough to list the archive of a directory that has had one major version, without asking the store.
    pub fn of_major(major: u16) -> Self {
        Self {
            archive: vec![ArchiveInfo { id: format!("{major}-1"), min: None, max: None }],
            backup: Vec::new(),
        }
    }

    pub fn last_backup(&self) -> Option<&BackupInfo> {
        self.backup.last()
    }

    /// The file name of the last archived WAL segment on the newest timeline.
    pub fn last_segment(&self) -> Option<&str> {
        self.archive.last()?.max.as_deref()
    }

    /// The newest timeline in the archive. It is the first 8 hex digits of the last segment's file name.
    pub fn newest_timeline(&self) -> Option<u32> {
        u32::from_str_radix(self.last_segment()?.get(..8)?, 16).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(answer: &str) -> Info {
        InfoOutput::parse(answer.as_bytes()).unwrap().into_info().unwrap()
    }

    #[test]
    fn an_unreadable_repository_is_not_an_empty_one() {
        let answer = r#"[{"archive":[],"backup":[],"repo":[{"key":1,"status":{"code":99,
            "message":"[ProtocolError] HTTP request failed with 403 (Forbidden):\n*** Path/Query ***:"}}]}]"#;
        let refused = InfoOutput::parse(answer.as_bytes()).unwrap().into_info();
        assert_eq!(refused, Err("HTTP request failed with 403 (Forbidden)".to_owned()));
        let garbled = br#"[{"repo":[{"status":{"code":99,"message":"[FormatError] unable to load info file 'x': ?"}}]}]"#;
        let garbled: Vec<u8> = garbled
            .iter()
            .flat_map(|byte| if *byte == b'?' { vec![0xd4, 1, 0xff] } else { vec![*byte] })
            .collect();
        assert!(
            InfoOutput::parse(&garbled)
                .unwrap()
                .into_info()
                .unwrap_err()
                .starts_with("unable to load info file")
        );
    }

    #[test]
    fn backups_and_archive_are_read() {
        let answer = r#"[{"archive":[{"database":{"id":1,"repo-key":1},"id":"15-1","max":"0000001200000000000000A3",
            "min":"000000010000000000000002"}],"backup":[{"archive":{"start":"000000010000000000000003",
            "stop":"000000010000000000000003"},"backrest":{"format":5,"version":"2.60.0"},"database":{"id":1,"repo-key":1},
            "error":false,"info":{"delta":23000810,"repository":{"delta":2846480},"size":23000810},
            "label":"20261224-150150F","lsn":{"start":"0/C00028","stop":"0/C00100"},"prior":null,"reference":null,
            "timestamp":{"start":1798124510,"stop":1798124513},"type":"full"}],"cipher":"aes-256-cbc","name":"postgres"}]"#;
        let info = parse(answer);
        let last = info.last_backup().unwrap();
        assert_eq!((last.label.as_str(), last.kind), ("20261224-150150F", BackupKind::Full));
        assert_eq!(last.archive.start.as_deref(), Some("000000010000000000000003"));
        assert_eq!(last.info.repository.delta, 2_846_480);
        assert_eq!((last.info.size, last.timestamp.stop), (23_000_810, 1_798_124_513));
        assert_eq!(last.backrest.version, "2.60.0");
        assert_eq!(info.newest_timeline(), Some(0x12));
    }

    #[test]
    fn progress_is_reported_while_files_are_copied() {
        let percent = |lock: &str| {
            let answer = format!(
                r#"[{{"name":"postgres","status":{{"code":0,"lock":{{"backup":{lock}}},"message":"ok"}}}}]"#
            );
            InfoOutput::parse(answer.as_bytes()).unwrap().percent()
        };
        assert_eq!(percent(r#"{"held":false}"#), None);
        assert_eq!(percent(r#"{"held":true,"size":23000810,"size-cplt":9000000}"#), Some(39));
        assert_eq!(percent(r#"{"held":true,"size":5,"size-cplt":9}"#), Some(100));
    }

    #[test]
    fn an_empty_repository_has_nothing() {
        let answer = r#"[{"archive":[],"backup":[],"name":"postgres","status":{"code":1,"message":"missing stanza path"}}]"#;
        let info = parse(answer);
        assert_eq!((info.last_backup(), info.newest_timeline()), (None, None));
        assert_eq!(parse("[]"), Info::default());
        let without_wal = r#"[{"archive":[{"id":"15-1","min":null,"max":null}],"backup":[]}]"#;
        assert_eq!(parse(without_wal).last_segment(), None);
    }
}
