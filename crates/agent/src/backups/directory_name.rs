//! Writes the name of this cluster's directory in a repository: whose it is, and where its data came from.
//!
//! A restore or a major upgrade notes its source in the data directory. Clones and rewinds copy that file, so
//! every later leader writes the same name, also into a repository that is added years later.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context as _;
use api::{MemberSettings, Repository};
use backup::{DirectoryName, PgBackRest, RestoredFrom};
use ha::{BackupDirectory, Record};
use postgres::files::off_thread;
use serde::{Deserialize, Serialize};

use crate::backups::BackupContext;

const NOTE_FILE: &str = "restored-from.json";

/// Data directories keep this as JSON, so a new field needs a serde default.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SourceNote {
    /// The cluster that was restored. An older agent leaves the note of another cluster in what it restores.
    cluster_uid: String,
    restored_from: RestoredFrom,
}

/// The directory that the cluster writes to, according to `record`.
pub(crate) fn directory_of(settings: &MemberSettings, record: &Record) -> BackupDirectory {
    BackupDirectory { cluster_uid: settings.cluster.identity.clone(), ..record.backup_directory() }
}

/// The directory for this member's data. Fails if the cluster was upgraded and this member was not, because the
/// first write binds a directory to its major version.
pub(super) fn own_directory(context: &BackupContext) -> anyhow::Result<BackupDirectory> {
    let record = context.protocol.last_known_record().context("the record has not been read yet")?;
    if let Some(upgraded) = &record.upgraded {
        let major = context.server.binaries()?.major();
        anyhow::ensure!(major.0 == upgraded.major, "this member still has PostgreSQL {major}");
    }
    Ok(directory_of(&*context.cluster_config.settings()?, &record))
}

/// Notes in the data directory that the cluster `cluster_uid` was restored from another directory.
pub(crate) async fn note_source(
    data: &Path,
    cluster_uid: &str,
    restored_from: RestoredFrom,
) -> anyhow::Result<()> {
    // A cluster that is restored from its own directory goes on there, and the backup has brought its note.
    if restored_from.cluster_uid == cluster_uid {
        return Ok(());
    }
    let note = serde_json::to_vec(&SourceNote { cluster_uid: cluster_uid.to_owned(), restored_from })?;
    let path = data.join(NOTE_FILE);
    Ok(off_thread::write(path, note).await?)
}

/// Call this before anything else is written to the directory, so that no crash leaves it without a name. An
/// existing name stays, because this cluster may be a copy that has no right to the directory (B1).
pub(super) async fn write_if_missing(
    context: &BackupContext,
    spec: &Repository,
    repository: &PgBackRest,
) -> anyhow::Result<()> {
    if read_own(context, spec, repository).await?.is_none() {
        renew(context, repository).await?;
    }
    Ok(())
}

/// Reads the directory's name. Fails if that shows this cluster to be a copy of the volumes in another namespace (B1).
pub(super) async fn read_own(
    context: &BackupContext,
    spec: &Repository,
    repository: &PgBackRest,
) -> anyhow::Result<Option<DirectoryName>> {
    let Some(name) = repository.read_name().await? else { return Ok(None) };
    // A backup volume is copied together with its namespace, so the copy has one of its own.
    let is_shared = spec.store().is_some_and(|store| store.access().is_some());
    anyhow::ensure!(
        !is_shared || name.namespace == context.config.namespace,
        "this cluster's directory belongs to {}/{}, which may still run: the volumes here were copied or moved from \
         that namespace. Nothing is archived, backed up or removed there. Set another prefix for this repository in \
         spec.backup, and this cluster begins a directory of its own with a full backup",
        name.namespace,
        name.cluster
    );
    Ok(Some(name))
}

fn link_to_partner(context: &BackupContext) -> Option<RestoredFrom> {
    let cluster_uid = context
        .protocol
        .last_known_record()?
        .start_notice()?
        .ancestors
        .last()?
        .tenure
        .directory()
        .to_string();
    Some(RestoredFrom {
        cluster_uid,
        last_segment: None,
        to_target: true,
        target: None,
        former_major: None,
        took_over: true,
    })
}

/// Writes the name again for the backup that begins. A lifecycle rule that removes files by age then keeps it
/// as long as the backup, and a backup volume that has moved to another namespace gets its new name.
pub(super) async fn renew(context: &BackupContext, repository: &PgBackRest) -> anyhow::Result<()> {
    let (cluster, path) =
        (context.cluster_config.settings()?.cluster.clone(), context.server.layout.data().join(NOTE_FILE));
    let note = match tokio::fs::read(&path).await {
        // A damaged note must not stop the backups. Without it, a restore finds two chains and asks the user.
        Ok(bytes) => serde_json::from_slice::<SourceNote>(&bytes).ok(),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(error).with_context(|| format!("reading {}", path.display())),
    };
    let directory = own_directory(context)?.to_string();
    let restored_from = note
        .filter(|it| it.cluster_uid == directory)
        .map(|it| it.restored_from)
        .or_else(|| link_to_partner(context));
    let mut former_owners = BTreeSet::new();
    if let Some(earlier) = repository.read_name().await? {
        former_owners = earlier.former_owners;
        former_owners.insert(format!("{}/{}", earlier.namespace, earlier.cluster));
        former_owners.remove(&format!("{}/{}", cluster.namespace, cluster.name));
    }
    let name =
        DirectoryName { namespace: cluster.namespace, cluster: cluster.name, restored_from, former_owners };
    Ok(repository.write_name(&name).await?)
}

#[cfg(test)]
mod tests {
    use super::SourceNote;
    use crate::samples;

    #[test]
    fn released_notes_are_read_and_written_unchanged() {
        for sample in samples::samples("restored-from") {
            let today = serde_json::to_value(samples::read::<SourceNote>(&sample)).unwrap();
            assert_eq!(today, samples::read::<serde_json::Value>(&sample), "{}", sample.display());
        }
    }
}
