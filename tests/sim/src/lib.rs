//! A seeded simulator of the protocol. It runs the agents' real decision function, `ha::decide`, against
//! models of PostgreSQL, the API server, the network, disks, processes and clocks. It checks every invariant
//! after every event.
//!
//! A *world* is one simulated cluster. All of its randomness derives from one seed, so a failing seed replays
//! exactly. The model assumes the worst: clients write to *any* primary whose gate is open, responses get
//! lost after their request took effect, and frozen processes resume where they stopped. `matriarch-sim
//! --mutations` breaks the protocol on purpose, to show that the simulator finds the bugs.
//!
//! In all modules, `m` is an index into `World::members`, and times are in nanoseconds. "The names" is short
//! for `synchronous_standby_names`.

pub mod actions;
pub mod agent;
pub mod api_server;
mod archive;
pub mod data_copy;
pub mod dice;
pub mod event;
pub mod faults;
pub mod features;
mod human;
pub mod invariants;
pub mod labels;
pub mod logical;
pub mod lost_record;
pub mod major_upgrade;
pub mod member;
pub mod misreading;
pub mod mutation;
pub mod mutation_table;
pub mod network;
pub mod operator;
pub mod parallel;
pub mod pools;
pub mod postgres;
pub mod record_propagation;
pub mod replay;
pub mod replication;
pub mod run;
pub mod scenario;
pub mod server_steps;
pub mod servers;
pub mod sites;
pub mod summary;
pub mod wal;
pub mod world;
pub mod zombie;
mod zones;

pub use features::{Feature, Features};
pub use mutation::Mutation;
pub use run::{SeedKind, SeedOutcome, run};
