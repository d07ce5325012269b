//! What is created in the database.

pub mod collations;
pub mod cron_jobs;
pub mod databases;
pub mod first_system;
pub mod home;
pub mod modules;
pub mod passwords;
pub mod roles;
pub mod scram;
pub mod script;
