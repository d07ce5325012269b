//! What a cluster's directory shows without its key: its name, its last backup and the end of its archive.
//!
//! pgBackRest has no command that stores an arbitrary file, and it encrypts all files of a repository or none.
//! So the name is archived in a second, unencrypted repository below the directory, which holds nothing else.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::archive::{DIRECTORY_NAME, SEGMENT_NAME, segment_of};
use crate::configuration::STANZA;
use crate::error::Error;
use crate::repository::{PgBackRest, SHORT_TIMEOUT};
use crate::stanza::PARTS;

const NAME_REPOSITORY: &str = "name";
const NAME_FILE: &str = "cluster.json";
/// A larger file is not downloaded, and does not count as a name.
const MAX_NAME_BYTES: u64 = 4096;
const FORMAT: u32 = 1;

/// Whose backups a directory holds. Stores keep this as JSON, so a new field needs a serde default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DirectoryName {
    pub namespace: String,
    pub cluster: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_from: Option<RestoredFrom>,
    /// The earlier names of the directory, each as `namespace/cluster`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub former_owners: BTreeSet<String>,
}

/// The directory from which a cluster's data was restored, or to which it wrote before a major upgrade.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoredFrom {
    pub cluster_uid: String,
    /// Where that directory's archive ended after the restore. A later segment shows that its cluster ran on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_segment: Option<String>,
    /// Whether the restore had a target, and so may have left out writes on purpose.
    #[serde(default)]
    pub to_target: bool,
    /// That target, which is only compared with that of a later restore. Agents before revision 6 omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<serde_json::Value>,
    /// The major version of that directory, if the data was upgraded instead of restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_major: Option<u16>,
    /// Whether this cluster has taken over from that one, as its partner site.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub took_over: bool,
}

#[derive(Serialize, Deserialize)]
struct NameFile {
    format: u32,
    #[serde(flatten)]
    name: DirectoryName,
}

impl DirectoryName {
    /// Whoever can write to the store can write this file, and its texts appear in conditions. So anything but
    /// plain names is refused.
    fn parse(content: &[u8]) -> Option<Self> {
        let NameFile { format, name } = serde_json::from_slice(content).ok()?;
        let source = name.restored_from.iter().map(|from| &from.cluster_uid);
        let is_plain = [&name.namespace, &name.cluster].into_iter().chain(source).all(|it| is_plain_name(it));
        (format == FORMAT && is_plain).then_some(name)
    }
}

/// Whether `text` can be a namespace, a cluster's name or a cluster's UID.
pub fn is_plain_name(text: &str) -> bool {
    (1..=63).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

impl PgBackRest {
    /// Returns `None` if the store answers that the directory has no valid name.
    pub async fn read_name(&self) -> Result<Option<DirectoryName>, Error> {
        let (repository, archive) = (self.name_repository(), format!("archive/{STANZA}"));
        let entries = repository.with_tree(Some(&archive), |tree| tree).await?;
        let found = entries.iter().rfind(|(path, entry)| {
            path.split_once('/').is_some_and(|(id, file)| is_plain_name(id) && file == NAME_FILE)
                && entry.size.is_some_and(|size| size <= MAX_NAME_BYTES)
        });
        let Some((path, _)) = found else { return Ok(None) };
        let file = format!("{archive}/{path}");
        Ok(DirectoryName::parse(&repository.run_command("repo-get", &[file.into()], SHORT_TIMEOUT).await?))
    }

    /// Replaces the directory's name. The server's data directory must exist.
    pub async fn write_name(&self, name: &DirectoryName) -> Result<(), Error> {
        let text = serde_json::json!(NameFile { format: FORMAT, name: name.clone() }).to_string();
        let (repository, file) = (self.name_repository(), self.write_local(NAME_FILE, &text)?);
        repository.create_stanza().await?;
        repository.run_command("archive-push", &[file.into()], SHORT_TIMEOUT).await.map(drop)
    }

    /// The size of all files below this repository's path.
    pub async fn used_bytes(&self) -> Result<u64, Error> {
        self.with_tree(None, |tree| tree.values().filter_map(|it| it.size).fold(0, u64::saturating_add)).await
    }

    fn name_repository(&self) -> Self {
        self.below(NAME_REPOSITORY).unencrypted()
    }

    /// Whether a cluster has prepared this directory for its WAL and backups.
    pub async fn is_prepared(&self) -> Result<bool, Error> {
        Ok(self.list().await?.iter().any(|entry| PARTS.contains(&entry.as_str())))
    }

    /// The label of the last complete backup. A backup's directory has that name, and gets its manifest when
    /// the backup is complete.
    pub async fn last_backup_label(&self) -> Result<Option<String>, Error> {
        let directory = format!("backup/{STANZA}");
        let mut labels = self.list_directory(&directory).await?;
        labels.retain(|label| backup_time(label).is_some());
        labels.sort_by(|one, other| backup_time(other).cmp(&backup_time(one)));
        for label in labels {
            let files = self.list_directory(&format!("{directory}/{label}")).await?;
            if files.iter().any(|file| file == "backup.manifest") {
                return Ok(Some(label));
            }
        }
        Ok(None)
    }

    /// Like [`crate::Info::last_segment`], but needs no key.
    pub async fn last_listed_segment(&self) -> Result<Option<String>, Error> {
        let (archive, mut last) = (format!("archive/{STANZA}"), None);
        for id in self.list_directory(&archive).await?.iter().filter(|id| is_plain_name(id)) {
            let mut directories = self.list_directory(&format!("{archive}/{id}")).await?;
            directories.retain(|name| is_hex(name, DIRECTORY_NAME));
            directories.sort();
            for directory in directories.iter().rev() {
                let files = self.list_directory(&format!("{archive}/{id}/{directory}")).await?;
                let segments = files.iter().filter_map(|file| segment_of(file));
                if let Some(found) = segments.filter(|it| is_hex(it, SEGMENT_NAME)).max() {
                    last = last.max(Some(found));
                    break;
                }
            }
        }
        Ok(last)
    }
}

pub(crate) fn is_hex(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// When the backup with this label began, in UTC, such as `20261224-150150`. `None` if it is no label.
pub fn backup_time(label: &str) -> Option<&str> {
    let shape: String = label.chars().map(|it| if it.is_ascii_digit() { '0' } else { it }).collect();
    match shape.strip_prefix("00000000-000000F")? {
        "" | "_00000000-000000D" | "_00000000-000000I" => label.get(label.len() - 16..label.len() - 1),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;

    #[test]
    fn released_names_are_read_and_written_unchanged() {
        for sample in samples::samples("directory-names") {
            let name = DirectoryName::parse(samples::text(&sample).as_bytes()).unwrap();
            let today = serde_json::to_value(NameFile { format: FORMAT, name }).unwrap();
            assert_eq!(today, samples::read::<serde_json::Value>(&sample), "{}", sample.display());
        }
    }

    #[test]
    fn only_plain_names_are_taken_from_the_store() {
        let stored = r#"{"format":1,"namespace":"shop","cluster":"pg","later":1,
            "restoredFrom":{"clusterUid":"a-1","lastSegment":"000000010000000000000003","toTarget":true}}"#;
        let name = DirectoryName::parse(stored.as_bytes()).unwrap();
        assert_eq!((&*name.namespace, &*name.cluster), ("shop", "pg"));
        assert!(name.restored_from.is_some_and(|from| from.cluster_uid == "a-1" && from.to_target));
        let long = "p".repeat(64);
        for (right, wrong) in
            [(":1,\"n", ":2,\"n"), ("shop", "run this\\n"), ("pg", &long), ("a-1", "../a"), ("}}", "")]
        {
            assert_eq!(DirectoryName::parse(stored.replace(right, wrong).as_bytes()), None, "{wrong}");
        }
    }

    #[test]
    fn a_label_ends_with_the_time_of_its_backup() {
        assert_eq!(backup_time("20261224-150150F"), Some("20261224-150150"));
        assert_eq!(backup_time("20261224-150150F_20261225-010000I"), Some("20261225-010000"));
        for other in ["backup.info", "latest", "20261224-150150F and more", ""] {
            assert_eq!(backup_time(other), None);
        }
    }
}
