//! Follows the schemas of `grants` by their OIDs, because rights stay with a schema that is renamed.
//!
//! Tested by `tests/servers/databases/edits.rs`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::applied_schemas;
use crate::catalog::databases::registry::RegistryEntry;
use crate::server::session::{Session, SqlError, column};

/// For each role in `grants`, the OID that each of its schemas had when it was granted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::catalog::databases) struct SchemaOids {
    /// `pg_upgrade` gives schemas new OIDs, so these hold only for this major version.
    major: i32,
    of_roles: BTreeMap<String, BTreeMap<String, u32>>,
}

/// The present names of the schemas in which a database's entry lists grants.
pub(super) struct GrantedSchemas {
    recorded: SchemaOids,
    names: BTreeMap<u32, String>,
}

impl GrantedSchemas {
    pub(super) async fn read(session: &Session, entry: &RegistryEntry) -> Result<Self, SqlError> {
        const WHAT: &str = "find the schemas of spec.grants";
        const MAJOR: &str = "SELECT current_setting('server_version_num')::int / 10000";
        const NAMES: &str = "SELECT oid, nspname::text FROM pg_namespace WHERE oid = ANY ($1::oid[])";
        let major = session.value(WHAT, MAJOR, &[]).await?;
        let recorded = entry.schema_oids.clone().filter(|recorded| recorded.major == major);
        let recorded = recorded.unwrap_or(SchemaOids { major, of_roles: BTreeMap::new() });
        let oids: Vec<u32> = recorded.of_roles.values().flat_map(BTreeMap::values).copied().collect();
        let mut names = BTreeMap::new();
        for row in session.rows(WHAT, NAMES, &[&oids]).await? {
            names.insert(column(WHAT, &row, 0)?, column(WHAT, &row, 1)?);
        }
        Ok(Self { recorded, names })
    }

    /// The present names of the schemas that `role` was granted as `granted`. A dropped schema has none.
    pub(super) fn present_names(&self, role: &str, granted: &BTreeSet<String>) -> BTreeSet<String> {
        let present_name = |name: &String| match self.oid(role, name) {
            Some(oid) => self.names.get(&oid).cloned(),
            None => Some(name.clone()),
        };
        granted.iter().filter_map(present_name).collect()
    }

    fn oid(&self, role: &str, schema: &str) -> Option<u32> {
        self.recorded.of_roles.get(role)?.get(schema).copied()
    }

    /// Stores the OIDs for the grants that `entry` lists now. If `has_followed`, its names are the present ones.
    pub(super) async fn record(
        &self,
        session: &Session,
        entry: &mut RegistryEntry,
        has_followed: bool,
    ) -> Result<(), SqlError> {
        const QUERY: &str = "SELECT (SELECT oid FROM pg_namespace WHERE nspname = $1::text::name)";
        let mut of_roles = BTreeMap::<_, BTreeMap<_, _>>::new();
        for role in entry.grants.keys() {
            for schema in applied_schemas(entry, role) {
                let oid = match self.oid(role, &schema).filter(|_| !has_followed) {
                    Some(oid) => Some(oid),
                    None => session.value("find a schema", QUERY, &[&schema]).await?,
                };
                of_roles.entry(role.clone()).or_default().extend(oid.map(|oid| (schema, oid)));
            }
        }
        let major = self.recorded.major;
        entry.schema_oids = (!of_roles.is_empty()).then_some(SchemaOids { major, of_roles });
        Ok(())
    }
}
