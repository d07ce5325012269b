//! Tests of the resources' schemas, and of what earlier releases accepted.

mod agent_revision;
mod compatibility;
mod crd;
mod released;
#[cfg(test)]
#[path = "../../../../tests/released/samples.rs"]
mod samples;
