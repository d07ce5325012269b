//! A model checker for the failover protocol. Within small bounds, it tries every order of decisions, lost
//! and delayed messages, and crashes.
//!
//! It runs `ha::decide`, the same code that the agent and the simulator run, in a minimal environment. Where
//! the model is not exact, it allows more behaviors than reality does:
//!
//! - Time is not modeled. At each decision, every timeout in the agent's memory has already expired. Each
//!   peer's announcement (the state that it sends to the other members) has either just arrived or been lost.
//!   So a member may suspect at any moment that the leader has failed, and safety cannot depend on a timeout
//!   ([`knowledge`]).
//! - The agent's memory is rebuilt for each decision. The model's state holds only the parts that cannot be
//!   rebuilt, such as fence tokens.
//! - Outdated announcements are not modeled, except for the part that reports a member's seal and the end of
//!   its log. After this report has changed, any peer may still remember the previous one.
//! - A compare-and-swap of the record takes effect at once or never. Its answer arrives at any later time or
//!   never. An agent's copy of the record may stay outdated for any time. The swaps of a major upgrade may
//!   also take effect late ([`upgrade`]).
//! - Each action of a decision is a separate step. A member seals and reports the seal in a single step. A
//!   rewind also takes one step. A promotion, a change of `synchronous_standby_names` and streaming each take
//!   several steps ([`step`]).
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
pub mod upgrade;

pub use bound::Bound;
pub use check::{SearchResult, check, transitions};
pub use mutation::ModelMutation;
pub use phase::{MemberPhase, Transitions};
