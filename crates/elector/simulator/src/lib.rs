//! Seeded simulator of the generic leader election. It runs three to five instances of
//! [`ha::election::Candidate`] against models of an API server, a network, watches, processes and clocks.
//!
//! Each seed determines one simulated run (a "world"), in which these invariants are checked:
//!
//! - **E1** Two candidates are never allowed to act at the same time, as long as boot-time clocks run within
//!   10 % of the true rate. Wall clocks may jump by any amount.
//! - **E2** Each term has a higher epoch than every earlier term, even after the Lease was deleted.
//! - **E3** Some time after the faults have ended, there is a stable leader.
//! - **E4** While every request arrives and only answers get lost, no term ends.
//! - **E5** Without faults, the Lease is written once for each renewal and rarely read.
//!
//! E1 has a limit: if the Lease is deleted and no candidate remembers the holder's TTL, each candidate waits
//! only for its own TTL, which may be shorter. So the Lease is never deleted in worlds where the TTLs differ.
//!
//! The model must be as harsh as reality: requests arrive long after their sender has given up, answers to
//! successful writes get lost, watches lag, and frozen processes continue where they stopped.
//! `matriarch-elector-sim --mutations` turns on deliberate bugs, to show that the simulator finds them.

pub mod api_server;
pub mod candidate;
pub mod clock;
pub mod mutation;
pub mod run;
pub mod world;

pub use mutation::ElectionMutation;
pub use run::{ElectionOutcome, run_seed};
pub use world::WorldKind;
