//! `spec.schemas` of a PostgresDatabase.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::{NAME_PATTERN, PostgresDatabaseSpec};

/// A schema that belongs to the database's owner.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schema {
    /// Name of the schema. `extensions`, `information_schema` and `pg_…` are refused.
    #[schemars(length(min = 1, max = 63), regex(pattern = NAME_PATTERN))]
    pub name: String,
}

impl PostgresDatabaseSpec {
    /// Returns why a schema in `schemas` or `grants` is refused.
    pub fn schema_refusal(&self) -> Option<String> {
        let listed = || self.schemas.iter().map(|schema| &schema.name);
        let is_reserved =
            |name: &str| ["extensions", "information_schema"].contains(&name) || name.starts_with("pg_");
        if let Some(name) = listed().find(|name| is_reserved(&name.to_ascii_lowercase())) {
            return Some(format!("spec.schemas: the name {name:?} is reserved; choose another one"));
        }
        let mut granted = self.grants.iter().flat_map(|grant| &grant.schemas);
        let name = granted.find(|name| *name != "public" && !listed().any(|it| it == *name))?;
        Some(format!(
            "spec.grants.schemas: {name:?} is not in spec.schemas; correct the name, or add it there"
        ))
    }
}
