//! Checks that the manifest fits the backup, while the fields concerned can still be edited.

use anyhow::{Context as _, bail, ensure};
use api::{MemberSettings, Restore};
use backup::{Info, PgBackRest, RestoredFrom};
use jiff::Timestamp;
use postgres::catalog::roles::Application;
use postgres::verification::restored::{has_application, list_applications};
use postgres::{Major, Session};

use super::CORRECT_SOURCE;
use super::plan::RestorePlan;

/// Fails unless the directory has this version and the target. The error then names the directory that the
/// cluster had before a major upgrade.
pub(super) async fn check_source(
    repository: &PgBackRest,
    info: &Info,
    restore: &Restore,
    major: Major,
) -> anyhow::Result<RestorePlan> {
    let plan = ensure_same_version(repository.major_version().await?, major)
        .and_then(|()| RestorePlan::new(info, restore, Timestamp::now()).context(CORRECT_SOURCE));
    if let Err(error) = &plan
        && let Ok(Some(name)) = repository.read_name().await
        && let Some(RestoredFrom { cluster_uid, former_major: Some(former), .. }) = name.restored_from
    {
        bail!(
            "{error:#}; for the data before the major upgrade, set bootstrap.restore.clusterUid to {cluster_uid} and spec.version to {former}"
        );
    }
    plan
}

fn ensure_same_version(of_backups: Option<u16>, of_image: Major) -> anyhow::Result<()> {
    let Some(of_backups) = of_backups.map(Major) else { return Ok(()) };
    ensure!(
        of_backups == of_image,
        "the backups are of PostgreSQL {of_backups}, and this cluster runs {of_image}: set spec.version to {of_backups}, and spec.image to such an image if you name one"
    );
    Ok(())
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
        "the restored data lacks the database {database} or the role {owner}; it has {has}: set spec.bootstrap.init.database and owner as in the original; if they were dropped there, choose an earlier bootstrap.restore.target, or set bootstrap.restore.allowMissingDatabase"
    )
}
