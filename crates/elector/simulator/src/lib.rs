//! Seeded simulator of the generic leader election. It runs three to five instances of
//! [`ha::election::Candidate`] against models of an API server, a network, watches, processes and clocks.
//!
//! Each seed determines one simulated run (a "world"), in which these invariants are checked:
//!
//! - **E1** At most one candidate may act as leader at any time. This assumes that boot-time clocks run
//!   within 10 % of the true rate. Wall clocks may jump by any amount.
//! - **E2** Each term has a higher epoch than every earlier term, even after the Lease was deleted.
//! - **E3** Some time after the faults have ended, there is a stable leader.
//! - **E4** If every request reaches the API server, the leader keeps its term, even if answers get lost.
//! - **E5** Without faults, the Lease is written once for each renewal and rarely read.
//!
//! E1 has one exception. A candidate takes over after the leader was silent for the TTL that the Lease names.
//! If the Lease is deleted before a candidate has seen it, that candidate uses its own TTL, which may be too
//! short. The simulator therefore never deletes the Lease in worlds where the TTLs differ.
//!
//! The faults are as harsh as real ones. Requests arrive long after their sender has timed out, answers to
//! successful writes get lost, watches lag, and frozen processes resume where they stopped.
//! `matriarch-elector-sim --mutations` enables deliberate bugs, to show that the simulator finds them.

pub mod api_server;
pub mod candidate;
pub mod clock;
pub mod mutation;
pub mod run;
pub mod world;

pub use mutation::ElectionMutation;
pub use run::{ElectionOutcome, run_seed};
pub use world::WorldKind;
