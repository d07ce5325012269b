//! The wire format of the peer channel, and the client with which the operator asks a member a question.
//!
//! Agents announce their state to each other on this channel; `ha` defines these announcements, and `pki` whom a member
//! trusts. No message is longer than [`frame::MAX_FRAME`], and every wait has a limit. Both the agent and the operator
//! use this crate. `crates/agent/tests/peers.rs` tests it with real connections.

pub mod frame;
mod member_client;
pub mod question;

pub use member_client::{ANSWER_TIMEOUT, AskError, MemberClient, MemberClientError};
pub use question::{Answer, Question};
