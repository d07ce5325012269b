//! The names that roles and databases cannot have.

/// The kinds of PostgreSQL objects that custom resources manage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// A role.
    Role,
    /// A database.
    Database,
}

impl Kind {
    /// The word for this kind in messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Role => "role",
            Self::Database => "database",
        }
    }

    /// Returns why `name` is refused, or `None` if it is valid. The schema of `spec.name` cannot replace this
    /// check, because the name may come from `metadata.name` instead.
    pub fn refusal(self, name: &str) -> Option<String> {
        let reserved = match self {
            Self::Role => ["postgres", "public", "none"].as_slice(),
            Self::Database => ["postgres", "template0", "template1"].as_slice(),
        };
        let prefixes = ["pg_", "matriarch", "m_"];
        // `Postgres` is another name to PostgreSQL, but not to people, nor to SQL that does not quote it.
        let folded = name.to_ascii_lowercase();
        if reserved.contains(&folded.as_str()) || prefixes.iter().any(|prefix| folded.starts_with(prefix)) {
            let kind = self.name();
            return Some(format!(
                "the {kind} name {name:?} is reserved, as are {} and names that begin with {}; write another one in spec.name",
                reserved.join(", "),
                prefixes.join(", ")
            ));
        }
        let first = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        let later = |byte: u8| first(byte) || b".@-".contains(&byte);
        let good = name.len() <= 63 && name.bytes().next().is_some_and(first) && name.bytes().all(later);
        (!good).then(|| {
            format!(
                "{name:?} cannot be the name of a {}: write one in spec.name of at most 63 ASCII letters, digits and _ . @ -, \
                 which begins with a letter, a digit or _",
                self.name()
            )
        })
    }
}

/// PostgreSQL's predefined roles that are allowed in `spec.memberOf`. None of them gives access to the
/// server's files or programs.
const GROUPS: [&str; 11] = [
    "pg_checkpoint",
    "pg_create_subscription",
    "pg_maintain",
    "pg_monitor",
    "pg_read_all_data",
    "pg_read_all_settings",
    "pg_read_all_stats",
    "pg_signal_backend",
    "pg_stat_scan_tables",
    "pg_use_reserved_connections",
    "pg_write_all_data",
];

/// Returns why the role `name` is refused in `field`, which lists groups, or `None` if it is allowed.
pub fn group_refusal(field: &str, name: &str) -> Option<String> {
    if GROUPS.contains(&name) {
        return None;
    }
    Kind::Role.refusal(name).map(|_| {
        format!(
            "spec.{field}: {name:?} is reserved; of PostgreSQL's own roles these are possible: {}",
            GROUPS.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::{Kind, group_refusal};

    #[test]
    fn no_membership_leads_to_the_superuser() {
        for name in
            ["postgres", "pg_execute_server_program", "pg_write_server_files", "matriarch_resources", "m_0a"]
        {
            assert!(group_refusal("memberOf", name).is_some(), "{name}");
        }
        for name in ["pg_read_all_data", "readers"] {
            assert_eq!(group_refusal("memberOf", name), None);
        }
    }

    #[test]
    fn names_of_postgresql_and_of_the_operator_are_refused() {
        for name in
            ["postgres", "pg_monitor", "pg_x", "matriarch", "matriarch_app", "m_0a1b", "", "Postgres", "PG_x"]
        {
            for kind in [Kind::Role, Kind::Database] {
                assert!(kind.refusal(name).is_some(), "{kind:?} {name:?}");
            }
        }
        for (kind, name) in [
            (Kind::Role, "public"),
            (Kind::Database, "template1"),
            (Kind::Role, "@a"),
            (Kind::Role, "a/b"),
            (Kind::Role, "a".repeat(64).as_str()),
        ] {
            assert!(kind.refusal(name).is_some(), "{kind:?} {name:?}");
        }
        for name in ["shop", "shop-2", "_x", "pgbench", "mmm", "template1", "2fa", "Some.One@example.com"] {
            assert_eq!(Kind::Role.refusal(name), None);
        }
    }
}
