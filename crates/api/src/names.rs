//! The names of objects, labels, annotations, ports and paths.
//!
//! The operator and the agent must agree on these names, so both take them from this module. A cluster's name
//! has at most [`MAX_CLUSTER_NAME`] characters, so every derived name fits Kubernetes' limit of 63.

pub mod labels;
pub mod paths;
pub mod ports;
pub mod user_keys;

/// The maximum length of a PostgresCluster's name (K23).
pub const MAX_CLUSTER_NAME: usize = 40;
/// The name of the pool that every cluster has. A pool is a group of members that share a StatefulSet.
pub const DEFAULT_POOL: &str = "default";
/// The name of the `volumeClaimTemplate` for the data volume. The claims are named `pgdata-<pod>`.
pub const DATA_CLAIM: &str = "pgdata";
/// The container that runs the supervisor, the agent and PostgreSQL.
pub const CONTAINER: &str = "postgres";
/// During a major upgrade, the container that runs the new version's programs for the agent.
pub const NEXT_CONTAINER: &str = "next";
/// The agent's subcommand that [`NEXT_CONTAINER`] runs.
pub const NEXT_COMMAND: &str = "next";
/// The init container that copies the agent into the pod.
pub const INSTALL_CONTAINER: &str = "install-agent";
/// The init container that adds the old names of time zones to those of PostgreSQL's image.
pub const TIME_ZONES_CONTAINER: &str = "matriarch-time-zones";
/// The agent's subcommand that [`TIME_ZONES_CONTAINER`] runs.
pub const TIME_ZONES_COMMAND: &str = "time-zones";
/// The environment variable that has the name of a member's pool. It is unset in the default pool.
pub const POOL_VARIABLE: &str = "MATRIARCH_POOL";
/// The environment variable that has the role of a member's pool. It is unset in the default pool.
pub const POOL_ROLE_VARIABLE: &str = "MATRIARCH_POOL_ROLE";
/// The variable that names a member's image while that image is being rolled out.
pub const NEW_IMAGE_VARIABLE: &str = "MATRIARCH_NEW_IMAGE";
/// Environment variable of a member: `true` with `postgres.tuning: auto`.
pub const TUNED_VARIABLE: &str = "MATRIARCH_TUNED";
/// Environment variable of a tuned member: the stated memory of its container, in bytes.
pub const MEMORY_VARIABLE: &str = "MATRIARCH_MEMORY";
/// Environment variable of a tuned member: the huge pages of its container, in bytes.
pub const HUGE_PAGES_VARIABLE: &str = "MATRIARCH_HUGE_PAGES";
/// The key of the cluster's UID in the Secret [`proxy_sidecar_secret`].
pub const CLUSTER_UID_KEY: &str = "cluster-uid";
/// The key of [`crate::MemberSettings`] in the ConfigMap `<cluster>-settings`.
pub const SETTINGS_KEY: &str = "settings.json";
/// The key of [`crate::databases::WantedObjects`] in the Secret `<cluster>-databases`. In the ConfigMap
/// `<cluster>-settings`, the same key holds a digest of the Secret's value.
pub const DATABASES_KEY: &str = "databases.json";
/// The key of the [`crate::backups::BackupRequest`]s in the ConfigMap `<cluster>-settings`. The key is absent
/// if there are no requests.
pub const BACKUPS_KEY: &str = "backups.json";
/// The key in the ConfigMap `<cluster>-settings` that asks the leader for a [`crate::WalSwitch`]. Its value is
/// the time that the switch must cover.
pub const WAL_SWITCH_KEY: &str = "wal-switch";
/// The key in the ConfigMap `<cluster>-settings` with the time before which no backup expires, because a restore
/// may need it.
pub const KEEP_BACKUPS_KEY: &str = "keep-backups-until";
/// The finalizer on a PostgresCluster. It lets the operator delete the cluster's objects in order (K15).
pub const FINALIZER: &str = "matriarch.dev/ordered-deletion";

/// The StatefulSet of the default pool.
pub fn stateful_set(cluster: &str) -> String {
    cluster.to_owned()
}

/// The StatefulSet of a pool of `spec.pools`, and the Service of a reporting pool.
pub fn pool(cluster: &str, pool: &str) -> String {
    format!("{cluster}--{pool}")
}

/// The pod with this ordinal in a StatefulSet. That of the default pool is named like the cluster.
pub fn pod(stateful_set: &str, ordinal: u32) -> String {
    format!("{stateful_set}-{ordinal}")
}

/// The ordinal in a pod's name; `None` if the pod does not belong to the StatefulSet.
pub fn ordinal(stateful_set: &str, pod: &str) -> Option<u32> {
    let digits = pod.strip_prefix(stateful_set)?.strip_prefix('-')?;
    if digits.len() > 1 && digits.starts_with('0') || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}

/// The PersistentVolumeClaim of this pod's data volume.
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

/// The name shared by the Service, Deployment and other objects of the session proxy.
pub fn proxy(cluster: &str) -> String {
    format!("{cluster}-pgproxy")
}

/// The Service of the session proxy that leads to the members of [`read_service`].
pub fn proxy_read_service(cluster: &str) -> String {
    format!("{}-read", proxy(cluster))
}

/// Both Services of the session proxy. The one for the primary is first.
pub fn proxy_services(cluster: &str) -> [String; 2] {
    [proxy(cluster), proxy_read_service(cluster)]
}

/// The Secret with all that a proxy in an application's pod needs.
pub fn proxy_sidecar_secret(cluster: &str) -> String {
    format!("{}-sidecar", proxy(cluster))
}

/// The Secret with the certificate that proxies show to agents, and the authorities that proxies trust. Its
/// name does not end in `-client-tls`, as that of a cluster named `<cluster>-pgproxy` would.
pub fn proxy_client_secret(cluster: &str) -> String {
    format!("{}-client-cert", proxy(cluster))
}

/// The Secret with the certificate that proxies show to clients.
pub fn proxy_server_secret(cluster: &str) -> String {
    format!("{}-server-cert", proxy(cluster))
}

/// The Lease that carries the record.
pub fn lease(cluster: &str) -> String {
    cluster.to_owned()
}

/// The ConfigMap with the settings for members.
pub fn settings(cluster: &str) -> String {
    format!("{cluster}-settings")
}

/// The ConfigMap with the last pod template under which all members were ready (K12). It also stores the
/// values that the operator chose for omitted fields of the spec (K24).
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

/// The Secret that applications use to log in as a PostgresRole. None of a cluster's own Secrets ends in
/// `-login`, so the names do not collide even if a role is named like a cluster.
pub fn login_secret(role: &str) -> String {
    format!("{role}-login")
}

/// The Secret with the encryption key for the WAL archive and the backups, unless the user supplies a key.
pub fn backup_key_secret(cluster: &str) -> String {
    format!("{cluster}-backup-key")
}

/// The name shared by the StatefulSet, Service and Secret of the cluster's volume repository. A volume
/// repository is a pgBackRest server that stores backups on its own volume.
pub fn repository(cluster: &str) -> String {
    format!("{cluster}-repository")
}

/// The name for a PostgresBackup that the operator creates to represent an existing backup. This is needed
/// when the backup has no PostgresBackup yet, for example after a scheduled backup.
///
/// `backup` is pgBackRest's label, such as `20261220-010000F_20261224-010000I`. The part after the last `_`
/// is unique by itself, so the name uses only that part.
pub fn shown_backup(cluster: &str, backup: &str) -> String {
    let own = backup.rsplit('_').next().unwrap_or(backup);
    format!("{cluster}-{}", own.to_ascii_lowercase())
}

/// The temporary PostgresCluster of a restore drill, which is a test restore of the cluster's backups. If the
/// name would be too long, the cluster's name is truncated and a hash (FNV-1a) keeps the result unique.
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

/// The Secret with the CA certificate and its private key. Members cannot read this Secret.
pub fn ca_secret(cluster: &str) -> String {
    format!("{cluster}-ca")
}

/// The Secret with PostgreSQL's server certificate.
pub fn server_secret(cluster: &str) -> String {
    format!("{cluster}-server-tls")
}

/// The Secret with the certificate that agents use to authenticate each other as members (K10).
pub fn peer_secret(cluster: &str) -> String {
    format!("{cluster}-peer-tls")
}

/// The Secret with the client certificate for replication.
pub fn client_secret(cluster: &str) -> String {
    format!("{cluster}-client-tls")
}

/// All Secrets that the operator may write for a cluster, apart from those of its PostgresRoles.
pub fn all_secrets(cluster: &str) -> [String; 12] {
    [
        superuser_secret,
        app_secret,
        databases_secret,
        backup_key_secret,
        repository,
        ca_secret,
        server_secret,
        peer_secret,
        client_secret,
        proxy_sidecar_secret,
        proxy_client_secret,
        proxy_server_secret,
    ]
    .map(|name_of| name_of(cluster))
}

/// The ServiceAccount, Role and RoleBinding of members.
pub fn member_role(cluster: &str) -> String {
    format!("{cluster}-member")
}

/// The PodDisruptionBudget of the members that can lead.
pub fn disruption_budget(cluster: &str) -> String {
    cluster.to_owned()
}

/// The NetworkPolicy of the members.
pub fn network_policy(cluster: &str) -> String {
    format!("{cluster}-members")
}

/// The DNS name of a member. Replication clients check that the server certificate has this name (K5).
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

/// The common name in the client certificate. `pg_ident.conf` maps it to the replication roles.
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
            proxy_client_secret(&cluster),
            format!("{}-ipv4", proxy_read_service(&cluster)),
            shown_backup(&cluster, "20261220-010000F_20261224-010000I"),
            format!("{}-{}", pool(&cluster, "p123456789"), "0123456789"),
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
