//! Verification of a restored database.

pub mod amcheck;
mod batches;
pub mod checks;
pub mod dropped_database;
pub mod restored;
