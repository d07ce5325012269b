//! Rules for PostgreSQL's configuration: forbidden parameters, minimum values, supported major versions, and
//! users' lines of `pg_hba.conf` ([`hba`]).
//!
//! Users cannot set parameters that the operator *owns*. Durability, elections, access control and log
//! parsing depend on these parameters (`docs/development/protocol.md` §2 "Settings").
//!
//! The admission rules (crate `api`) and the agent's configuration writer (crate `postgres`) must accept the
//! same input, so they share the tables below. Neither crate may depend on the other, so the tables have
//! their own crate, which has no dependencies.

pub mod hba;
pub mod tuning;

/// The oldest supported major version of PostgreSQL. The programs of PostgreSQL 14 lack options that the
/// agent needs, such as `initdb --locale-provider`.
pub const OLDEST_MAJOR: u16 = 15;
pub const NEWEST_MAJOR: u16 = 19;

/// Parameters that users must not set, in lower case and sorted. The admission rules use this list.
pub const OWNED: &[&str] = &[
    "allow_alter_system",
    "allow_in_place_tablespaces",
    "allow_system_table_mods",
    "archive_cleanup_command",
    "archive_command",
    "archive_library",
    "archive_mode",
    "archive_timeout",
    "autovacuum_start_daemon",
    "bonjour",
    "bonjour_name",
    "cluster_name",
    "config_file",
    "data_directory",
    "data_sync_retry",
    "event_source",
    "external_pid_file",
    "fsync",
    "full_page_writes",
    "hba_file",
    "hot_standby",
    "ident_file",
    "ignore_checksum_failure",
    "ignore_invalid_pages",
    "ignore_system_indexes",
    "include",
    "include_dir",
    "include_if_exists",
    "lc_messages",
    "listen_addresses",
    "log_destination",
    "log_directory",
    "log_file_mode",
    "log_filename",
    "log_line_prefix",
    "log_rotation_age",
    "log_rotation_size",
    "log_timezone",
    "log_truncate_on_rotation",
    "logging_collector",
    "password_encryption",
    "port",
    "primary_conninfo",
    "primary_slot_name",
    "promote_trigger_file",
    "recovery_end_command",
    "recovery_min_apply_delay",
    "recovery_prefetch",
    "recovery_target",
    "recovery_target_action",
    "recovery_target_inclusive",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_timeline",
    "recovery_target_xid",
    "restart_after_crash",
    "restore_command",
    "shared_preload_libraries",
    "ssl",
    "ssl_ca_file",
    "ssl_cert_file",
    "ssl_crl_dir",
    "ssl_crl_file",
    "ssl_key_file",
    "ssl_passphrase_command",
    "ssl_passphrase_command_supports_reload",
    "sync_replication_slots",
    "synchronized_standby_slots",
    "synchronous_commit",
    "synchronous_standby_names",
    "trace_recovery_messages",
    "trace_sort",
    "unix_socket_directories",
    "unix_socket_group",
    "unix_socket_permissions",
    "wal_consistency_checking",
    "wal_level",
    "wal_log_hints",
    "wal_receiver_create_temp_slot",
    "wal_receiver_status_interval",
    "wal_receiver_timeout",
    "wal_retrieve_retry_interval",
    "wal_sender_timeout",
    "wal_sync_method",
    "zero_damaged_pages",
];

/// The operator also owns every parameter whose name starts with one of these prefixes.
///
/// Two of the entries protect parameters of PostgreSQL 19. `hosts_file` selects certificates by host name.
/// `wal_sender_` matches `wal_sender_shutdown_timeout`. With that timeout set, a primary could finish a clean
/// shutdown before its standbys have all WAL (P23).
pub const OWNED_PREFIXES: &[&str] = &[
    "debug_",
    "hosts_file",
    "krb_",
    "primary_",
    "recovery_target",
    "ssl",
    "synchronous_",
    "syslog_",
    "wal_debug",
    "wal_sender_",
];

/// Owned parameters whose purpose a field of the spec serves, each with that field. Refusals name it.
pub const REPLACED: &[(&str, &str)] = &[
    ("archive_command", "backup"),
    ("archive_library", "backup"),
    ("archive_mode", "backup"),
    ("hba_file", "postgres.hba"),
    ("recovery_min_apply_delay", "pools.delay"),
    ("recovery_target_lsn", "bootstrap.restore.target"),
    ("recovery_target_name", "bootstrap.restore.target"),
    ("recovery_target_time", "bootstrap.restore.target"),
    ("recovery_target_xid", "bootstrap.restore.target"),
    ("restore_command", "bootstrap.restore"),
    ("shared_preload_libraries", "postgres.sharedPreloadLibraries"),
    ("ssl_cert_file", "tls"),
    ("ssl_key_file", "tls"),
    ("ssl_min_protocol_version", "postgres.minTlsVersion"),
    ("sync_replication_slots", "logicalReplication.enabled"),
    ("synchronized_standby_slots", "logicalReplication.enabled"),
    ("synchronous_commit", "durability"),
    ("synchronous_standby_names", "durability"),
    ("wal_level", "logicalReplication.enabled"),
];

/// Parameters that users may set, each with the minimum that replication needs from the first start.
pub const MINIMUMS: &[(&str, u64)] = &[("max_replication_slots", 20), ("max_wal_senders", 20)];

/// Whether the operator owns a parameter. Names are case-insensitive, as in PostgreSQL.
#[must_use]
pub fn is_owned(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    OWNED.binary_search(&name.as_str()).is_ok()
        || OWNED_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// The field of the spec that replaces an owned parameter.
#[must_use]
pub fn replacement(name: &str) -> Option<&'static str> {
    REPLACED.iter().find(|(replaced, _)| replaced.eq_ignore_ascii_case(name)).map(|(_, field)| *field)
}

/// Returns the parameter's minimum if `value` is below it. A non-integer counts as too low.
#[must_use]
pub fn too_low(name: &str, value: &str) -> Option<u64> {
    let name = name.to_ascii_lowercase();
    let &(_, least) = MINIMUMS.iter().find(|(minimum, _)| *minimum == name)?;
    let enough = value.trim().parse::<u64>().is_ok_and(|value| value >= least);
    (!enough).then_some(least)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_that_the_protocol_needs_are_owned_regardless_of_case() {
        for name in [
            "fsync",
            "FSYNC",
            "Synchronous_Standby_Names",
            "primary_conninfo",
            "restore_command",
            "ssl_ciphers",
            "ssl_sni",
            "hosts_file",
            "wal_sender_shutdown_timeout",
        ] {
            assert!(is_owned(name), "{name}");
        }
        for name in [
            "shared_buffers",
            "work_mem",
            "hot_standby_feedback",
            "recovery_init_sync_method",
            "pg_stat_statements.max",
        ] {
            assert!(!is_owned(name), "{name}");
        }
    }

    #[test]
    fn values_below_the_minimum_and_non_numbers_are_too_low() {
        assert_eq!(too_low("Max_Wal_Senders", "19"), Some(20));
        assert_eq!(too_low("max_wal_senders", "many"), Some(20));
        assert_eq!(too_low("max_wal_senders", " 20 "), None);
        assert_eq!(too_low("work_mem", "1"), None);
    }

    #[test]
    fn the_table_is_sorted_and_lower_case() {
        assert!(OWNED.is_sorted() && OWNED_PREFIXES.is_sorted());
        assert!(OWNED.windows(2).all(|pair| pair[0] != pair[1]));
        assert!(OWNED.iter().all(|name| name.to_ascii_lowercase() == **name));
        assert!(REPLACED.is_sorted() && REPLACED.iter().all(|(name, _)| is_owned(name)));
    }
}
