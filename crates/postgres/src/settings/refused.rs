//! Refuses parameters that users must not set, and values that are too low.
//!
//! The names and limits are in the crate `parameters`, because the API's admission rules need them too.

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParameterRefusal {
    #[error("{0} is set by the operator and cannot be set by users")]
    Owned(String),
    #[error("{name} must be a whole number of at least {least}")]
    TooLow { name: String, least: u64 },
}

/// Returns why a user's parameter is refused, or `None`. Names are case-insensitive, as in PostgreSQL.
pub fn refused(name: &str, value: &str) -> Option<ParameterRefusal> {
    let lower = || name.to_ascii_lowercase();
    if ::parameters::is_owned(name) {
        return Some(ParameterRefusal::Owned(lower()));
    }
    ::parameters::too_low(name, value).map(|least| ParameterRefusal::TooLow { name: lower(), least })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_that_the_protocol_relies_on_are_refused() {
        for name in [
            "fsync",
            "FSYNC",
            "full_page_writes",
            "wal_level",
            "hot_standby",
            "synchronous_commit",
            "synchronous_standby_names",
            "primary_conninfo",
            "primary_slot_name",
            "restore_command",
            "recovery_target_timeline",
            "recovery_min_apply_delay",
            "hba_file",
            "listen_addresses",
            "ssl_ca_file",
            "include",
            "restart_after_crash",
        ] {
            assert!(matches!(refused(name, "x"), Some(ParameterRefusal::Owned(_))), "{name}");
        }
        for name in ["shared_buffers", "work_mem", "hot_standby_feedback", "pg_stat_statements.max"] {
            assert_eq!(refused(name, "1"), None);
        }
        assert!(matches!(refused("max_wal_senders", "10"), Some(ParameterRefusal::TooLow { least: 20, .. })));
        assert_eq!(refused("max_wal_senders", "30"), None);
    }

    #[test]
    fn the_lists_are_sorted_and_lower_case() {
        use ::parameters::{OWNED, OWNED_PREFIXES};
        assert!(OWNED.is_sorted() && OWNED_PREFIXES.is_sorted());
        assert!(OWNED.iter().all(|n| n.to_ascii_lowercase() == **n));
    }
}
