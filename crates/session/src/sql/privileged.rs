//! Knows the settings that not every role may change.

/// The beginnings of the names of the server's own such settings, and of those of common extensions. The last two
/// settings need a privilege on the object that their value names.
const PREFIXES: [&str; 33] = [
    "allow_",
    "backtrace_",
    "commit_delay",
    "composite_type_mismatch",
    "compute_query_id",
    "deadlock_timeout",
    "debug_",
    "dynamic_library_path",
    "event_triggers",
    "extension_control_path",
    "extension_destdir",
    "ignore_",
    "jit_dump_bitcode",
    "lc_messages",
    "lo_compat_privileges",
    "log_",
    "max_stack_depth",
    "output_plugin_libraries",
    "session_preload_libraries",
    "session_replication_role",
    "temp_file_limit",
    "track_",
    "update_process_title",
    "wal_",
    "zero_damaged_pages",
    "anon.",
    "auto_explain.",
    "pg_stat_statements.",
    "pgaudit.",
    "plperl.",
    "plpgsql.",
    "default_text_search_config",
    "temp_tablespaces",
];

/// Whether a `SET` of this setting can depend on the session's role. The name is in lower case.
pub fn needs_privilege(setting: &[u8]) -> bool {
    PREFIXES.iter().any(|prefix| setting.starts_with(prefix.as_bytes()))
}
