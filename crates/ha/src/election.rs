//! Leader election between equal processes by compare-and-swap on one Lease, without a database.
//!
//! The crate `elector` offers this election to any application, and the operator uses it among its replicas.
//! This module decides when to read, take, renew, transfer and release the Lease, and until when this
//! candidate may act. Time is passed in and always comes from the candidate's own clock, so the clocks of two
//! machines are never compared. A candidate takes over when it has itself seen no renewal for the TTL that
//! the holder wrote into the Lease. The holder acts only until a deadline, which counts from *before* it sent
//! its last confirmed write.
//!
//! Two candidates never act at once while their clock rates are within [`CLOCK_RATE_PERMILLE`] of the true
//! rate, and every epoch (the fencing token) is above all earlier ones. A missing Lease is not free, because
//! its last holder may still act. A candidate therefore waits as long as it would for a silent holder.
//!
//! `tests::no_interleaving_lets_two_lead` tries every order of requests, effects and lost responses for two
//! candidates. `matriarch-elector-sim` adds clocks, pauses and API faults with three or more candidates, and
//! switches each [rule](crate::Rule) off once.

mod candidate;
mod record;
mod times;

pub use candidate::{Candidate, NotInOffice, Seen};
pub use record::{Candidacy, Content, ElectionAnswer, ElectionRecord, Next, Request};
pub use times::{CLOCK_RATE_PERMILLE, InvalidTimes, Times};

#[cfg(test)]
mod tests;
