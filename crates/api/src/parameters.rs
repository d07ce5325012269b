//! Validates the PostgreSQL parameters that users set.
//!
//! This module refuses:
//! - parameters that the operator owns, in upper or lower case (`docs/development/protocol.md` §2,
//!   "Settings");
//! - values below a parameter's minimum;
//! - names and values that could inject a line into a configuration file.
//!
//! The Helm chart's admission policy also lists the owned parameters. `cargo xtask crd` generates its lists.

/// The maximum number of parameters that a cluster may set.
pub const MAX_PARAMETERS: u32 = 256;

pub use ::parameters::{MINIMUMS, OWNED, OWNED_PREFIXES, hba, tuning};

const FIELD: &str = "postgres.parameters";

/// Why a parameter is refused.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum ParameterError {
    /// The name does not have the syntax of a parameter name.
    #[error("{FIELD}: {name:?} is not the name of a parameter; names have letters, digits, _ and one dot")]
    Name {
        /// The name as written.
        name: String,
    },
    /// The operator owns this parameter, because the protocol relies on its value.
    #[error("{FIELD}.{name}: belongs to the operator; remove it")]
    Owned {
        /// The name as written.
        name: String,
    },
    /// The spec has a dedicated field for this parameter.
    #[error("{FIELD}.{name}: set spec.{field} instead")]
    OwnField {
        /// The name as written.
        name: String,
        /// The field to use.
        field: &'static str,
    },
    /// The value has control characters or is too long.
    #[error("{FIELD}.{name}: the value may have at most 1024 characters and no line breaks")]
    Value {
        /// The name as written.
        name: String,
    },
    /// The value is below the minimum that replication needs.
    #[error("{FIELD}.{name}: write {minimum} or more")]
    TooLow {
        /// The name as written.
        name: String,
        /// The lowest allowed value.
        minimum: u64,
    },
    /// The parameter appears twice, spelled in different case.
    #[error("{FIELD}.{name}: is there twice; names are the same in upper and lower case")]
    Twice {
        /// The name as written.
        name: String,
    },
}

impl ParameterError {
    /// The message without the field that it begins with, for parameters that are written in another field.
    pub fn after_field(&self) -> String {
        self.to_string().trim_start_matches(FIELD).to_owned()
    }
}

/// Checks one parameter. The agent has its own check too, because its version may differ from the operator's.
pub fn check(name: &str, value: &str) -> Result<(), ParameterError> {
    let is_word = |word: &str| {
        word.bytes().next().is_some_and(|first| first.is_ascii_alphabetic() || first == b'_')
            && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'$')
    };
    let well_formed = match name.split_once('.') {
        Some((class, rest)) => is_word(class) && is_word(rest),
        None => is_word(name),
    };
    if !well_formed || name.len() > 127 {
        return Err(ParameterError::Name { name: name.into() });
    }
    if let Some(field) = ::parameters::replacement(name) {
        return Err(ParameterError::OwnField { name: name.into(), field });
    }
    if ::parameters::is_owned(name) {
        return Err(ParameterError::Owned { name: name.into() });
    }
    if value.chars().count() > crate::scalar::MAX_LENGTH as usize || value.chars().any(char::is_control) {
        return Err(ParameterError::Value { name: name.into() });
    }
    if let Some(minimum) = ::parameters::too_low(name, value) {
        return Err(ParameterError::TooLow { name: name.into(), minimum });
    }
    Ok(())
}

/// Checks all parameters. Returns one error for each refused parameter, in the order of the input.
pub fn check_all<'a>(parameters: impl IntoIterator<Item = (&'a str, &'a str)>) -> Vec<ParameterError> {
    let mut seen = std::collections::BTreeSet::new();
    let check_one = |(name, value): (&'a str, &'a str)| {
        let is_new = seen.insert(name.to_ascii_lowercase());
        check(name, value)
            .err()
            .or_else(|| (!is_new).then(|| ParameterError::Twice { name: name.to_owned() }))
    };
    parameters.into_iter().filter_map(check_one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_ordinary_parameters() {
        for (name, value) in [
            ("shared_buffers", "1GB"),
            ("pg_stat_statements.max", "5000"),
            ("max_wal_senders", "40"),
            ("application_name", "%m [%p] 'q' \\ "),
            ("DateStyle", "ISO, DMY"),
        ] {
            assert_eq!(check(name, value), Ok(()), "{name}");
        }
    }

    #[test]
    fn refuses_owned_names_in_any_case() {
        for name in ["fsync", "FSYNC", "Hot_Standby", "primary_conninfo", "ssl_ciphers"] {
            assert!(matches!(check(name, "off"), Err(ParameterError::Owned { .. })), "{name}");
        }
    }

    #[test]
    fn a_refusal_names_the_field_that_replaces_the_parameter() {
        for (name, field) in [
            ("WAL_level", "logicalReplication.enabled"),
            ("Synchronous_Standby_Names", "durability"),
            ("shared_preload_libraries", "postgres.sharedPreloadLibraries"),
            ("ssl_min_protocol_version", "postgres.minTlsVersion"),
        ] {
            let refused = check(name, "x").unwrap_err().to_string();
            assert_eq!(refused, format!("postgres.parameters.{name}: set spec.{field} instead"));
        }
    }

    #[test]
    fn names_and_values_cannot_inject_a_line() {
        assert!(matches!(check("work_mem", "1MB\nfsync=off"), Err(ParameterError::Value { .. })));
        for name in ["work_mem = 1\nfsync", "work mem", "", "a.b.c", "1x", "wörk", "x'"] {
            assert!(matches!(check(name, "1"), Err(ParameterError::Name { .. })), "{name}");
        }
    }

    #[test]
    fn refuses_too_few_replication_slots() {
        assert_eq!(
            check("max_replication_slots", "5"),
            Err(ParameterError::TooLow { name: "max_replication_slots".into(), minimum: 20 })
        );
    }

    #[test]
    fn refuses_duplicates_that_differ_only_in_case() {
        let refused = check_all([("Work_Mem", "1MB"), ("fsync", "off"), ("work_mem", "2MB")]);
        assert_eq!(
            refused,
            [
                ParameterError::Owned { name: "fsync".into() },
                ParameterError::Twice { name: "work_mem".into() }
            ]
        );
    }

    #[test]
    fn the_list_is_sorted_and_unique() {
        assert!(OWNED.windows(2).all(|pair| pair[0] < pair[1]));
    }
}
