//! Runs the plugin against a mock of the API server and the agents on the loopback.
#![cfg(test)]

mod arguments;
mod import;
mod in_place;
mod kubeconfig;
mod member_warnings;
mod mock;
mod object_store;
mod queries;
mod restore;
mod silence;
mod site;
mod status;
mod unreadable;
mod upgrade;
mod warnings;
