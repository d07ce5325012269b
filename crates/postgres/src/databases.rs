//! Creates, changes and drops the roles and databases that PostgresRole and PostgresDatabase resources
//! describe. Every function is idempotent.
//!
//! The [`registry`] records which resource a role or database belongs to, because a name can be reused. If a
//! registered role or database no longer exists, a user has dropped it, and it is not created again.
//!
//! Only [`contents`] runs statements inside users' databases. It guards against malicious objects that a
//! database's owner may have put there. Tested by `tests/servers/databases.rs`.

mod contents;
mod registry;

use std::collections::BTreeSet;

use crate::quoting::{IdentifierError, quote_identifier, quote_literal};
use crate::scram::Verifier;
use crate::session::{Session, SqlError, column};

use contents::MAX_CRASHES;
use registry::{Registry, RegistryEntry};

pub use contents::{Access, DatabaseContents, Extension, ensure_contents};

pub(crate) use registry::REGISTRY_ROLE;

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ObjectKind {
    Role,
    Database,
}

impl std::fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Role => "role",
            Self::Database => "database",
        })
    }
}

/// Identifies the resource that asks for a role or database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    pub uid: String,
    /// Whether the resource may adopt (take over) a role or database that already exists.
    pub adopt: bool,
}

#[derive(Debug, Clone)]
pub struct RoleSpec {
    pub claim: Claim,
    pub name: String,
    pub login: bool,
    pub password: Option<PasswordSpec>,
    pub member_of: BTreeSet<String>,
}

#[derive(Debug, Clone)]
pub struct PasswordSpec {
    pub verifier: Verifier,
    /// Whether the operator generated the password. When an existing role is adopted, a generated password
    /// does not replace a password that a user has set.
    pub generated: bool,
}

#[derive(Debug, Clone)]
pub struct DatabaseSpec {
    pub claim: Claim,
    pub name: String,
    pub owner: String,
    /// If set, `owner` must be the role that belongs to the PostgresRole with this UID.
    pub owner_uid: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum DatabasesError {
    #[error("not a usable name: {0}")]
    Name(#[from] IdentifierError),
    #[error("the {kind} {name:?} exists already and belongs to somebody else; choose another name")]
    Exists { kind: ObjectKind, name: String },
    #[error(
        "the role {0:?} was not made by a PostgresRole of the same namespace; name one that was in spec.owner"
    )]
    ForeignOwner(String),
    #[error(
        "the extension {0:?} can only be made by a superuser, so only a PostgresDatabase in the cluster's own namespace may ask \
         for it"
    )]
    UntrustedExtension(String),
    #[error(
        "the {kind} {name:?} was dropped or renamed by SQL and is not made again; to have it made, delete this resource \
         and create it anew"
    )]
    Dropped { kind: ObjectKind, name: String },
    #[error(
        "the role {0:?} has the rights of a superuser, or may replicate, bypass row security or reach the server's files; a \
         resource can neither take over such a role nor make another one its member"
    )]
    Privileged(String),
    #[error("the image of the members has no extension {0:?}; correct its name, or use an image that has it")]
    NoExtension(String),
    #[error(
        "PostgreSQL ended {MAX_CRASHES} times while it made the extension {0:?}, which is not tried again; take it out of \
         spec.extensions, and add it again once its cause is gone, such as too little memory"
    )]
    CrashingExtension(String),
    /// A role other than the superuser owns the extension's schema. That role could create malicious objects
    /// there, and the extension's script would use them.
    #[error(
        "the schema {schema:?} belongs to the role {owner:?}, who could abuse the extension's script; drop or \
         rename that schema"
    )]
    ForeignSchema { schema: String, owner: String },
    #[error(
        "the comment on the role {REGISTRY_ROLE} was changed, so it is unknown which resource owns which role or \
         database; restore the comment from a backup. COMMENT ON ROLE {REGISTRY_ROLE} IS NULL also ends this error, \
         but then every resource counts as new, and dropped databases are created again, empty"
    )]
    DamagedRegistry,
    #[error("{}", describe_sql_error(.0))]
    Sql(#[from] SqlError),
}

fn describe_sql_error(error: &SqlError) -> String {
    let SqlError::Failed { source, .. } = error else { return error.to_string() };
    let Some(reported) = source.as_db_error() else { return format!("{error}: {source}") };
    let more = [reported.detail(), reported.hint()].into_iter().flatten().map(|more| format!(" ({more})"));
    format!("{error}: PostgreSQL says: {}{}", reported.message(), more.collect::<String>())
}

/// Creates a role, or applies what has changed in its resource. Returns true if the role may log in, but a
/// user has set its password by SQL. That password may differ from the one in the role's Secret.
pub async fn ensure_role(session: &Session, role: &RoleSpec) -> Result<bool, DatabasesError> {
    in_transaction(session, ensure_role_in_transaction(session, role)).await
}

async fn ensure_role_in_transaction(session: &Session, role: &RoleSpec) -> Result<bool, DatabasesError> {
    let mut registry = Registry::read(session).await?;
    let name = quote_identifier(&role.name)?;
    let recorded = registry.of(&role.claim.uid, ObjectKind::Role, &role.name).cloned();
    let salt = role.password.as_ref().map(|password| password.verifier.salt_text());
    let mut statements = Vec::new();
    let existing = ExistingRole::read(session, &role.name).await?;
    let login = if role.login { "LOGIN" } else { "NOLOGIN" };
    let same =
        recorded.as_ref().filter(|recorded| recorded.oid == existing.as_ref().map(|existing| existing.oid));
    let groups = same.map(|recorded| recorded.member_of.clone()).unwrap_or_default();
    // Apply only what has changed in the resource since the last call. This preserves users' SQL changes.
    let (change_login, change_password) = match (&existing, recorded) {
        (None, Some(_)) => {
            return Err(DatabasesError::Dropped { kind: ObjectKind::Role, name: role.name.clone() });
        }
        (None, None) => {
            statements.push(format!(
                "CREATE ROLE {name} {login} NOSUPERUSER NOREPLICATION NOBYPASSRLS NOCREATEDB NOCREATEROLE"
            ));
            (false, true)
        }
        (Some(existing), Some(recorded)) if recorded.oid == Some(existing.oid) => {
            (recorded.login != Some(role.login), recorded.password != salt)
        }
        (Some(existing), _) => {
            if !role.claim.adopt {
                return Err(DatabasesError::Exists { kind: ObjectKind::Role, name: role.name.clone() });
            }
            if existing.privileged {
                return Err(DatabasesError::Privileged(role.name.clone()));
            }
            let chosen = role.password.as_ref().is_some_and(|password| !password.generated);
            // Clients may rely on the password of the role being adopted. So replace it only if:
            // - the user chose the new password (`chosen`), or
            // - the current password is missing or came from an earlier resource (`free`).
            let free = existing
                .password
                .as_ref()
                .is_none_or(|stored| registry.is_password_from_resource(existing.oid, stored));
            (existing.login != role.login, chosen || free)
        }
    };
    if change_login {
        statements.push(format!("ALTER ROLE {name} {login}"));
    }
    for group in groups.difference(&role.member_of) {
        if ExistingRole::read(session, group).await?.is_some() {
            statements.push(format!("REVOKE {} FROM {name}", quote_identifier(group)?));
        }
    }
    for group in role.member_of.difference(&groups) {
        if ExistingRole::read(session, group).await?.is_some_and(|group| group.privileged) {
            return Err(DatabasesError::Privileged(group.clone()));
        }
        statements.push(format!("GRANT {} TO {name}", quote_identifier(group)?));
    }
    let mut stored = existing.and_then(|existing| existing.password);
    if let Some(password) = role.password.as_ref().filter(|_| change_password) {
        let verifier = password.verifier.as_str();
        statements.push(format!("ALTER ROLE {name} PASSWORD {}", quote_literal(verifier)?));
        stored = Some(verifier.to_owned());
    }
    if !statements.is_empty() {
        session.secret_batch("create a role", &statements.join("; ")).await?;
    }
    let oid = ExistingRole::read(session, &role.name).await?.map(|existing| existing.oid);
    let entry = RegistryEntry {
        login: Some(role.login),
        password: salt,
        member_of: role.member_of.clone(),
        ..RegistryEntry::new(ObjectKind::Role, &role.name, oid)
    };
    registry.claim(session, &role.claim.uid, entry).await?;
    let wanted = role.password.as_ref().map(|password| password.verifier.as_str());
    Ok(role.login && wanted.is_some() && stored.as_deref() != wanted)
}

/// Creates a database, or changes its owner.
///
/// `CREATE DATABASE` cannot run in a transaction, so the registry entry is written first. The new database's
/// OID is added afterwards. After a crash between these steps, the next call recognizes the database by its
/// name and the owner in the entry.
///
/// Returns true if the registry lists granted rights or an unfinished `CREATE EXTENSION` for this database.
/// The caller must then run [`ensure_contents`], even if the resource asks for no rights or extensions.
pub async fn ensure_database(session: &Session, database: &DatabaseSpec) -> Result<bool, DatabasesError> {
    let (kind, uid) = (ObjectKind::Database, &database.claim.uid);
    let mut registry = Registry::read(session).await?;
    let (name, owner) = (quote_identifier(&database.name)?, quote_identifier(&database.owner)?);
    if let Some(by) = &database.owner_uid {
        let made = registry.of(by, ObjectKind::Role, &database.owner).and_then(|entry| entry.oid);
        let existing = ExistingRole::read(session, &database.owner).await?.map(|existing| existing.oid);
        if made.is_none() || made != existing {
            return Err(DatabasesError::ForeignOwner(database.owner.clone()));
        }
    }
    let recorded = registry.of(uid, kind, &database.name).cloned();
    let grants = recorded.as_ref().map(|recorded| recorded.grants.clone()).unwrap_or_default();
    // While the registry lists grants, keep the owner that it has recorded. Suppose that `ensure_contents`
    // has let a role read all tables that the owner Alice creates in the future. Then the database is given
    // to Bob. `ensure_contents` must now revoke that right, and the statement for that has to name Alice.
    let granted_for = recorded
        .as_ref()
        .filter(|recorded| !recorded.grants.is_empty())
        .and_then(|recorded| recorded.owner.clone());
    let begun = recorded.as_ref().map(|recorded| recorded.begun.clone()).unwrap_or_default();
    let entry = |oid| RegistryEntry {
        begun: begun.clone(),
        owner: granted_for.clone().or_else(|| Some(database.owner.clone())),
        grants: grants.clone(),
        ..RegistryEntry::new(kind, &database.name, oid)
    };
    let existing = match (ExistingDatabase::read(session, &database.name).await?, recorded) {
        (None, Some(recorded)) if recorded.oid.is_some() => {
            return Err(DatabasesError::Dropped { kind, name: database.name.clone() });
        }
        (None, _) => {
            registry.claim(session, uid, entry(None)).await?;
            let make = format!("CREATE DATABASE {name} OWNER {owner}");
            session.batch("create a database", &make).await?;
            ExistingDatabase::read(session, &database.name).await?
        }
        (Some(existing), recorded) => {
            let made = recorded.is_some_and(|recorded| existing.matches(&recorded));
            if !made && !database.claim.adopt {
                return Err(DatabasesError::Exists { kind, name: database.name.clone() });
            }
            Some(existing)
        }
    };
    if existing.as_ref().is_some_and(|existing| existing.owner != database.owner) {
        let give = format!("ALTER DATABASE {name} OWNER TO {owner}");
        session.batch("change the owner of a database", &give).await?;
    }
    registry.claim(session, uid, entry(existing.map(|existing| existing.oid))).await?;
    Ok(!grants.is_empty() || !begun.is_empty())
}

/// Drops the role `name`, but only if it belongs to the resource `uid`.
pub async fn drop_role(session: &Session, uid: &str, name: &str) -> Result<(), DatabasesError> {
    in_transaction(session, async {
        let mut registry = Registry::read(session).await?;
        let recorded = registry.of(uid, ObjectKind::Role, name).and_then(|recorded| recorded.oid);
        let existing = ExistingRole::read(session, name).await?.map(|existing| existing.oid);
        if recorded.is_some() && recorded == existing {
            session.batch("drop a role", &format!("DROP ROLE {}", quote_identifier(name)?)).await?;
        }
        registry.forget(session, uid).await?;
        make_commit_wait(session).await
    })
    .await
}

/// Drops the database `name`, but only if it belongs to the resource `uid`. Fails if the database is in use.
/// When this returns, the drop has reached the synchronous standbys.
pub async fn drop_database(session: &Session, uid: &str, name: &str) -> Result<(), DatabasesError> {
    let mut registry = Registry::read(session).await?;
    if let Some(recorded) = registry.of(uid, ObjectKind::Database, name)
        && let Some(existing) = ExistingDatabase::read(session, name).await?
        && existing.matches(recorded)
    {
        session.batch("drop a database", &format!("DROP DATABASE {}", quote_identifier(name)?)).await?;
    }
    in_transaction(session, async {
        registry.forget(session, uid).await?;
        make_commit_wait(session).await
    })
    .await
}

/// Makes the current transaction's commit wait for standbys, so that it survives a failover. The client-side
/// timeout of `session` limits how long the caller waits. `statement_timeout` is turned off, although it
/// would not end the wait of a plain `COMMIT` anyway (P3).
async fn make_commit_wait(session: &Session) -> Result<(), DatabasesError> {
    const WAIT: &str = "SET LOCAL synchronous_commit = on; SET LOCAL statement_timeout = 0";
    Ok(session.batch("make a commit wait for standbys", WAIT).await?)
}

struct ExistingDatabase {
    oid: u32,
    owner: String,
}

impl ExistingDatabase {
    async fn read(session: &Session, name: &str) -> Result<Option<Self>, SqlError> {
        const WHAT: &str = "find a database";
        const QUERY: &str =
            "SELECT oid, pg_get_userbyid(datdba)::text FROM pg_database WHERE datname = $1::text::name";
        let rows = session.rows(WHAT, QUERY, &[&name]).await?;
        rows.first()
            .map(|row| Ok(Self { oid: column(WHAT, row, 0)?, owner: column(WHAT, row, 1)? }))
            .transpose()
    }

    /// Compares the OIDs. If a crash left `entry` without an OID, compares the owners.
    fn matches(&self, entry: &RegistryEntry) -> bool {
        entry.oid.map_or_else(|| entry.owner.as_ref() == Some(&self.owner), |oid| oid == self.oid)
    }
}

struct ExistingRole {
    oid: u32,
    login: bool,
    password: Option<String>,
    /// Whether the role has rights that a resource must never grant, such as `SUPERUSER`. Rights of the roles
    /// that it is a member of count too.
    privileged: bool,
}

impl ExistingRole {
    async fn read(session: &Session, name: &str) -> Result<Option<Self>, SqlError> {
        const WHAT: &str = "find a role";
        const QUERY: &str = "SELECT oid, rolcanlogin, rolpassword,
                EXISTS (SELECT FROM pg_authid high
                         WHERE (rolsuper OR rolreplication OR rolbypassrls OR rolname IN
                                ('pg_execute_server_program', 'pg_read_server_files', 'pg_write_server_files'))
                           AND pg_has_role(role.oid, high.oid, 'MEMBER'))
                               FROM pg_authid role WHERE rolname = $1::text::name";
        let rows = session.rows(WHAT, QUERY, &[&name]).await?;
        let read = |row| {
            Ok(Self {
                oid: column(WHAT, row, 0)?,
                login: column(WHAT, row, 1)?,
                password: column(WHAT, row, 2)?,
                privileged: column(WHAT, row, 3)?,
            })
        };
        rows.first().map(read).transpose()
    }
}

/// If this future is dropped, the caller must close `session`, which rolls the transaction back.
async fn in_transaction<T>(
    session: &Session,
    work: impl Future<Output = Result<T, DatabasesError>>,
) -> Result<T, DatabasesError> {
    session.batch("begin", "BEGIN").await?;
    match work.await {
        Ok(done) => {
            session.batch("commit", "COMMIT").await?;
            Ok(done)
        }
        Err(error) => {
            session.batch("roll back", "ROLLBACK").await?;
            Err(error)
        }
    }
}
