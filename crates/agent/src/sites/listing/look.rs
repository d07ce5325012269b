//! One look at the group in one store, with few LIST requests, which cost about twelve times a HEAD.
//!
//! A look lists the group, and the folders of the other clusters that are alive. Each upgrade and each
//! recreated site leaves a quiet folder for good, whose cluster may yet return and be promoted. Whoever
//! writes a notice rewrites its status file right afterwards, so a HEAD of that file watches such a folder.

use std::collections::BTreeMap;
use std::time::Duration;

use backup::{PgBackRest, SiteFile, SiteFileContent};
use futures::{StreamExt as _, stream};
use ha::Instant;
use serde::de::DeserializeOwned;

use super::{STATUS, SWEEP_INTERVAL};
use crate::clock;
use crate::sites::group::folder::{FileFlaw, Folder, GroupFile};
use crate::sites::group::site_report::SiteReport;
use crate::sites::group::{Listing, is_folder_of};

/// A folder is quiet once its cluster has missed four reports.
const QUIET_AFTER: Duration = Duration::from_secs(60);
/// The frequent looks of a switchover leave out quiet folders that were checked within this time.
const MIN_PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// Each folder takes a process of pgBackRest.
const FOLDERS_AT_ONCE: usize = 6;

/// Which folders a look lists although their status file may be unchanged.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum LookDepth {
    LiveFolders,
    /// Also the folder that was listed longest ago, in case that a notice came without a report.
    Sweep,
    AllFolders,
}

pub(super) struct Look<'a> {
    pub(super) root: &'a PgBackRest,
    pub(super) group: &'a str,
    pub(super) own_uid: &'a str,
    /// The result of the previous look.
    pub(super) known: &'a Listing,
    pub(super) began: Instant,
    pub(super) depth: LookDepth,
}

impl Look<'_> {
    /// Returns the listing, and the cause if it is partial.
    pub(super) async fn read_group(&self) -> anyhow::Result<(Listing, Option<String>)> {
        let names = self.root.list_site_folders(self.group).await?;
        let reads = stream::iter(names).map(|name| self.read_folder(name));
        let outcomes: Vec<_> = reads.buffered(FOLDERS_AT_ONCE).collect().await;
        let error = outcomes.iter().find_map(|it| it.error.clone());
        let folders: BTreeMap<_, _> = outcomes.into_iter().map(|it| (it.name, it.folder)).collect();
        let mut listing =
            Listing { began: self.began, folders, is_partial: error.is_some(), ..Listing::default() };
        listing.is_repeated = listing.notices().eq(self.known.notices());
        if listing.is_empty() {
            listing.other_groups = self.root.list_groups().await?;
        }
        Ok((listing, error))
    }

    /// A folder that cannot be read keeps what was known of it, and hides nothing of the others.
    async fn read_folder(&self, name: String) -> FolderRead {
        let mut folder = self.known.folders.get(&name).cloned().unwrap_or_default();
        let error = match self.refresh(&name, &mut folder).await {
            Err(error) => Some(format!("{error:#}")),
            Ok(()) => folder.flaws().find_map(|(file, flaw)| match flaw {
                FileFlaw::Unread(why) => Some(format!("the file {} in {name}: {why}", file.name)),
                FileFlaw::WrongSignature | FileFlaw::Damaged => None,
            }),
        };
        FolderRead { name, folder, error }
    }

    async fn refresh(&self, name: &str, folder: &mut Folder) -> anyhow::Result<()> {
        let mut probed = None;
        if !self.must_list(name, folder) {
            if self.began.since(folder.checked_at) < MIN_PROBE_INTERVAL {
                return Ok(());
            }
            probed = self.root.find_site_file(self.group, name, STATUS).await?;
            let listed = folder.status.as_ref().map(|it| &it.version);
            if probed.is_some() && (probed.as_ref() == listed || probed == folder.probed) {
                folder.checked_at = self.began;
                return Ok(());
            }
            if is_folder_of(name, self.own_uid) && self.read_routine_report(probed.as_ref(), folder).await {
                return Ok(());
            }
        }
        let files = self.root.list_site_files(self.group, name).await?;
        let status = files.iter().find(|file| file.name == STATUS);
        let notice = files.iter().rfind(|file| file.name != STATUS);
        let (status, notice) = tokio::join!(
            self.read_file(status, folder.status.clone()),
            self.read_file(notice, folder.notice.clone()),
        );
        folder.listed_at = self.began;
        folder.probed = probed;
        folder.notice = notice;
        folder.note_status(status, self.began, clock::now());
        Ok(())
    }

    /// Reads this site's own new report, and returns whether that saves a listing. It does not if another
    /// member may have written a notice, or if it is time to see whether the store has lost one.
    async fn read_routine_report(&self, version: Option<&SiteFile>, folder: &mut Folder) -> bool {
        let earlier = folder.report().map(|report| report.standing.clone());
        let status = self.read_file(version, None::<GroupFile<SiteReport>>).await;
        let standing = status.as_ref().and_then(|it| it.content.as_ref()).map(|report| &report.standing);
        let is_routine = standing == earlier.as_ref() && self.began.since(folder.listed_at) < SWEEP_INTERVAL;
        if is_routine {
            folder.note_status(status, self.began, clock::now());
        }
        is_routine
    }

    fn must_list(&self, name: &str, folder: &Folder) -> bool {
        if self.depth == LookDepth::AllFolders || folder.status.is_none() || !folder.is_sound() {
            return true;
        }
        let all = || self.known.folders.iter();
        let is_this = |found: Option<(&String, &Folder)>| found.is_some_and(|(it, _)| it == name);
        if self.depth == LookDepth::Sweep && is_this(all().min_by_key(|(_, it)| it.listed_at)) {
            return true;
        }
        // The last cluster to report stays listed, because its store may refuse only to overwrite files.
        let others = all().filter(|(name, _)| !is_folder_of(name, self.own_uid));
        is_this(others.max_by_key(|(_, it)| it.report().map(|report| report.time)))
            || (!is_folder_of(name, self.own_uid) && self.known.is_fresh(folder, self.own_uid, QUIET_AFTER))
    }

    /// Downloads a file unless this version is known already.
    async fn read_file<T: DeserializeOwned>(
        &self,
        version: Option<&SiteFile>,
        known: Option<GroupFile<T>>,
    ) -> Option<GroupFile<T>> {
        let version = version?.clone();
        if known.as_ref().is_some_and(|it| it.version == version && it.flaw.is_none()) {
            return known;
        }
        let read = match self.root.read_site_file(self.group, &version).await {
            Ok(SiteFileContent::Genuine(text)) => serde_json::from_str(&text)
                .map_err(|_| FileFlaw::Unread("it is of a newer agent; upgrade this site".to_owned())),
            Ok(SiteFileContent::WrongSignature) => Err(FileFlaw::WrongSignature),
            Ok(SiteFileContent::Damaged) => Err(FileFlaw::Damaged),
            Err(error) => Err(FileFlaw::Unread(error.to_string())),
        };
        Some(match read {
            Ok(content) => GroupFile { version, content: Some(content), flaw: None },
            Err(flaw) => GroupFile { version, content: known.and_then(|it| it.content), flaw: Some(flaw) },
        })
    }
}

struct FolderRead {
    name: String,
    folder: Folder,
    error: Option<String>,
}
