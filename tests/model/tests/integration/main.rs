//! Tests that run the model checker.

mod tiny;
mod transitions;
