//! Describes what is to be imported.

use super::foreign::ForeignServer;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportedDatabase {
    pub source: String,
    pub target: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportPlan {
    pub source: ForeignServer,
    pub databases: Vec<ImportedDatabase>,
    /// The application's database in the cluster.
    pub database: String,
    /// The application's role in the cluster.
    pub owner: String,
    /// Exact names, not patterns.
    pub exclude_schemas: Vec<String>,
    /// Exact names, not patterns.
    pub exclude_extensions: Vec<String>,
    /// How many large tables or parts of them are copied, and how many indexes are built, at the same time.
    pub jobs: usize,
    /// The source's ordinary roles whose code may run as superuser.
    pub trust_roles: Vec<String>,
}
