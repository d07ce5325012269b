//! Tells a restore that takes its original's place from a copy, whose original may still run.

use api::{MemberSettings, Repository, Restore};
use backup::DirectoryName;

use crate::backups::reading::source::Source;
use crate::bootstrap::earlier_backups::{are_all_ignored, owner_of};

/// Whether the cluster restores its own backups to go on with them. In case of doubt it is a copy.
pub(super) async fn is_successor(
    wanted: &MemberSettings,
    restore: &Restore,
    repository: &Repository,
    source: &Source<'_>,
) -> bool {
    if restore.cluster.is_some() {
        return false;
    }
    if restore.optional {
        return true;
    }
    // A test copy in another Kubernetes cluster can have the original's name, but it only reads the repository. A
    // restore in place may do that too, and ignores all backups.
    if repository.read_only && !are_all_ignored(wanted) {
        return false;
    }
    let owner = owner_of(wanted);
    let is_own = |name: DirectoryName| name.namespace == owner.namespace && name.cluster == owner.cluster;
    match source.read_through_outages(|| source.repository.read_name()).await {
        Ok(name) => name.is_some_and(is_own),
        Err(error) => {
            tracing::warn!(error = format!("{error:#}"), "it is not known whose backups are restored");
            false
        }
    }
}
