//! `backups`: lists the PostgresBackups of a cluster, oldest first.

use anyhow::Result;
use api::PostgresBackup;
use kube::ResourceExt as _;

use crate::cli::{self, Format};
use crate::connection::Connection;
use crate::moment;
use crate::outcome::Outcome;
use crate::rights::Right;
use crate::terminal::{self, bytes, plain};

pub(crate) async fn print(connection: &Connection, arguments: &cli::Show) -> Result<Outcome> {
    let cluster = connection.cluster(&arguments.cluster).await?;
    let mut backups = cluster.list_readable::<PostgresBackup>(Right("list postgresbackups")).await?;
    backups.retain(|backup| backup.spec.cluster.name == cluster.name());
    backups.sort_by_key(|it| {
        it.status
            .as_ref()
            .and_then(|it| Some(it.backup.as_ref()?.started_at.clone()))
            .or_else(|| it.creation_timestamp())
    });
    for backup in &mut backups {
        backup.metadata.managed_fields = None;
    }
    match arguments.output {
        Format::Json | Format::Yaml => {
            terminal::print_data(arguments.output, &serde_json::json!({"items": backups}))?;
        }
        Format::Text if backups.is_empty() => terminal::note(&format!("{} has no backups", cluster.name())),
        Format::Text => {
            let header =
                ["NAME", "REPOSITORY", "TYPE", "PHASE", "RESTORABLE FROM", "SIZE", "STORED", "MESSAGE"];
            terminal::print(&terminal::table(header, backups.iter().map(row)))?;
        }
    }
    let restored = cluster.object.status.as_ref().and_then(|it| it.restored.as_ref()?.cluster_uid.as_ref());
    let is_listed = |directory: &&String| {
        backups
            .iter()
            .any(|it| it.status.as_ref().is_some_and(|it| it.cluster_uid.as_ref() == Some(*directory)))
    };
    if let Some(directory) = restored.filter(|it| !is_listed(it) && arguments.output == Format::Text) {
        terminal::note(&plain(&format!(
            "{} was restored from the directory {directory}, whose backups are not listed here",
            cluster.name()
        )));
    }
    Ok(Outcome::Success)
}

fn row(backup: &PostgresBackup) -> [String; 8] {
    let status = backup.status.clone().unwrap_or_default();
    let stored = status.backup.as_ref();
    [
        Some(backup.name_any()),
        status.repository,
        Some(format!("{:?}", stored.map_or(backup.spec.kind, |it| it.kind)).to_lowercase()),
        status.phase.map(|phase| format!("{phase:?}")),
        stored.map(|it| moment::write(it.restorable_from.0)),
        stored.map(|it| bytes(it.size.unsigned_abs())),
        stored.map(|it| bytes(it.stored_size.unsigned_abs())),
        status.message,
    ]
    .map(|text| text.map_or("-".to_owned(), |text| plain(&text)))
}
