//! Puts the settings of this member's pool over those of the cluster.

use api::{MemberSettings, PoolRole};

use super::agent_config::AgentConfig;

/// A reporting member lets replay wait for queries. The cluster's values are meant for the standbys behind
/// `pgread`, so only the pool's own parameters replace these.
const REPORTING_DEFAULTS: [(&str, &str); 2] =
    [("max_standby_archive_delay", "1h"), ("max_standby_streaming_delay", "1h")];

#[derive(Debug, Clone)]
pub(super) struct OwnPool {
    name: String,
    role: PoolRole,
}

impl OwnPool {
    /// `None` in the default pool.
    pub(super) fn of(config: &AgentConfig) -> Option<Self> {
        Some(Self { name: config.pool.clone()?, role: config.pool_role? })
    }

    /// Afterwards, `postgres.parameters` and `storage_bytes` are those of this member.
    pub(super) fn apply_to(&self, settings: &mut MemberSettings) {
        let pool = settings.pools.get(&self.name).cloned().unwrap_or_default();
        settings.storage_bytes = pool.storage_bytes.or(settings.storage_bytes);
        let defaults = REPORTING_DEFAULTS.into_iter().filter(|_| self.role == PoolRole::Reporting);
        let defaults = defaults.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let parameters = &mut settings.postgres.parameters;
        for (name, value) in defaults.chain(pool.parameters) {
            // PostgreSQL ignores the case of a parameter's name.
            parameters.retain(|other, _| !other.eq_ignore_ascii_case(&name));
            parameters.insert(name, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    fn applied(name: &str, role: PoolRole) -> (String, Option<u64>) {
        let mut settings = fixtures::settings(
            r#", "storageBytes": 1,
            "postgres": {"parameters": {"work_mem": "4MB", "max_standby_streaming_delay": "5s"}},
            "pools": {"own": {"storageBytes": 2,
                "parameters": {"WORK_MEM": "1GB", "max_standby_archive_delay": "2h"}}}"#,
        );
        OwnPool { name: name.to_owned(), role }.apply_to(&mut settings);
        let values: Vec<_> = settings.postgres.parameters.into_values().collect();
        (values.join(" "), settings.storage_bytes)
    }

    #[test]
    fn the_pool_comes_before_its_role_and_the_role_before_the_cluster() {
        assert_eq!(applied("own", PoolRole::Reporting), ("1GB 2h 1h".to_owned(), Some(2)));
        assert_eq!(applied("removed", PoolRole::Reporting), ("1h 1h 4MB".to_owned(), Some(1)));
        assert_eq!(applied("removed", PoolRole::Spare), ("5s 4MB".to_owned(), Some(1)));
    }
}
