//! Paths inside a member's container.

/// The mount point of the data volume, which holds PGDATA, the member's promise and a copy of the settings.
pub const VOLUME: &str = "/var/lib/matriarch";
/// The data directory. It is a subdirectory of [`VOLUME`], because PostgreSQL refuses the permissions that
/// the kubelet sets on the mount point.
pub const PGDATA: &str = "/var/lib/matriarch/pgdata";
/// Where the init container puts the agent.
pub const BIN: &str = "/matriarch/bin";
/// The agent's executable in a member's container.
pub const AGENT: &str = "/matriarch/bin/matriarch-agent";
/// The agent's executable in the agent's image.
pub const AGENT_IN_IMAGE: &str = "/usr/local/bin/matriarch-agent";
/// The session proxy's executable in the agent's image.
pub const PROXY_IN_IMAGE: &str = "/usr/local/bin/matriarch-proxy";
/// The directory with pgBackRest, its dynamic loader and its libraries. These files are patched to run from
/// this path. The init container copies them here if the cluster has `spec.backup`.
pub const PGBACKREST: &str = "/matriarch/bin/pgbackrest";
/// The directory with pgBackRest in the agent's image.
pub const PGBACKREST_IN_IMAGE: &str = "/usr/local/lib/pgbackrest";
/// Where the init container generates `passwd` and `group`. `initdb` and libpq fail if the user ID has no
/// entry in `/etc/passwd` (P26).
pub const ETC: &str = "/matriarch/etc";
/// The generated `passwd`, mounted over `/etc/passwd`.
pub const PASSWD: &str = "/matriarch/etc/passwd";
/// The generated `group`, mounted over `/etc/group`.
pub const GROUP: &str = "/matriarch/etc/group";
/// The generated `nsswitch.conf`, mounted over `/etc/nsswitch.conf` in containers that run pgBackRest.
/// pgBackRest uses its own C library, and this file stops that library from loading the image's NSS modules.
pub const NSSWITCH: &str = "/matriarch/etc/nsswitch.conf";
/// The time zones of PostgreSQL's image.
pub const TIME_ZONES_IN_IMAGE: &str = "/usr/share/zoneinfo";
/// A copy of these with the old names added, mounted over [`TIME_ZONES_IN_IMAGE`].
pub const TIME_ZONES: &str = "/matriarch/etc/zoneinfo";
/// An in-memory volume. Certificates and keys are copied here with mode 0600 (K10).
pub const TLS: &str = "/matriarch/tls";
/// The directory of PostgreSQL's Unix socket.
pub const SOCKET: &str = "/var/run/postgresql";
/// The standard directory in which Kubernetes client libraries look for the service account token.
pub const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The mount point of the backup volume, in the pod that serves a backup repository from a volume.
pub const REPOSITORY: &str = "/repository";
/// Holds one subdirectory per cluster on the backup volume. The volume's root is not used for this, because
/// `lost+found` in the root would be mistaken for a cluster.
pub const REPOSITORY_CLUSTERS: &str = "/repository/clusters";
