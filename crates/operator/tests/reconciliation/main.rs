//! Tests the steps of a reconciliation without a real API server.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod adoption;
mod agent_revision;
mod applier;
mod asynchronous;
mod backup;
mod backup_key;
mod build;
mod choices;
mod claim_deletion;
mod collations;
mod common;
mod copies;
mod databases;
mod dry_run;
mod durability;
mod fake_api;
mod import;
mod ineffective;
mod leadership;
mod login_secrets;
mod lost_record;
mod namespace_deletion;
mod obstacles;
mod own_certificate;
mod placement;
mod platforms;
mod pod_template;
mod pools;
mod proxy;
mod released;
mod renewal;
mod reported;
mod requests;
mod restore;
mod rotation;
mod side_cars;
mod site_status;
mod starts;
mod status;
mod superuser;
mod time_zones;
mod tuning;
mod validate;
mod warnings;
