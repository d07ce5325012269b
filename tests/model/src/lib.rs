//! A model checker for the failover protocol. Within small bounds, it tries every order of decisions, lost
//! and delayed messages, and crashes.
//!
//! It runs `ha::decide`, the same code as the agent and the simulator, in a minimal environment. Where the
//! model is not exact, it allows more behaviors than reality does:
//!
//! - Timing is not modeled. At each decision, all that the agent remembers is at least an hour old, and
//!   announcements were either just heard or lost. So a member may suspect the leader at any moment, and
//!   safety cannot depend on a timeout ([`knowledge`]).
//! - The agent's memory is rebuilt for each decision. The state holds only what cannot be rebuilt: proofs of
//!   won elections, earlier seal reports, and the log position at which `synchronous_standby_names` took
//!   effect.
//! - An announcement is either current or lost. The exception is a seal report: after a member's report has
//!   changed, any peer may still remember the previous one (`outlived` in [`state`]).
//! - A compare-and-swap of the record takes effect at once or never. Its answer arrives at any later time or
//!   never. An agent's copy of the record may stay outdated for any time.
//! - Each action of a decision is a separate step. A seal includes its report, and a rewind is atomic.
//!   Promotions, changes of `synchronous_standby_names` and streaming take several steps ([`step`]).
//! - Equivalent states are merged: versions of the record that no member knows are dropped, and WAL records
//!   are renumbered.
//!
//! `matriarch-model --mutations` switches off one rule of the protocol at a time, to show that the search
//! does find errors. [`check`](mod@check) also requires that certain states are reached, so that the search
//! cannot pass trivially.

pub mod action;
pub mod bound;
pub mod check;
pub mod decider;
mod effects;
pub mod invariants;
pub mod knowledge;
pub mod log;
pub mod member_index;
pub mod mutation;
pub mod phase;
pub mod record;
pub mod state;
pub mod step;

pub use bound::Bound;
pub use check::{SearchResult, check, transitions};
pub use mutation::ModelMutation;
pub use phase::{MemberPhase, Transitions};
