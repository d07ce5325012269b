//! Keeps a cluster without volumes from beginning with less than its own backups hold.
//!
//! After a loss, Git applies the manifest of the first day or of the last restore again. Applications would then
//! write into an empty or old database. So the cluster waits until the user restores those backups, or names their
//! directory in an annotation. An annotation that stays in the manifest does not cover the next directory.

use std::time::Duration;

use anyhow::bail;
use api::names::labels::IGNORE_BACKUPS;
use api::settings::{ALL_BACKUPS, ClusterIdentity};
use api::{MemberSettings, Repository, Restore};
use serde_json::{Value, json};

use super::init_attempt::InitAttempt;
use super::init_sql::wait_until_unwanted;
use crate::backups::reading::chain;
use crate::backups::reading::directories::{Directory, Owner};
use crate::backups::reading::survey::{self, Contents, Found, Survey};
use crate::member::Member;

/// After this time without an answer, the status names the repository. pgBackRest retries for minutes.
const SILENCE_NOTICED_AFTER: Duration = Duration::from_secs(10);
/// A longer wait is reported as a problem. The pod of a backup volume starts together with the members.
const TOLERATED_WAIT: Duration = Duration::from_secs(120);

pub(super) fn owner_of(wanted: &MemberSettings) -> Owner<'_> {
    Owner { namespace: &wanted.cluster.namespace, cluster: &wanted.cluster.name }
}

pub(super) fn are_all_ignored(wanted: &MemberSettings) -> bool {
    wanted.ignore_backups.as_deref() == Some(ALL_BACKUPS)
}

/// Fails if the cluster has backups. Waits for every repository that it writes to. `plan` is what the cluster
/// would do otherwise, such as `begin empty`.
pub(super) async fn ensure_none(member: &Member, attempt: &InitAttempt, plan: &str) -> anyhow::Result<()> {
    let wanted = &*attempt.settings;
    let Some(backup) = wanted.backup.as_ref().filter(|_| !are_all_ignored(wanted)) else { return Ok(()) };
    let mut survey = Survey::default();
    let written: Vec<_> = backup.repositories.iter().filter(|it| !it.read_only).collect();
    for repository in written {
        let contents = tokio::select! {
            contents = Box::pin(await_contents(member, wanted, repository)) => Ok(contents),
            why = wait_until_unwanted(member, |now| attempt.is_for(now)) => Err(anyhow::anyhow!(why)),
        };
        member.act_progress.forget();
        survey.answered.push(contents?);
    }
    ensure_ignored(wanted, survey.backed_up_by(owner_of(wanted)), &format!("the cluster would {plan}"))
}

/// Waits for the repository that a restore reads, if the cluster also writes to it. The restore needs that store
/// anyway, so this delays no recovery from another one.
pub(super) async fn await_source<'a>(
    member: &Member,
    wanted: &MemberSettings,
    repository: &'a Repository,
) -> anyhow::Result<Contents<'a>> {
    let contents = tokio::select! {
        contents = Box::pin(await_contents(member, wanted, repository)) => Ok(contents),
        why = wait_until_unwanted(member, |now| now.ignore_backups == wanted.ignore_backups) => Err(anyhow::anyhow!(why)),
    };
    member.act_progress.note("reading the repository", 0, None);
    contents
}

async fn await_contents<'a>(
    member: &Member,
    wanted: &MemberSettings,
    repository: &'a Repository,
) -> Contents<'a> {
    let note_wait = |cause: &str| {
        let why = format!(
            "the cluster is not created until the repository {} shows whether it has backups of it (to begin \
             without knowing that, set the annotation {IGNORE_BACKUPS}={ALL_BACKUPS}): {cause}",
            repository.name
        );
        member.act_progress.note_obstacle(why, TOLERATED_WAIT);
    };
    member.act_progress.note("looking for earlier backups", 0, None);
    let mut last_error: Option<String> = None;
    loop {
        let mut read = Box::pin(survey::read_contents(&member.backups, repository, owner_of(wanted), None));
        let answer = if let Ok(answer) = tokio::time::timeout(SILENCE_NOTICED_AFTER, &mut read).await {
            answer
        } else {
            note_wait(last_error.as_deref().unwrap_or("it has not answered yet"));
            read.await
        };
        match answer {
            Ok(contents) => return contents,
            Err(error) => note_wait(last_error.insert(format!("{error:#}"))),
        }
        tokio::time::sleep(survey::RETRY_PAUSE).await;
    }
}

/// The fields with which a restore leaves out writes on purpose, as the name of its directory keeps them.
pub(super) fn target_of(restore: &Restore) -> Option<Value> {
    let Restore { target, repository_as_of, backup, .. } = restore;
    (target.is_some() || repository_as_of.is_some())
        .then(|| json!({"target": target, "repositoryAsOf": repository_as_of, "backup": backup}))
}

/// Whether the cluster's own backups can speak against this restore.
pub(super) fn is_checked(wanted: &MemberSettings, restore: &Restore) -> bool {
    // Such a copy gets the present data of its original, as one does that is refreshed every night. But a copy may
    // have taken the place of an original that is stopped.
    let is_refresh = restore.cluster.is_some()
        && target_of(restore).is_none()
        && !wanted.original.as_ref().is_some_and(|it| it.stopped);
    !is_refresh && !are_all_ignored(wanted)
}

/// Fails if the cluster has backups from after the same restore of the directory `uid`. Another directory or
/// target is a new decision of the user.
pub(super) fn ensure_not_repeated(
    wanted: &MemberSettings,
    restore: &Restore,
    uid: &str,
    survey: &Survey<'_>,
) -> anyhow::Result<()> {
    let target = target_of(restore);
    // A repository that was added later, or was away for a while, lacks some of the links.
    let mut all: Vec<Directory> = survey.all().map(|it| it.directory.clone()).collect();
    all.sort_by_key(|it| it.name.is_none());
    let mut later = survey.backed_up_by(owner_of(wanted));
    let is_repeated = |it: &Found<'_, '_>| chain::came_from_restore(&all, it.directory, uid, target.as_ref());
    later.retain(|it| is_repeated(it) || chain::find_lost_link(&all, it.directory, uid).is_some());
    let problem = if later.iter().any(is_repeated) {
        "this restore was carried out before, and would lack all writes since"
    } else {
        "this restore may have been carried out before (an earlier directory that would tell is not there), and \
         would lack all writes since"
    };
    ensure_ignored(wanted, later, problem)
}

fn ensure_ignored(wanted: &MemberSettings, found: Vec<Found<'_, '_>>, problem: &str) -> anyhow::Result<()> {
    let newest = found.into_iter().max_by_key(|it| it.directory.backup_time());
    let Some(Found { contents, directory }) = newest else { return Ok(()) };
    if are_all_ignored(wanted) || wanted.ignore_backups.as_ref() == Some(&directory.uid) {
        tracing::warn!(%directory, "the cluster begins without the writes in this directory, as it was asked to");
        return Ok(());
    }
    let (ClusterIdentity { name, namespace, .. }, repository) = (&wanted.cluster, &contents.repository.name);
    bail!(
        "{problem}, although the repository {repository} has this cluster's backups in {directory}; to get its \
         newest data, set bootstrap.restore to {{repository: {repository}, optional: true}}; to go on without that \
         data, run: kubectl annotate postgrescluster {name} -n {namespace} --overwrite {IGNORE_BACKUPS}={}",
        directory.uid
    )
}
