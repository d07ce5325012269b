//! Tells the user what a restore in place takes back, before they agree to it.

use std::time::Duration;

use api::volume_deletion::member_of;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;

use crate::access::exec::query;
use crate::access::target::{self, Destination};
use crate::connection::Cluster;

const DATABASES: &str =
    "SELECT string_agg(datname, ', ' ORDER BY datname) FROM pg_database WHERE NOT datistemplate";
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn compose(cluster: &Cluster, target: &str) -> String {
    let databases = tokio::time::timeout(TIMEOUT, list_databases(cluster)).await.ok().flatten();
    let databases = databases.unwrap_or_else(|| "their names could not be read".to_owned());
    let namespaces = [vec![cluster.namespace()], cluster.object.spec.database_namespaces.clone()].concat();
    format!(
        "{} goes back to {target}, and is down until it is restored. All its roles and databases go back ({databases}), \
        for the applications in {}. The rows of unlogged tables, replication slots and the data of delayed standbys never return.",
        cluster.name(),
        namespaces.join(", ")
    )
}

/// What `--allow-data-loss` gives up. The claims are those that have diverged WAL, or may have.
pub(super) fn describe_loss(claims: &[PersistentVolumeClaim]) -> String {
    let members: Vec<&str> = claims.iter().filter_map(member_of).collect();
    let wal = if members.is_empty() {
        String::new()
    } else {
        format!(
            " So is the diverged WAL of {}, which may be the only copy of its commits.",
            members.join(", ")
        )
    };
    format!(
        "Every commit that the backups lack is deleted for good, so there may be no way back to the present.{wal}"
    )
}

/// A cluster that needs a restore may have no primary, so a failure here stops nothing.
async fn list_databases(cluster: &Cluster) -> Option<String> {
    let leader = target::find(cluster, &Destination::Leader, None).await.ok()?;
    Some(query(cluster, &leader.pod, DATABASES).await.ok()?.trim().to_owned())
}
