//! Finds the repository and the directory that `bootstrap.restore` means, and compares them with the spec's other
//! repositories.

use anyhow::{Context as _, bail};
use api::{MemberSettings, Origin, Repository, Restore};
use backup::PgBackRest;
use ha::Timeline;

use super::earlier_versions;
use crate::backups::open;
use crate::backups::reading::chain::{self, Choice, Doubt};
use crate::backups::reading::directories::{self, Owner};
use crate::backups::reading::lineage::Lineage;
use crate::backups::reading::reach;
use crate::backups::reading::source::{self, SUBDIRECTORY};
use crate::backups::reading::survey::{self, Contents, Found, Survey};
use crate::bootstrap::earlier_backups::{self, owner_of};
use crate::member::Member;

const NOT_KNOWN: &str = "the cluster is not created until the repository shows whether it has backups \
    of it (with a new bucket or prefix, it begins without its earlier data)";

pub(super) struct Selection<'a> {
    /// The repository that the spec names, unless the restore is optional and another one has more.
    pub(super) repository: &'a Repository,
    pub(super) uid: String,
    /// A directory in which this cluster went on after the selected one.
    pub(super) later: Option<String>,
    /// The name of another repository that may have more of the selected directory.
    pub(super) doubtful: Option<String>,
    /// The name of a repository that did not answer, and may have backups from after the same restore. This doubt
    /// stays even if the restore reaches its target.
    pub(super) unchecked: Option<String>,
}

/// Returns `None` if the restore is optional, and no store shows a backup of this cluster.
pub(super) async fn select<'a>(
    member: &Member,
    wanted: &'a MemberSettings,
    restore: &Restore,
) -> anyhow::Result<Option<Selection<'a>>> {
    let (spec, owner) = (source::repository(wanted)?, owner_of(wanted));
    let as_of = restore.repository_as_of.as_ref().map(|time| time.0);
    let parent = open(&member.backups, spec, None, SUBDIRECTORY).await?.as_of(as_of);
    if restore.optional {
        return Box::pin(select_from_chain(member, wanted, &parent, spec)).await;
    }
    let uid = Box::pin(find_directory(&parent, spec, restore, owner)).await?;
    // A restore in place has compared the repositories with its original.
    if restore.target.is_some() && earlier_backups::are_all_ignored(wanted) {
        return Ok(Some(Selection { repository: spec, uid, later: None, doubtful: None, unchecked: None }));
    }
    let is_checked = earlier_backups::is_checked(wanted, restore);
    let awaited = if is_checked && !spec.read_only {
        Some(Box::pin(earlier_backups::await_source(member, wanted, spec)).await?)
    } else {
        None
    };
    let is_source_surveyed = awaited.is_none() && !spec.read_only;
    let surveyed = repositories(wanted).filter(|it| it.name != spec.name || is_source_surveyed).collect();
    let mut survey = Box::pin(Survey::read(&member.backups, surveyed, owner, Some(&uid))).await;
    survey.answered.extend(awaited);
    if is_checked {
        earlier_backups::ensure_not_repeated(wanted, restore, &uid, &survey)?;
    }
    let unchecked = survey.silent.iter().find(|it| is_checked && !it.read_only).map(|it| it.name.clone());

    // A copy of another cluster is meant to lack the writes of earlier copies.
    let is_newest_wanted = restore.target.is_none() && restore.cluster.is_none();
    let mut later = survey.find_later(owner, &uid).filter(|_| is_newest_wanted);
    if is_newest_wanted && later.is_none() && (spec.read_only || as_of.is_some()) {
        later = Box::pin(find_later(&parent, owner, &uid)).await;
    }
    // With `repositoryAsOf`, the user has chosen to leave out what came later.
    if as_of.is_some() || repositories(wanted).count() == 1 {
        return Ok(Some(Selection { repository: spec, uid, later, doubtful: None, unchecked }));
    }
    // Read this last, because an original that still runs makes every archive longer.
    let last_segment = parent.below(&uid).last_listed_segment().await?;
    let last_segment = last_segment.as_deref();
    if is_newest_wanted
        && let Some(better) =
            Box::pin(reach::find_better(&member.backups, &survey, spec, &uid, last_segment)).await
    {
        let (name, other) = (&spec.name, &better.contents.repository.name);
        bail!(
            "the archive of the directory {uid} is less complete in the repository {name} than in {other}: set \
             bootstrap.restore.repository to {other}; to give up those writes, take {other} out of spec.backup \
             until the cluster is ready"
        );
    }
    let longer = survey.find_longer(&uid, last_segment);
    let silent = survey.silent.iter().copied().find(|it| it.name != spec.name);
    let doubtful = longer.map(|it| it.contents.repository).or(silent).map(|it| it.name.clone());
    Ok(Some(Selection { repository: spec, uid, later, doubtful, unchecked }))
}

fn repositories(wanted: &MemberSettings) -> impl Iterator<Item = &Repository> {
    wanted.backup.iter().flat_map(|backup| &backup.repositories)
}

/// The directory of a restore that is not optional.
async fn find_directory(
    parent: &PgBackRest,
    spec: &Repository,
    restore: &Restore,
    owner: Owner<'_>,
) -> anyhow::Result<String> {
    let named = match &restore.repository_as_of {
        Some(time) => Some(earlier_versions::find_directory(parent, restore, owner, time.0).await?),
        None => restore.cluster_uid.clone(),
    };
    // List the parent directory only if the directory of `cluster_uid` is empty, because the
    // credentials may not allow listing the parent.
    if let Some(uid) = named
        && !parent.below(&uid).list().await?.is_empty()
    {
        // A user who names a timeline from before a takeover wants the commits that were abandoned on it.
        if let Some(timeline) = restore.target.as_ref().and_then(|target| target.timeline)
            && let Some(uid) = Lineage::new(parent.clone(), &uid).find_owner(Timeline(timeline)).await?
        {
            return Ok(uid);
        }
        return Ok(uid);
    }
    let (name, uids) = (&spec.name, directories::list(parent).await?);
    match (&uids[..], &restore.cluster_uid) {
        ([uid], None) => Ok(uid.clone()),
        ([], _) => bail!("the repository {name} is empty: check its bucket and prefix"),
        _ => {
            // The credentials may not allow reading the directories of other clusters.
            let all = directories::read_all(parent, owner).await.ok().filter(|all| !all.is_empty());
            let choices = all.map_or_else(|| uids.join(", "), |all| directories::describe(&all, owner));
            bail!(
                "set bootstrap.restore.clusterUid to one of the clusters in the repository {name}: {choices}"
            )
        }
    }
}

async fn select_from_chain<'a>(
    member: &Member,
    wanted: &'a MemberSettings,
    parent: &PgBackRest,
    spec: &'a Repository,
) -> anyhow::Result<Option<Selection<'a>>> {
    let owner = owner_of(wanted);
    let (would_import, begin_anew) = match wanted.origin() {
        Origin::Empty | Origin::Restore(_) => (false, "set another prefix to begin with an empty database"),
        Origin::Import { .. } => (true, "set another prefix to import the source's data"),
    };
    let all = directories::read_all(parent, owner).await.context(NOT_KNOWN)?;
    if let Choice::Ask(doubt, shown) = chain::choose(&all, owner) {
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
        );
    }
    let others = repositories(wanted).filter(|it| it.name != spec.name && !it.read_only).collect();
    let mut survey = Box::pin(Survey::read(&member.backups, others, owner, None)).await;
    survey.answered.insert(0, Contents { repository: spec, directories: all.clone() });
    if let Some(newest) = find_newest(&survey, owner)? {
        let Found { contents, directory } = newest;
        let last = directory.last_segment.as_deref();
        let better = reach::find_better(&member.backups, &survey, contents.repository, &directory.uid, last);
        let best = Box::pin(better).await.unwrap_or(newest);
        return Ok(Some(selection_of(&survey, owner, best)));
    }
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

/// Chooses among the repositories. Fails if one has a newer backup that the chain does not lead to.
fn find_newest<'s, 'a>(survey: &'s Survey<'a>, owner: Owner<'_>) -> anyhow::Result<Option<Found<'s, 'a>>> {
    let newest = survey.find_newest(owner);
    let unexplained = survey.backed_up_by(owner).into_iter().find(|other| {
        newest.is_none_or(|newest| {
            other.directory.uid != newest.directory.uid
                && other.directory.backup_time() > newest.directory.backup_time()
                && !newest.continues(other.directory)
        })
    });
    if let Some(other) = unexplained {
        let name = &other.contents.repository.name;
        bail!(
            "the repository {name} has newer backups of this cluster, in {}: set bootstrap.restore.repository to \
             {name}, or replace bootstrap.restore.optional by the clusterUid to restore",
            other.directory
        );
    }
    Ok(newest)
}

fn selection_of<'a>(survey: &Survey<'a>, owner: Owner<'_>, newest: Found<'_, 'a>) -> Selection<'a> {
    let (repository, directory) = (newest.contents.repository, newest.directory);
    tracing::info!(repository = repository.name, %directory, "this is the cluster's last directory with a backup");
    let longer = survey.find_longer(&directory.uid, directory.last_segment.as_deref());
    let doubtful = longer.map(|it| it.contents.repository).or(survey.silent.first().copied());
    Selection {
        repository,
        uid: directory.uid.clone(),
        later: survey.find_later(owner, &directory.uid),
        doubtful: doubtful.map(|it| it.name.clone()),
        unchecked: None,
    }
}

/// This only adds a warning, so a store that does not answer must not prevent the restore.
async fn find_later(parent: &PgBackRest, owner: Owner<'_>, uid: &str) -> Option<String> {
    let all = tokio::time::timeout(survey::TIMEOUT, directories::read_all(parent, owner)).await.ok()?.ok()?;
    chain::find_later(&all, owner, uid).map(|it| it.uid.clone())
}
