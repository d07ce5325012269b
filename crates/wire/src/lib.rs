//! The wire format of the peer channel, the TLS connections on which agents exchange state announcements.
//!
//! This crate also has the client that the operator uses to query a member on that channel. The crate `ha`
//! defines the announcements, and `pki` decides which certificates are trusted. No message is longer than
//! [`frame::MAX_FRAME`], and every wait has a timeout. `crates/agent/tests/integration/peers.rs` tests this crate with
//! real connections.

pub mod frame;
mod member_client;
pub mod proxy;
pub mod question;

pub use member_client::{ANSWER_TIMEOUT, AskError, MemberClient, MemberClientError};
pub use question::{Question, RecordReply};
