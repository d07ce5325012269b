//! The agent's HTTP server: `/readyz` (K7), `/status` and `/metrics`.
//!
//! Readiness is computed from the `View` that the driver last published. Publishing a view only replaces a
//! pointer, so it never blocks the driver. Readiness has no effect on elections. The liveness probe is not
//! answered here, but by the supervisor (`supervisor::livez`).

mod findings;
mod first_join;
mod metrics;
mod missing_stream;
mod readiness;
mod server;
mod statistics;
mod status;

pub use metrics::{AgentMetrics, RequestOutcome, Verb};
pub use readiness::{Readiness, readiness};
pub use server::serve;
pub use statistics::StatisticsHandle;
pub(super) use statistics::write_series;
pub use status::StatusHandle;
