//! Leader election between equal processes by compare-and-swap on one Lease, without a database.
//!
//! The elector uses it for any application, and the operator for its replicas. It decides when to read, take,
//! renew, transfer and release the Lease, and until when this candidate may act. Time is an argument, always
//! by the candidate's own clock. A candidate takes over when *it* has seen no renewal for the TTL *in the
//! record*. It acts only until a deadline that counts from *before* the request that is known to have
//! succeeded. The clocks of two machines are never compared.
//!
//! Two candidates never act at once while their clocks run at rates within [`CLOCK_RATE_PERMILLE`] of the true
//! one, and every epoch (the fencing token) is above all earlier ones. A missing Lease does not mean that it is
//! free: the candidate waits as for a silent holder, because whoever held it may still act.
//!
//! `tests::no_interleaving_lets_two_lead` tries every order of requests, effects and lost answers of two
//! candidates. `matriarch-elector-sim` adds clocks, pauses and API faults with three and more candidates, and
//! switches each of its [rules](crate::Rule) off once.

mod candidate;
mod record;
mod times;

pub use candidate::{Candidate, NotInOffice, Seen};
pub use record::{Answer, Candidacy, Content, Next, Record, Request};
pub use times::{CLOCK_RATE_PERMILLE, InvalidTimes, Times};

#[cfg(test)]
mod tests;
