//! Leader election between equal processes by compare-and-swap on one Lease, without a database.
//!
//! The crate `elector` offers this election to any application, and the operator uses it among its replicas.
//! Each process is a *candidate*. This module decides when a candidate reads, takes, renews, transfers and
//! releases the Lease, and until when it may *act*, that is, work as the leader.
//!
//! The holder of the Lease writes a TTL into it. Another candidate takes over when it has seen no renewal for
//! that long. Each successful write lets the holder act for less than one TTL, counted from *before* the
//! write was sent. A deleted Lease is not free, because its last holder may still act. So a candidate also
//! waits one TTL before it takes a missing Lease.
//!
//! Two candidates never act at once, provided that their clocks run within [`CLOCK_RATE_PERMILLE`] of the
//! true rate. Each candidate uses only its own clock, whose time the caller passes in. Each term has an epoch
//! (a fencing token) that is higher than all earlier epochs.
//!
//! `tests::exhaustive` tries every order of events for two candidates, including lost
//! responses. The simulator `matriarch-elector-sim` adds clock drift, pauses and API faults, with three or
//! more candidates. It also switches off each [rule](crate::Rule) in turn.

mod candidate;
mod record;
mod times;

pub use candidate::{Candidate, NotInOffice, Seen};
pub use record::{Candidacy, Content, ElectionAnswer, ElectionRecord, Next, Request};
pub use times::{CLOCK_RATE_PERMILLE, InvalidTimes, Times};

#[cfg(test)]
mod tests;
