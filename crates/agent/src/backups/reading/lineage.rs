//! Finds the directories that hold a database's history from before its sites changed roles.
//!
//! Each takeover begins a directory. A replaced site may have written on in its own, even on a timeline with
//! the same ID as its successor's. So only the signed start notices tell which part belongs to the history.

use backup::{BackupInfo, Info, PgBackRest, SiteFileContent};
use ha::site::{Ancestor, Notices, StartNotice};
use ha::{BackupDirectory, Position, Timeline};

/// The directory of an earlier tenure.
pub(crate) struct EarlierDirectory {
    pub(crate) repository: PgBackRest,
    /// The history leaves this directory here.
    pub(crate) fork: Position,
    /// This lists only the backups that end before the fork.
    pub(crate) info: Info,
}

/// Walks from a directory to ever older ones.
pub(crate) struct Lineage {
    /// The parent of all directories.
    root: PgBackRest,
    /// The directory that was visited last.
    reached: BackupDirectory,
    /// The lowest fork so far. A promoted copy may end before its own tenure began.
    limit: Option<Position>,
    /// The unvisited ancestors in the last notice that was read, the oldest first.
    ancestors: Vec<Ancestor>,
}

impl Lineage {
    pub(crate) fn new(root: PgBackRest, directory: &str) -> Self {
        Self { root, reached: BackupDirectory::parse(directory), limit: None, ancestors: Vec::new() }
    }

    /// Goes to the previous directory, and returns its fork.
    async fn step_back(&mut self) -> anyhow::Result<Option<Position>> {
        // A notice names only the last few ancestors. The notice of the oldest one names further ones.
        if self.ancestors.is_empty() {
            self.ancestors = read_ancestors(&self.root, &self.reached).await?;
        }
        let previous = self.ancestors.pop().filter(|it| it.tenure.number < self.reached.tenure);
        let Some(ancestor) = previous else { return Ok(None) };
        self.limit = Some(self.limit.map_or(ancestor.fork, |limit| limit.min(ancestor.fork)));
        self.reached = ancestor.tenure.directory();
        Ok(self.limit)
    }

    /// Skips directories without WAL, because users delete them in any order.
    pub(crate) async fn read_previous(&mut self) -> anyhow::Result<Option<EarlierDirectory>> {
        while let Some(fork) = self.step_back().await? {
            let repository = self.root.below(&self.reached.to_string());
            let mut info = repository.info().await?;
            if info.last_segment().is_some() {
                info.backup.retain(|backup| end_of(backup).is_ok_and(|end| end <= fork));
                return Ok(Some(EarlierDirectory { repository, fork, info }));
            }
        }
        Ok(None)
    }

    /// The earlier directory to which this timeline was written, if it is from before a takeover.
    pub(crate) async fn find_owner(mut self, timeline: Timeline) -> anyhow::Result<Option<String>> {
        let mut owner = None;
        while self.step_back().await?.is_some_and(|fork| timeline <= fork.timeline) {
            owner = Some(self.reached.to_string());
        }
        Ok(owner)
    }
}

/// Searches all groups, because a restored copy has no `spec.site`.
async fn read_ancestors(root: &PgBackRest, directory: &BackupDirectory) -> anyhow::Result<Vec<Ancestor>> {
    if directory.tenure == 1 || directory.upgraded_to.is_some() {
        return Ok(Vec::new());
    }
    let folder_prefix = format!("{}-", directory.cluster_uid);
    for group in root.list_groups().await? {
        let mut folders = root.list_site_folders(&group).await?;
        folders.retain(|folder| folder.starts_with(&folder_prefix));
        for folder in &folders {
            let start = read_start_notice(root, &group, folder, directory.tenure).await?;
            if let Some(start) = start.filter(|it| it.tenure.directory() == *directory) {
                return Ok(start.ancestors);
            }
        }
    }
    Ok(Vec::new())
}

/// The file of a tenure's end repeats its start, so either will do.
async fn read_start_notice(
    root: &PgBackRest,
    group: &str,
    folder: &str,
    tenure: u16,
) -> anyhow::Result<Option<StartNotice>> {
    let name_prefix = format!("{tenure:05}-");
    for file in root.list_site_files(group, folder).await? {
        if file.name.starts_with(&name_prefix)
            && let SiteFileContent::Genuine(text) = root.read_site_file(group, &file).await?
        {
            return Ok(Some(serde_json::from_str::<Notices>(&text)?.start));
        }
    }
    Ok(None)
}

pub(crate) fn end_of(backup: &BackupInfo) -> anyhow::Result<Position> {
    let Some(timeline) = backup.archive.stop.as_deref().and_then(Timeline::of_wal_file) else {
        anyhow::bail!("the backup does not name its last WAL segment")
    };
    Ok(Position { timeline, lsn: backup.lsn.stop.parse()? })
}
