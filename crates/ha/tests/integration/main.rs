//! Tests of the formats that the protocol stores.

mod decision_log;
mod released;
#[cfg(test)]
#[path = "../../../../tests/released/samples.rs"]
mod samples;
mod site_progress;
