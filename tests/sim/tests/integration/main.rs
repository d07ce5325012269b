//! Tests that run the simulator.

mod determinism;
mod features;
mod gaps;
mod replay;
mod scenarios;
mod seeds;
mod switches;
mod traps;
