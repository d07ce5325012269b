//! Tests imports between two servers of one major version. `tests/agent` has other versions and providers.

mod contents;
mod differences;
mod failures;
mod fixture;
mod large_tables;
mod live_source;
mod obstacles;
mod rights;
mod roles;
mod several_servers;
mod untrusted_code;
