//! Finds the directory of the repository that `bootstrap.restore` means.

use std::time::Duration;

use anyhow::{Context as _, bail};
use api::{MemberSettings, Origin, Repository, Restore};
use backup::PgBackRest;
use ha::Timeline;

use super::earlier_versions;
use crate::acts::context::Context;
use crate::backups::open;
use crate::backups::reading::chain::{self, Choice, Doubt};
use crate::backups::reading::directories::{self, Owner};
use crate::backups::reading::lineage::Lineage;
use crate::backups::reading::source::{self, SUBDIRECTORY};

/// A restore that names its directory waits this long to learn whether there is a later one.
const LATER_TIMEOUT: Duration = Duration::from_secs(60);
const NOT_KNOWN: &str = "the cluster is not created until the repository shows whether it has backups \
    of it (with a new bucket or prefix, it begins without its earlier data)";

pub(super) struct Selection {
    pub(super) uid: String,
    /// A directory in which this cluster went on after the selected one.
    pub(super) later: Option<String>,
}

/// Returns `None` if the restore is optional, and the store answers that this cluster has no backup.
pub(super) async fn select(
    context: &Context,
    wanted: &MemberSettings,
    restore: &Restore,
) -> anyhow::Result<Option<Selection>> {
    let spec = source::repository(wanted)?;
    let owner = Owner { namespace: &wanted.cluster.namespace, cluster: &wanted.cluster.name };
    let as_of = restore.repository_as_of.as_ref().map(|time| time.0);
    let parent = open(&context.backups, spec, None, SUBDIRECTORY).await?.as_of(as_of);
    if restore.optional {
        return select_from_chain(&parent, spec, owner, wanted.origin()).await;
    }
    let named = match as_of {
        Some(time) => Some(earlier_versions::find_directory(&parent, restore, owner, time).await?),
        None => restore.cluster_uid.clone(),
    };
    // List the parent directory only if the directory of `cluster_uid` is empty, because the
    // credentials may not allow listing the parent.
    if let Some(uid) = &named
        && !parent.below(uid).list().await?.is_empty()
    {
        // A user who names a timeline from before a takeover wants the commits that were abandoned on it.
        if let Some(timeline) = restore.target.as_ref().and_then(|target| target.timeline)
            && let Some(uid) = Lineage::new(parent.clone(), uid).find_owner(Timeline(timeline)).await?
        {
            return Ok(Some(Selection { uid, later: None }));
        }
        // A copy of another cluster is meant to lack the writes of earlier copies.
        let is_newest_wanted = restore.target.is_none() && restore.cluster.is_none();
        let later = if is_newest_wanted { find_later(&parent, owner, uid).await } else { None };
        return Ok(Some(Selection { uid: uid.clone(), later }));
    }
    let (name, uids) = (&spec.name, directories::list(&parent).await?);
    match (&uids[..], &restore.cluster_uid) {
        ([uid], None) => Ok(Some(Selection { uid: uid.clone(), later: None })),
        ([], _) => bail!("the repository {name} is empty: check its bucket and prefix"),
        _ => {
            // The credentials may not allow reading the directories of other clusters.
            let all = directories::read_all(&parent, owner).await.ok().filter(|all| !all.is_empty());
            let choices = all.map_or_else(|| uids.join(", "), |all| directories::describe(&all, owner));
            bail!(
                "set bootstrap.restore.clusterUid to one of the clusters in the repository {name}: {choices}"
            )
        }
    }
}

async fn select_from_chain(
    parent: &PgBackRest,
    spec: &Repository,
    owner: Owner<'_>,
    origin: Origin<'_>,
) -> anyhow::Result<Option<Selection>> {
    let (would_import, begin_anew) = match origin {
        Origin::Empty | Origin::Restore(_) => (false, "set another prefix to begin with an empty database"),
        Origin::Import { .. } => (true, "set another prefix to import the source's data"),
    };
    let all = directories::read_all(parent, owner).await.context(NOT_KNOWN)?;
    match chain::choose(&all, owner) {
        Choice::Restore(directory) => {
            tracing::info!(%directory, "this is the cluster's last directory with a backup");
            let later = chain::find_later(&all, owner, &directory.uid).map(|it| it.uid.clone());
            Ok(Some(Selection { uid: directory.uid.clone(), later }))
        }
        Choice::Empty => {
            // The names need no key, so a wrong one would go unnoticed.
            for directory in all.iter().filter(|it| it.belongs_to(owner)) {
                let info = parent.below(&directory.uid).info().await.context(NOT_KNOWN)?;
                if info.last_backup().is_some() {
                    bail!("{NOT_KNOWN}: the directory {} lists a backup that is not there", directory.uid);
                }
            }
            if would_import && let Some(earlier) = all.iter().find(|it| it.belongs_to(owner)) {
                bail!(
                    "an earlier cluster of this name ended before its first backup, and may have taken \
                     writes that the source of bootstrap.import lacks; to import anyway, set another prefix, \
                     or remove the directory {} from the repository {}",
                    earlier.uid,
                    spec.name
                );
            }
            Ok(None)
        }
        Choice::Ask(doubt, shown) => {
            let otherwise = match doubt {
                Doubt::SeveralChains => "move the abandoned ones out of the repository",
                Doubt::Unnamed
                | Doubt::Renamed
                | Doubt::TakenOver
                | Doubt::RestoreWithoutBackup
                | Doubt::UpgradeWithoutBackup => begin_anew,
            };
            bail!(
                "{doubt}; replace bootstrap.restore.optional by the clusterUid to restore, or {otherwise}; \
                 the repository {} has {}",
                spec.name,
                directories::describe(shown, owner)
            )
        }
    }
}

/// This only adds a warning, so a store that does not answer must not prevent the restore.
async fn find_later(parent: &PgBackRest, owner: Owner<'_>, uid: &str) -> Option<String> {
    let all = tokio::time::timeout(LATER_TIMEOUT, directories::read_all(parent, owner)).await.ok()?.ok()?;
    chain::find_later(&all, owner, uid).map(|it| it.uid.clone())
}
