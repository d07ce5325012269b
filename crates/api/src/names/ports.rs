//! Ports of a member's pod.

/// PostgreSQL.
pub const POSTGRES: u16 = 5432;
/// The port name of [`POSTGRES`]. kube-proxy matches the ports of a Service and its EndpointSlices by name,
/// so they must all use this name (K2).
pub const POSTGRES_NAME: &str = "postgres";
/// Where a session proxy listens for the clients of its read Service.
pub const PROXY_READ: u16 = 5433;
/// The supervisor's listener, which answers `/livez` (K7).
pub const LIVE: u16 = 8007;
/// The name of [`LIVE`].
pub const LIVE_NAME: &str = "live";
/// The agent's `/readyz`, `/metrics` and `/status`.
pub const HTTP: u16 = 8008;
/// The name of [`HTTP`].
pub const HTTP_NAME: &str = "http";
/// The query string with which a member's `/metrics` leaves out PostgreSQL's statistics, and so never waits for them.
pub const ONLY_AGENT_METRICS: &str = "only=agent";
/// The channel between agents, with mutual TLS.
pub const PEER: u16 = 8009;
/// The name of [`PEER`].
pub const PEER_NAME: &str = "peer";
/// pgBackRest's server, with mutual TLS. It runs on standbys from which a backup is taken, and in the pod
/// that serves a backup repository from a volume.
pub const BACKUP: u16 = 8010;
/// The channel from session proxies to the agent, with mutual TLS. It is open only while `spec.proxy` is set.
pub const PROXY_EVENTS: u16 = 8011;
