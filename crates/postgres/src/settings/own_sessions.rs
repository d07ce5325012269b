//! Defines the settings of all sessions that the operator's programs open, so that none of them depends on what
//! users have set for a server, a database or a role.
//!
//! Options at login override all of these. But only a superuser may pass every option, so other roles carry
//! some settings themselves; [`crate::catalog::roles::own_rights`] stores them. Tested by
//! `tests/servers/own_sessions.rs`, and by `backups::users-settings` in the layer `agent`.
//!
//! The agent sets no default for `reserved_connections`, because that would take connections from
//! applications, and a small server would not start.

use std::collections::BTreeMap;

use crate::files::binaries::Major;

type Table = &'static [(&'static str, &'static str)];

/// Users' values could end a session, or refuse its statements. Every role may set these.
const LIMITS: Table = &[
    ("statement_timeout", "0"),
    ("lock_timeout", "0"),
    ("transaction_timeout", "0"),
    ("idle_session_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
    ("default_transaction_read_only", "off"),
    // A standby refuses `serializable`.
    ("default_transaction_isolation", "read committed"),
    ("exit_on_error", "off"),
];

/// Users' values could change what a statement means or returns.
const MEANING: Table = &[
    ("role", "none"),
    // Without `pg_temp` at the end, PostgreSQL searches temporary tables and types first.
    ("search_path", "pg_catalog,pg_temp"),
    ("standard_conforming_strings", "on"),
    ("quote_all_identifiers", "off"),
    ("row_security", "off"),
    ("client_min_messages", "error"),
    // The agent's writes must not wait for standbys.
    ("synchronous_commit", "local"),
];

/// A login trigger that writes would wait for standbys on a primary, and fail on a standby.
const NO_TRIGGERS: Table = &[("event_triggers", "off")];
const NO_LIBRARIES: Table = &[("local_preload_libraries", ""), ("session_preload_libraries", "")];
const NO_FILE_LIMIT: Table = &[("temp_file_limit", "-1")];
/// With a setting such as `enable_nestloop = off`, PostgreSQL would compile every health probe.
const NO_JIT: Table = &[("jit", "off")];

/// Some statements contain password verifiers.
const NO_LOGGING: Table = &[
    ("log_statement", "none"),
    ("log_duration", "off"),
    ("log_min_duration_statement", "-1"),
    ("log_min_duration_sample", "-1"),
    ("log_min_error_statement", "panic"),
    ("log_transaction_sample_rate", "0"),
    ("auto_explain.log_min_duration", "-1"),
    ("pgaudit.log", "none"),
    ("pgaudit.role", ""),
    ("pg_stat_statements.track", "none"),
    ("pg_stat_monitor.pgsm_track", "none"),
];

/// An older server refuses a login with one of these.
const SINCE_17: [&str; 2] = ["event_triggers", "transaction_timeout"];

/// The parameters of one session. If the major version is unknown, only those that all versions have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionSettings(BTreeMap<&'static str, String>);

impl SessionSettings {
    /// For the agent, pgBackRest and the programs of a major upgrade.
    pub fn of_superuser(major: Option<Major>) -> Self {
        Self::from_tables(
            &[LIMITS, MEANING, NO_TRIGGERS, NO_LIBRARIES, NO_FILE_LIMIT, NO_JIT, NO_LOGGING],
            major,
        )
    }

    /// For sessions that run users' SQL, which may rely on the other settings and on libraries.
    pub fn for_users_sql(major: Option<Major>) -> Self {
        Self::from_tables(&[LIMITS], major)
    }

    /// The options of streams, clones and rewinds. Physical replication ignores a role's settings. The list is
    /// short, because PostgreSQL cuts `primary_conninfo` off after 1023 bytes.
    pub(crate) fn for_replication() -> Self {
        Self::from_tables(&[&[("idle_session_timeout", "0"), ("local_preload_libraries", "")]], None)
    }

    /// What a member's role carries for `pg_rewind` and the slot sync worker. Both set their own `search_path`.
    pub(crate) fn of_member_role(major: Major) -> Self {
        // `pg_dumpall` turns an empty list into invalid SQL, so this names a library that every server has.
        Self::from_tables(&[LIMITS, NO_TRIGGERS, NO_FILE_LIMIT], Some(major))
            .with("session_preload_libraries", "plpgsql")
    }

    /// What the role for users' metrics carries.
    pub(crate) fn of_monitor_role(major: Major) -> Self {
        Self::from_tables(&[NO_TRIGGERS], Some(major))
    }

    fn from_tables(tables: &[Table], major: Option<Major>) -> Self {
        let all = tables.iter().copied().flatten();
        let known = all.filter(|(name, _)| major >= Some(Major(17)) || !SINCE_17.contains(name));
        Self(known.map(|(name, value)| (*name, (*value).to_owned())).collect())
    }

    pub(crate) fn with(mut self, name: &'static str, value: &str) -> Self {
        self.0.insert(name, value.to_owned());
        self
    }

    #[must_use]
    pub fn with_all(self, settings: &[(&'static str, &str)]) -> Self {
        settings.iter().fold(self, |all, (name, value)| all.with(name, value))
    }

    /// Leaves a parameter to the server and the database.
    pub(crate) fn without(mut self, name: &str) -> Self {
        self.0.remove(name);
        self
    }

    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (*name, value.as_str()))
    }

    /// The value of libpq's `options`, or of `PGOPTIONS`.
    pub fn options(&self) -> String {
        let escape = |value: &str| value.replace('\\', "\\\\").replace(' ', "\\ ");
        self.pairs().map(|(name, value)| format!("-c {name}={}", escape(value))).collect::<Vec<_>>().join(" ")
    }
}
