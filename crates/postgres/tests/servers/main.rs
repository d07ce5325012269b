//! Tests this crate on real servers of each installed major version. Also tests the PostgreSQL behavior that
//! the protocol relies on (P1–P30).

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests and their helpers fail by panicking")]

mod common;

mod checks;
mod collations;
mod commit_guard;
mod crash;
mod databases;
mod diverged_wal;
mod facts;
mod gate;
mod import;
mod lifecycle;
mod logical_slots;
mod major_upgrade;
mod members;
mod migration;
mod own_sessions;
mod paced_checkpoint;
mod passwords;
mod planned_stop;
mod planted_damage;
mod planted_files;
mod proxied_login;
mod proxy_certificate;
mod rejecting_standby;
mod rejoin;
mod restored;
mod roles;
mod script;
mod seal;
mod session;
mod settings;
mod slots;
mod slow;
mod spool;
mod standby_names;
mod statistics;
mod stock;
mod subscriptions;
mod tablespaces;
