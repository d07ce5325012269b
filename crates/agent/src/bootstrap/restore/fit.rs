//! Checks that the manifest fits the backup, while the fields concerned can still be edited.

use anyhow::{Context as _, bail, ensure};
use api::{MemberSettings, Restore, Restored};
use backup::{Info, RestoredFrom};
use jiff::Timestamp;
use postgres::catalog::modules::find_missing;
use postgres::catalog::roles::Application;
use postgres::verification::restored::{has_application, list_applications};
use postgres::{Layout, Major, Session};

use super::CORRECT_SOURCE;
use super::plan::RestorePlan;
use crate::backups::reading::source::Source;

/// Fails unless the source has this version and the target. The error then names the directory that the
/// cluster had before a major upgrade, or before a takeover that the restore cannot cross.
pub(super) async fn check_source(
    source: &Source<'_>,
    info: &Info,
    restore: &Restore,
    major: Major,
) -> anyhow::Result<RestorePlan> {
    let plan = ensure_same_version(info.major_version(), major)
        .and_then(|()| RestorePlan::new(info, restore, Timestamp::now()).context(CORRECT_SOURCE));
    if let Err(error) = &plan
        && let Ok(Some(name)) = source.oldest_directory().read_name().await
        && let Some(advice) = name.restored_from.as_ref().and_then(advise_earlier_directory)
    {
        bail!("{error:#}; {advice}");
    }
    plan
}

fn advise_earlier_directory(link: &RestoredFrom) -> Option<String> {
    let directory = &link.cluster_uid;
    match link.former_major {
        Some(former) => Some(format!(
            "for the data before the major upgrade, set bootstrap.restore.clusterUid to {directory} and \
             spec.version to {former}"
        )),
        None if link.took_over => Some(format!(
            "the site that was active before wrote to the directory {directory}; if a repository still has \
             it, name it in bootstrap.restore.clusterUid, which also restores commits that a promotion has \
             abandoned"
        )),
        None => None,
    }
}

fn ensure_same_version(of_backups: Option<u16>, of_image: Major) -> anyhow::Result<()> {
    let Some(of_backups) = of_backups.map(Major) else { return Ok(()) };
    ensure!(
        of_backups == of_image,
        "the backups are of PostgreSQL {of_backups}, and this cluster runs {of_image}: set spec.version to \
         {of_backups}, and spec.image to such an image if you name one"
    );
    Ok(())
}

/// Names the modules that the restored data uses and that do not load, which neither the replay nor amcheck
/// notices. They do not keep the cluster closed, because the original may have lacked them too.
pub(super) async fn find_missing_modules(
    layout: &Layout,
    restore: &Restore,
) -> anyhow::Result<Option<String>> {
    const FAILED: &str = "the modules of extensions cannot be checked (use the image of the original, or set \
        bootstrap.restore.skipVerification)";
    let missing = match find_missing(layout).await {
        Err(error) if restore.skip_verification => {
            tracing::warn!(error = telemetry::report(&error), "the modules of extensions are not checked");
            return Ok(None);
        }
        other => other.context(FAILED)?,
    };
    let names = missing.unloadable.into_keys().chain(missing.not_preloaded).collect::<Vec<_>>().join(", ");
    Ok((!names.is_empty()).then(|| names.chars().take(Restored::MAX_MISSING_MODULES_CHARS).collect()))
}

/// Fails if the application's Secret would name a database or a role that the restored data lacks.
pub(crate) async fn ensure_fits(session: &Session, wanted: &MemberSettings) -> anyhow::Result<()> {
    if wanted.restore.as_ref().is_none_or(|restore| restore.allow_missing_database) {
        return Ok(());
    }
    let application =
        Application { owner: wanted.init.owner.clone(), database: wanted.init.database.clone() };
    if has_application(session, &application).await? {
        return Ok(());
    }
    let found = list_applications(session).await?;
    let found: Vec<_> = found.iter().map(|it| format!("{} (owner {})", it.database, it.owner)).collect();
    let has = if found.is_empty() { "no database of an application".to_owned() } else { found.join(", ") };
    let Application { owner, database } = application;
    bail!(
        "the restored data lacks the database {database} or the role {owner}; it has {has}: set \
         spec.bootstrap.init.database and owner as in the original; if they were dropped there, choose an \
         earlier bootstrap.restore.target, or set bootstrap.restore.allowMissingDatabase"
    )
}
