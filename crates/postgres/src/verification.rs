//! Verification of a restored database.

pub mod amcheck;
pub mod checks;
pub mod dropped_database;
pub mod restored;
