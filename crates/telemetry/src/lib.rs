//! Logs, metrics and error reports of every binary.
//!
//! A process logs one JSON object per line. If standard error is a terminal, it logs compact text instead. A
//! failure to write a log line is never returned to the caller.

mod log;
pub mod metrics;

pub use log::init;
pub use text::report;
