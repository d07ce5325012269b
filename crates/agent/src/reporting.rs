//! What this member tells people: the cluster's status, Events, readiness and metrics.

mod api_request_metrics;
pub(crate) mod cluster_status;
pub(crate) mod event_sender;
mod events;
pub mod http;
mod init_progress;
pub(crate) mod last_failover;
pub(crate) mod leaderless_status;
mod long_recovery;
pub(crate) mod member_problem;
pub(crate) mod reporter;
mod space_need;
pub(crate) mod user_queries;
pub(crate) mod volume_monitor;
