//! One client's session across changes of primary, as a pure state machine over PostgreSQL's protocol.
//!
//! The proxy feeds [`Session::step`] with the bytes of both connections and with what the agents report, and
//! carries out what it returns. This crate knows no clock and no socket, so `tests/proxy-sim` runs the same
//! code with a fault at every byte. A session is carried whole or it is ended.

pub mod functions;
mod io;
pub mod scram;
pub mod sql;

pub use io::{Action, Input, Login, Occurrence, Output, Parameters, Phase, Primary, RunId};
