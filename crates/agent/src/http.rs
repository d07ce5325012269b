//! The agent's HTTP server: `/readyz` (K7), `/status` and `/metrics`.
//!
//! Readiness is computed from the `View` that the driver last published. Publishing a view only replaces a
//! pointer, so it never blocks the driver. Elections do not depend on readiness. The supervisor answers the
//! liveness probe (`supervisor::livez`).

mod findings;
mod metrics;
mod missing_stream;
mod readiness;
mod server;
mod status;

pub use findings::{DivergedWal, Findings};
pub use metrics::{AgentMetrics, RequestOutcome, Verb};
pub use readiness::{Readiness, readiness};
pub use server::serve;
pub use status::StatusHandle;
