//! Logs, metrics and error reports of every binary.
//!
//! A process logs one JSON object per line, or compact lines if standard error is a terminal. A log line that
//! cannot be written never fails the caller.

mod log;
pub mod metrics;
mod report;

pub use log::init;
pub use report::report;
