//! Adapters over the Kubernetes API.
//!
//! Every call has a timeout, and the client never retries on its own. After a timeout, 401, 403, 429 or 5xx,
//! the state of the object counts as *unknown*. Fields with a single writer are written by typed server-side
//! apply. Competing writers use compare-and-swap on `resourceVersion` ([`record`], [`endpoint_slices`],
//! [`leader_election`]). This crate knows nothing about PostgreSQL.

mod adaptive_timeout;
pub mod apply;
pub mod call;
mod checked_api;
pub mod client;
// The plugin is also built for macOS, which lacks this clock.
#[cfg(target_os = "linux")]
pub mod clock;
pub mod delete;
pub mod endpoint_slices;
pub mod events;
mod finalizers;
mod guarded;
pub mod labels;
#[cfg(target_os = "linux")]
pub mod leader_election;
pub mod nodes;
pub mod pods;
pub mod record;
pub mod rollback;
#[cfg(target_os = "linux")]
pub mod signals;
pub mod stall;
pub mod status;
pub mod warnings;
pub mod watch;

#[cfg(test)]
mod mock;
#[cfg(test)]
#[path = "../../../tests/released/samples.rs"]
mod samples;

pub use apply::FieldManager;
pub use call::{CallError, Calls, ErrorClass, Object, bounded};
pub use checked_api::{CheckedApi, InvalidName, check_name};
pub use guarded::{Guarded, Unreadable};
