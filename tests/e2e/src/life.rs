//! Keeps one cluster for many rounds, in which a seed draws operations and faults, often two at once.
//!
//! Scenarios do one thing to a new cluster, so they miss the faults that need a history or a coincidence.
//! docs/development/life.md explains how to run this test, and how to add to it.

mod clients;
mod dice;
mod entry;
mod expected;
mod handle;
mod judges;
mod setup;
mod table;

use handle::Life;
