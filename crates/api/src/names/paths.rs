//! Paths inside a member's container.

/// The mount point of the data volume, which holds PGDATA, the member's promise and a copy of the settings.
pub const VOLUME: &str = "/var/lib/matriarch";
/// PGDATA. It is a subdirectory, because the kubelet gives the mount point a mode that PostgreSQL refuses.
pub const PGDATA: &str = "/var/lib/matriarch/pgdata";
/// Where the init container puts the agent.
pub const BIN: &str = "/matriarch/bin";
/// The agent in a member's container.
pub const AGENT: &str = "/matriarch/bin/matriarch-agent";
/// The agent in its own image.
pub const AGENT_IN_IMAGE: &str = "/usr/local/bin/matriarch-agent";
/// The directory with pgBackRest, its dynamic loader and its libraries, which are patched to run from this
/// path. The init container copies them here if the cluster has `spec.backup`.
pub const PGBACKREST: &str = "/matriarch/bin/pgbackrest";
/// The directory with pgBackRest in the agent's image.
pub const PGBACKREST_IN_IMAGE: &str = "/usr/local/lib/pgbackrest";
/// Where the init container writes the generated `passwd` and `group` (P26).
pub const ETC: &str = "/matriarch/etc";
/// The generated `passwd`, mounted over `/etc/passwd`.
pub const PASSWD: &str = "/matriarch/etc/passwd";
/// The generated `group`, mounted over `/etc/group`.
pub const GROUP: &str = "/matriarch/etc/group";
/// The generated `nsswitch.conf`, mounted over `/etc/nsswitch.conf` where pgBackRest runs. pgBackRest brings
/// its own C library, and this file keeps that library from loading the image's NSS modules.
pub const NSSWITCH: &str = "/matriarch/etc/nsswitch.conf";
/// A memory volume to which certificates and keys are copied, mode 0600 (K10).
pub const TLS: &str = "/matriarch/tls";
/// PostgreSQL's Unix socket.
pub const SOCKET: &str = "/var/run/postgresql";
/// Where the token of the service account is, as client libraries expect it.
pub const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Where the pod that serves a volume repository (backups kept on a volume) mounts that volume.
pub const REPOSITORY: &str = "/repository";
/// The parent of the clusters' directories in a volume repository. The volume's root is not used, because
/// `lost+found` there would be mistaken for a cluster.
pub const REPOSITORY_CLUSTERS: &str = "/repository/clusters";
