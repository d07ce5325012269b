//! A seeded simulator of the protocol. It runs the agents' own `decide` with modelled PostgreSQL, API server,
//! network, disks, processes and clocks, and checks every invariant after every event.
//!
//! One seed is one world: everything random comes from one generator, so a failing seed replays exactly. The
//! model is never kinder than reality: clients write to *any* primary whose gate is open, answers get lost
//! after they took effect, and frozen processes continue where they stopped. `matriarch-sim --mutations` proves
//! that it finds errors.

pub mod actions;
pub mod agent;
pub mod api_server;
pub mod data_copy;
pub mod dice;
pub mod event;
pub mod faults;
pub mod invariants;
pub mod labels;
pub mod lost_record;
pub mod member;
pub mod misreading;
pub mod mutation;
pub mod mutation_table;
pub mod network;
pub mod operator;
pub mod parallel;
pub mod postgres;
pub mod record_propagation;
pub mod replay;
pub mod replication;
pub mod run;
pub mod scenario;
pub mod server_steps;
pub mod servers;
pub mod wal;
pub mod world;
pub mod zombie;

pub use mutation::Mutation;
pub use run::{Kind, Outcome, run};
