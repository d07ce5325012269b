//! `backup`: creates a PostgresBackup and follows it.

use anyhow::{Context, Result};
use api::backups::{BackedUpCluster, BackupPhase, PostgresBackupSpec};
use api::{BackupType, PostgresBackup, PostgresCluster};
use kube::ResourceExt as _;
use kube::api::PostParams;

use super::follow::{Progress, follow};
use crate::cli::{self, BackupKind};
use crate::connection::{Connection, ensure_known};
use crate::outcome::Outcome;
use crate::rights::Right;
use crate::terminal;

pub(crate) async fn make(connection: &Connection, arguments: &cli::Backup) -> Result<Outcome> {
    let cluster = connection.cluster(&arguments.operation.cluster).await?;
    ensure_repository(&cluster.object, arguments.repository.as_deref())?;
    super::ensure_operated(&cluster.object)?;
    let spec = PostgresBackupSpec {
        cluster: BackedUpCluster { name: cluster.name() },
        kind: match arguments.kind {
            BackupKind::Full => BackupType::Full,
            BackupKind::Differential => BackupType::Differential,
            BackupKind::Incremental => BackupType::Incremental,
        },
        repository: arguments.repository.clone(),
        existing: None,
    };
    let mut wanted = PostgresBackup::new("", spec);
    (wanted.metadata.name, wanted.metadata.generate_name) = (None, Some(format!("{}-", cluster.name())));
    let backups = cluster.api::<PostgresBackup>();
    let created =
        Right("create postgresbackups").write(backups.create(&PostParams::default(), &wanted)).await?;
    let name = created.name_any();
    follow(&format!("the backup {name}"), arguments.operation.waiting, async || {
        let found = Right("get postgresbackups").call(backups.get_opt(&name)).await?;
        Ok(progress(
            &found.filter(|it| it.uid() == created.uid()).with_context(|| format!("{name} was deleted"))?,
        ))
    })
    .await
}

/// Fails unless the cluster has backups, and among their repositories the one that the user has named.
pub(super) fn ensure_repository(cluster: &PostgresCluster, wanted: Option<&str>) -> Result<()> {
    let backup = cluster.spec.backup.as_ref();
    let backup =
        backup.with_context(|| format!("{} has no spec.backup; see docs/backup.md", cluster.name_any()))?;
    let known: Vec<String> = backup.repositories.iter().map(|it| it.name.clone()).collect();
    wanted.map_or(Ok(()), |name| ensure_known("repository", name, &known))
}

fn progress(backup: &PostgresBackup) -> Progress {
    let Some(status) = &backup.status else { return Progress::Unseen };
    let (name, message) = (backup.name_any(), status.message.clone());
    match (status.phase, &status.backup, status.percent) {
        (None, ..) => Progress::Unseen,
        (Some(BackupPhase::Completed), Some(stored), _) if stored.damaged => {
            Progress::Doubtful(format!("the backup {name} is complete, but has pages with wrong checksums"))
        }
        (Some(BackupPhase::Completed), Some(stored), _) => Progress::Done(format!(
            "the backup {name} is complete: {} in {}{}",
            terminal::bytes(stored.size.unsigned_abs()),
            stored.duration,
            status.repository.as_ref().map_or_default(|it| format!(", in the repository {it}"))
        )),
        (Some(BackupPhase::Failed | BackupPhase::Expired), ..) => {
            Progress::Failed(message.unwrap_or_else(|| "it is not in the repository".to_owned()))
        }
        (Some(BackupPhase::Running), _, Some(percent)) => Progress::Percent(percent.unsigned_abs().into()),
        (Some(_), ..) => {
            Progress::Running(message.unwrap_or_else(|| "the leader makes the backup".to_owned()))
        }
    }
}
