//! The names of objects, labels, annotations, ports and paths.
//!
//! The operator and the agent must agree on these names, so neither builds one itself. A cluster's name has
//! at most [`MAX_CLUSTER_NAME`] characters, which keeps every derived name within Kubernetes' limit of 63.

pub mod labels;
pub mod paths;
pub mod ports;

/// The longest name of a PostgresCluster (K23).
pub const MAX_CLUSTER_NAME: usize = 40;
/// The pool (a group of members with one StatefulSet) that every cluster has.
pub const DEFAULT_POOL: &str = "default";
/// The claim template of the data volume. Claims are named `pgdata-<pod>`.
pub const DATA_CLAIM: &str = "pgdata";
/// The container that runs the supervisor, the agent and PostgreSQL.
pub const CONTAINER: &str = "postgres";
/// The init container that copies the agent into the pod.
pub const INSTALL_CONTAINER: &str = "install-agent";
/// The key in the settings ConfigMap that holds [`crate::MemberSettings`].
pub const SETTINGS_KEY: &str = "settings.json";
/// The key in the Secret of [`databases_secret`] that holds [`crate::databases::WantedObjects`]. The
/// ConfigMap with the settings has the digest of that text under the same key.
pub const DATABASES_KEY: &str = "databases.json";
/// The key in the settings ConfigMap that holds the [`crate::backups::BackupRequest`]s. It is absent if there
/// are no requests.
pub const BACKUPS_KEY: &str = "backups.json";
/// The finalizer with which the operator deletes a cluster's objects in order (K15).
pub const FINALIZER: &str = "matriarch.dev/ordered-deletion";

/// The StatefulSet of the default pool.
pub fn stateful_set(cluster: &str) -> String {
    cluster.to_owned()
}

/// The pod with this ordinal of the default pool.
pub fn pod(cluster: &str, ordinal: u32) -> String {
    format!("{cluster}-{ordinal}")
}

/// The ordinal in a pod's name; `None` if the pod does not belong to the cluster's default pool.
pub fn ordinal(cluster: &str, pod: &str) -> Option<u32> {
    let digits = pod.strip_prefix(cluster)?.strip_prefix('-')?;
    if digits.len() > 1 && digits.starts_with('0') || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}

/// The claim of this pod's data volume.
pub fn data_claim(pod: &str) -> String {
    format!("{DATA_CLAIM}-{pod}")
}

/// The headless Service that gives members stable host names.
pub fn headless_service(cluster: &str) -> String {
    format!("{cluster}-pods")
}

/// The default name of the Service that routes to the primary.
pub fn write_service(cluster: &str) -> String {
    format!("{cluster}-pgwrite")
}

/// The default name of the Service that routes to the standbys.
pub fn read_service(cluster: &str) -> String {
    format!("{cluster}-pgread")
}

/// The Lease that carries the record.
pub fn lease(cluster: &str) -> String {
    cluster.to_owned()
}

/// The ConfigMap with the settings for members.
pub fn settings(cluster: &str) -> String {
    format!("{cluster}-settings")
}

/// The ConfigMap in which the operator keeps the last good pod template (K12).
pub fn last_good_template(cluster: &str) -> String {
    format!("{cluster}-template")
}

/// The Secret with the superuser's password.
pub fn superuser_secret(cluster: &str) -> String {
    format!("{cluster}-superuser")
}

/// The Secret that applications use.
pub fn app_secret(cluster: &str) -> String {
    format!("{cluster}-app")
}

/// The Secret with the roles and databases that the leader must create. It exists only if the cluster has
/// PostgresRoles or PostgresDatabases.
pub fn databases_secret(cluster: &str) -> String {
    format!("{cluster}-databases")
}

/// The Secret with which applications log in as a PostgresRole. None of a cluster's own Secrets ends in
/// `-login`, so a role and a cluster may have the same name.
pub fn login_secret(role: &str) -> String {
    format!("{role}-login")
}

/// The Secret with the key that encrypts archive and backups, unless the user names one.
pub fn backup_key_secret(cluster: &str) -> String {
    format!("{cluster}-backup-key")
}

/// The StatefulSet, the Service and the Secret of the cluster's volume repository, a backup server with its
/// own volume.
pub fn repository(cluster: &str) -> String {
    format!("{cluster}-repository")
}

/// The PostgresBackup that the operator creates to show a backup that has none yet, such as a scheduled
/// backup. `backup` is pgBackRest's label, such as `20261220-010000F_20261224-010000I`. Only the part after
/// the last `_` is used, which is unique.
pub fn shown_backup(cluster: &str, backup: &str) -> String {
    let own = backup.rsplit('_').next().unwrap_or(backup);
    format!("{cluster}-{}", own.to_ascii_lowercase())
}

/// The temporary PostgresCluster of a restore drill. A name that would be too long is truncated and made
/// unique with a hash.
pub fn restore_drill(cluster: &str) -> String {
    const END: &str = "-drill";
    if cluster.len() + END.len() <= MAX_CLUSTER_NAME {
        return format!("{cluster}{END}");
    }
    let hash = cluster
        .bytes()
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    let begin: String = cluster.chars().take(MAX_CLUSTER_NAME - END.len() - 9).collect();
    format!("{begin}-{hash:08x}{END}")
}

/// The Secret with the certificate authority and its key; members cannot read it.
pub fn ca_secret(cluster: &str) -> String {
    format!("{cluster}-ca")
}

/// The Secret with PostgreSQL's server certificate.
pub fn server_secret(cluster: &str) -> String {
    format!("{cluster}-server-tls")
}

/// The Secret with the certificate by which agents prove to each other that they are members (K10).
pub fn peer_secret(cluster: &str) -> String {
    format!("{cluster}-peer-tls")
}

/// The Secret with the client certificate for replication.
pub fn client_secret(cluster: &str) -> String {
    format!("{cluster}-client-tls")
}

/// The ServiceAccount, Role and RoleBinding of members.
pub fn member_role(cluster: &str) -> String {
    format!("{cluster}-member")
}

/// The PodDisruptionBudget of the default pool.
pub fn disruption_budget(cluster: &str) -> String {
    cluster.to_owned()
}

/// The NetworkPolicy of the members.
pub fn network_policy(cluster: &str) -> String {
    format!("{cluster}-members")
}

/// The DNS name of a member. Replication connections verify it in the server certificate (K5).
pub fn member_host(cluster: &str, namespace: &str, pod: &str) -> String {
    format!("{pod}.{}.{namespace}.svc", headless_service(cluster))
}

/// The host name of a Service.
pub fn service_host(service: &str, namespace: &str) -> String {
    format!("{service}.{namespace}.svc")
}

/// The common name in a cluster's peer certificate. Agents check it when they connect to each other.
pub fn peer_common_name(cluster: &str, namespace: &str) -> String {
    format!("peer:{namespace}/{cluster}")
}

/// The common name in the client certificate, mapped to replication roles by `pg_ident`.
pub const REPLICATION_COMMON_NAME: &str = "matriarch-replication";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derived_names_fit_within_63_characters() {
        let cluster = "c".repeat(MAX_CLUSTER_NAME);
        let pod = pod(&cluster, 99);
        for name in [
            data_claim(&pod),
            headless_service(&cluster),
            format!("{}-ipv4", write_service(&cluster)),
            settings(&cluster),
            superuser_secret(&cluster),
            server_secret(&cluster),
            client_secret(&cluster),
            member_role(&cluster),
            shown_backup(&cluster, "20261220-010000F_20261224-010000I"),
            format!("{}-{}", stateful_set(&cluster), "0123456789"),
        ] {
            assert!(name.len() <= 63, "{name}");
        }
    }

    #[test]
    fn a_backup_is_shown_by_an_object_of_its_name() {
        assert_eq!(shown_backup("pg", "20261220-010000F"), "pg-20261220-010000f");
        assert_eq!(shown_backup("pg", "20261220-010000F_20261224-010000I"), "pg-20261224-010000i");
    }

    #[test]
    fn each_cluster_has_a_name_for_its_restore_drill() {
        assert_eq!(restore_drill("pg"), "pg-drill");
        let long = |end: char| restore_drill(&format!("{}{end}", "c".repeat(MAX_CLUSTER_NAME - 1)));
        assert_eq!(long('a').len(), MAX_CLUSTER_NAME);
        assert_ne!(long('a'), long('b'));
    }

    #[test]
    fn only_own_pods_have_an_ordinal() {
        assert_eq!(ordinal("pg", "pg-0"), Some(0));
        assert_eq!(ordinal("pg", "pg-12"), Some(12));
        for other in ["pg", "pg-", "pg-a", "pg-01", "pgx-1", "pg-reporting-0", "pg--1", "pg-+1"] {
            assert_eq!(ordinal("pg", other), None, "{other}");
        }
    }
}
