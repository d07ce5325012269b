//! A model checker for the protocol: within small bounds it tries every order of decisions, losses, delays and
//! crashes.
//!
//! It uses `ha::decide`, the code of the agent and the simulator. The world around it is as small as possible.
//! Where the model is not exact, it allows more than reality does:
//!
//! - No time. A decision is made an hour after everything that is remembered, on announcements that were just heard
//!   or lost. So every suspicion is possible at any moment, and no wait protects anybody (`knowledge`).
//! - No memory in the state. It is rebuilt for each decision. What it holds besides observations is part of the state:
//!   proofs, reports that members gave once, and where names came into force.
//! - Announcements are current or lost. Of older ones only seal reports matter. Anybody may remember the newest report
//!   that a member would no longer give (`state`, `outlived`).
//! - A swap takes effect at once or never. Its answer comes at any later time or never. Snapshots of the record may
//!   be old for any time.
//! - Each action of a decision is a step of its own. A seal with its report is one step, and so is a rewind with a start.
//!   Promotions, changes of names and streams are several steps (`step`).
//! - Equal states are merged: records that nobody knows any more are dropped, and log records are renumbered.
//!
//! `matriarch-model --mutations` shows that the search finds errors. The states that it must reach show that it
//! means something (`check`).

pub mod bound;
pub mod check;
pub mod decider;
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
pub use check::{Verdict, check, transitions};
pub use mutation::Mutation;
pub use phase::{Phase, Transitions};
