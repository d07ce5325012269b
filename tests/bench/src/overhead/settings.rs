//! Compares the effective settings of two servers, as `pg_settings` shows them.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use postgres::{Layout, Session};

use super::QUERY_TIMEOUT;

/// Settings that may differ between the compared primaries: paths, addresses, the replication source, and the
/// commit guard and the log collector, whose cost is part of the overhead.
const MAY_DIFFER: [&str; 16] = [
    "data_directory",
    "config_file",
    "hba_file",
    "ident_file",
    "external_pid_file",
    "listen_addresses",
    "unix_socket_directories",
    "primary_conninfo",
    "primary_slot_name",
    "shared_preload_libraries",
    "logging_collector",
    "log_destination",
    "log_directory",
    "log_filename",
    "log_rotation_age",
    "log_rotation_size",
];

pub(super) async fn read(layout: &Layout) -> Result<BTreeMap<String, String>> {
    let session = Session::open(layout, QUERY_TIMEOUT).await?;
    let sql = "SELECT name, setting FROM pg_settings WHERE context <> 'internal' AND source NOT IN ('client', 'session')";
    let rows = session.rows("read the settings", sql, &[]).await?;
    Ok(rows.iter().map(|row| (row.get(0), normalize(row.get(1)))).collect())
}

pub(super) async fn upstream(standby: &Layout) -> Result<String> {
    let session = Session::open(standby, QUERY_TIMEOUT).await?;
    let sql = "SELECT current_setting('primary_conninfo')";
    Ok(session.row("look whom the standby follows", sql, &[]).await?.get(0))
}

pub(super) fn ensure_equal(one: &BTreeMap<String, String>, other: &BTreeMap<String, String>) -> Result<()> {
    let differ: Vec<String> = one
        .iter()
        .filter(|(name, value)| !MAY_DIFFER.contains(&name.as_str()) && other.get(*name) != Some(value))
        .map(|(name, value)| format!("{name}: {value:?} and {:?}", other.get(name)))
        .collect();
    ensure!(
        differ.is_empty() && one.len() == other.len(),
        "the two primaries' settings differ: {}",
        differ.join("; ")
    );
    Ok(())
}

/// Normalizes member names, incarnations and addresses in a setting's value. The result is the same whichever
/// member is the primary.
fn normalize(value: &str) -> String {
    let mut plain = value.replace("127.1.1.2", "127.1.1.1").replace("pg-1", "pg-0");
    let mut from = 0;
    while let Some(at) = plain.get(from..).and_then(|rest| rest.find("m_")) {
        let start = from + at + 2;
        let digits = plain.get(start..).unwrap_or_default().bytes().take_while(u8::is_ascii_hexdigit).count();
        if digits == 16 {
            plain.replace_range(start..start + digits, "…");
        }
        from = start;
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_may_have_changed_places() {
        let one = normalize("ANY 1 (\"m_0123456789abcdef\")");
        assert_eq!(one, normalize("ANY 1 (\"m_fedcba9876543210\")"));
        assert_ne!(one, normalize("ANY 1 (\"matriarch_nobody\")"));
        assert_eq!(normalize("/w/pg-1/run"), "/w/pg-0/run");
    }

    #[test]
    fn a_difference_is_named() {
        let settings = |fsync: &str| BTreeMap::from([("fsync".to_owned(), fsync.to_owned())]);
        assert!(ensure_equal(&settings("on"), &settings("on")).is_ok());
        let message = ensure_equal(&settings("on"), &settings("off")).unwrap_err().to_string();
        assert!(message.contains("fsync: \"on\" and Some(\"off\")"), "{message}");
        assert!(ensure_equal(&settings("on"), &BTreeMap::new()).is_err());
    }
}
