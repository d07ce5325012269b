//! Seeded simulator of the generic leader election: the same [`ha::election::Candidate`] as in the sidecar, three to
//! five of them, over models of an API server, a network, watches, processes and clocks.
//!
//! Each seed is one world. These invariants are checked after every event:
//!
//! - **E1** At no time may two candidates act, as long as boot-time clocks run within 10 % of the true rate. Wall
//!   clocks may step by any amount.
//! - **E2** Each term has an epoch that is higher than that of every earlier term, even after the Lease was deleted.
//! - **E3** Some time after the faults have ended, there is a leader, and it stays.
//! - **E4** While every request arrives and only answers get lost, no term ends.
//! - **E5** At rest, the Lease is written once for each renewal and hardly read.
//!
//! E1 has a limit: if the Lease is deleted while no candidate remembers its TTL, each uses its own. So worlds in which
//! the TTLs differ have no deletions.
//!
//! The model must not be kinder than reality: requests arrive long after their sender has given up, answers of
//! successful writes get lost, watches lag, and frozen processes continue where they stopped. `matriarch-elector-sim
//! --mutations` proves that the simulator finds errors.

pub mod api_server;
pub mod candidate;
pub mod clock;
pub mod mutation;
pub mod run;
pub mod world;

pub use mutation::Mutation;
pub use run::{Outcome, run_seed};
pub use world::WorldKind;
