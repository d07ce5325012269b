//! Reads which clusters have directories in a repository, and describes them for a user who must choose.

use std::fmt;

use anyhow::{Context as _, ensure};
use backup::{DirectoryName, PgBackRest, backup_time, is_plain_name};
use futures::{StreamExt as _, TryStreamExt as _};

/// Each directory takes a few requests, so their number is limited.
const MAX_DIRECTORIES: usize = 1000;
const READ_AT_ONCE: usize = 4;
/// A condition has room for the description of this many directories.
const MAX_DESCRIBED: usize = 4;

/// The directory of one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Directory {
    pub(crate) uid: String,
    pub(crate) name: Option<DirectoryName>,
    /// The label of the last complete backup.
    pub(crate) last_backup: Option<String>,
    /// Read only for the directories of the [`Owner`] that asks, and for one that is to be restored.
    pub(crate) last_segment: Option<String>,
}

/// The namespace and the name of a PostgresCluster, which stay the same when it is created again.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Owner<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) cluster: &'a str,
}

impl Directory {
    pub(crate) fn belongs_to(&self, owner: Owner<'_>) -> bool {
        self.name.as_ref().is_some_and(|it| it.namespace == owner.namespace && it.cluster == owner.cluster)
    }

    pub(crate) fn was_taken_from(&self, owner: Owner<'_>) -> bool {
        let former = format!("{}/{}", owner.namespace, owner.cluster);
        !self.belongs_to(owner) && self.name.as_ref().is_some_and(|it| it.former_owners.contains(&former))
    }

    pub(crate) fn backup_time(&self) -> Option<&str> {
        backup_time(self.last_backup.as_deref()?)
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (", self.uid)?;
        match &self.name {
            Some(name) => write!(f, "{}/{}", name.namespace, name.cluster)?,
            None => f.write_str("no name")?,
        }
        if let Some(from) = self.name.as_ref().and_then(|name| name.restored_from.as_ref()) {
            match from.former_major {
                Some(major) => write!(f, ", upgraded from PostgreSQL {major} in {}", from.cluster_uid)?,
                None => write!(f, ", restored from {}", from.cluster_uid)?,
            }
        }
        let time = self.backup_time().map(|time| jiff::civil::DateTime::strptime("%Y%m%d-%H%M%S", time));
        match time {
            Some(Ok(time)) => write!(f, ", last backup {time}Z)"),
            Some(Err(_)) => f.write_str(", last backup at an unknown time)"),
            None => f.write_str(", no backup)"),
        }
    }
}

/// The entries of `parent` that can be the directories of clusters.
pub(crate) async fn list(parent: &PgBackRest) -> anyhow::Result<Vec<String>> {
    Ok(parent.list().await?.into_iter().filter(|name| is_plain_name(name)).collect())
}

/// Fails unless the store answers every request, because a directory that is left out may be the newest.
pub(crate) async fn read_all(parent: &PgBackRest, owner: Owner<'_>) -> anyhow::Result<Vec<Directory>> {
    let uids = list(parent).await?;
    ensure!(
        uids.len() <= MAX_DIRECTORIES,
        "the repository has more than {MAX_DIRECTORIES} directories; give this cluster a prefix of its own"
    );
    let reads = futures::stream::iter(uids).map(|uid| async move {
        let directory = read(parent.below(&uid), &uid, owner).await;
        directory.with_context(|| format!("the directory {uid} cannot be read"))
    });
    let all: Vec<_> = reads.buffered(READ_AT_ONCE).try_collect().await?;
    Ok(all.into_iter().flatten().collect())
}

/// Returns `None` for a directory that no cluster uses, such as the prefix of other clusters.
async fn read(files: PgBackRest, uid: &str, owner: Owner<'_>) -> Result<Option<Directory>, backup::Error> {
    let name = files.read_name().await?;
    if name.is_none() && !files.is_prepared().await? {
        return Ok(None);
    }
    let last_backup = files.last_backup_label().await?;
    let mut directory = Directory { uid: uid.to_owned(), name, last_backup, last_segment: None };
    if directory.belongs_to(owner) {
        directory.last_segment = files.last_listed_segment().await?;
    }
    Ok(Some(directory))
}

/// Lists the directories of `owner` first, and among equals those with the newest backups.
pub(crate) fn describe<'a>(all: impl IntoIterator<Item = &'a Directory>, owner: Owner<'_>) -> String {
    let mut all: Vec<&Directory> = all.into_iter().collect();
    all.sort_by_key(|it| std::cmp::Reverse((it.belongs_to(owner), it.backup_time().map(str::to_owned))));
    let mut parts: Vec<String> = all.iter().take(MAX_DESCRIBED).map(ToString::to_string).collect();
    if all.len() > MAX_DESCRIBED {
        for directory in &all {
            tracing::info!(%directory, "the repository has this directory");
        }
        parts.push(format!("and {} more, which the member's log lists", all.len() - MAX_DESCRIBED));
    }
    parts.join(", ")
}
