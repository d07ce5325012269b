//! What the agent is told to do: its flags, and the cluster's settings, Secrets and parameters.

pub mod agent_config;
pub(crate) mod cluster_config;
pub(crate) mod hba_secret;
pub(crate) mod launched;
pub(crate) mod memory_limit;
pub(crate) mod object_changes;
pub(crate) mod parameters;
mod pool_settings;
pub(crate) mod server_settings;
