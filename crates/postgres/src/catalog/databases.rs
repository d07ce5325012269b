//! Creates, changes and drops the roles and databases that PostgresRole and PostgresDatabase resources
//! describe. Every function is idempotent.
//!
//! The [`registry`] records which resource a role or database belongs to, because a name can be reused. If a
//! registered role or database no longer exists, a user has dropped it, and it is not created again.
//! [`tenant`] has the rules between namespaces.
//!
//! Only [`contents`], [`owner`] and the modules that they call run statements inside users' databases. They guard against
//! malicious objects that a database's owner may have put there. Tested by `tests/servers/databases.rs`.

mod apply_database;
mod connect;
mod contents;
mod database_options;
mod differences;
mod error;
mod extension_catalog;
mod extensions;
mod grants;
mod owner;
mod parameters;
mod registry;
mod role;
mod search_path;
mod tenant;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::server::quoting::quote_identifier;
use crate::server::session::{Session, SqlError, column};
use crate::settings::SUPERUSER;

use registry::{Registry, RegistryEntry};

pub use self::parameters::Parameters;
pub use apply_database::{AppliedDatabase, apply_database, withdraw_from_database};
pub use connect::Connect;
pub use connect::survey::AccessSurvey;
pub use connect::teams::ensure_teams;
pub use contents::{DatabaseContents, Extension, ensure_contents};
pub use database_options::{CollationProvider, DatabaseOptions, Locale, ensure_database_options};
pub use differences::{
    Difference, list_roles_without_resource, read_database_differences, read_role_differences,
};
pub use error::DatabasesError;
pub use grants::{ALL_ROLES, Access, Grant};
pub use owner::OwnerObstacle;
pub use role::attributes::Attribute;
pub use role::closing::{ListedRoles, close_deleted_roles, close_restored_roles};
pub use role::withdrawal::withdraw_from_role;
pub use role::{PasswordSpec, RoleOptions, RolePassword, RoleSpec, ensure_role, read_role_passwords};
pub use search_path::list_in_extensions;
pub use tenant::{RoleField, RoleReference, Tenant, UnexpectedRole, Verdict};

pub use self::parameters::literals;
pub use extensions::{EXTENSIONS, lacks_preload};
pub(crate) use registry::REGISTRY_ROLE;
pub use search_path::DEFAULT_PATH;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ObjectKind {
    #[default]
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
    /// If set, it decides instead of `adopt`. `None` while a member's agent would lose the registry's namespaces.
    pub tenant: Option<Tenant>,
    /// The resource's `metadata.generation`, by which the agent recognizes an edit. Older operators send none.
    pub generation: Option<i64>,
}

impl Claim {
    /// Fails unless the resource may take over an existing object, whose registry entry is `earlier`.
    fn check_takeover(
        &self,
        kind: ObjectKind,
        name: &str,
        earlier: Option<&RegistryEntry>,
    ) -> Result<(), DatabasesError> {
        let home = earlier.and_then(|earlier| earlier.namespace.clone());
        let may_take = |tenant: &Tenant| {
            // An entry without a namespace may be that of the other namespace, whose application still uses it.
            let is_doubtful = earlier.is_some() && home.is_none() && tenant.contested && !tenant.assigned;
            tenant.may_take(home.as_deref()) && !is_doubtful
        };
        if self.tenant.as_ref().map_or(self.adopt, may_take) {
            return Ok(());
        }
        Err(DatabasesError::Exists { kind, name: name.to_owned(), home })
    }

    /// Fails if the name of a missing object is another namespace's, which may have dropped it to load a dump.
    fn check_name(&self, registry: &Registry, kind: ObjectKind, name: &str) -> Result<(), DatabasesError> {
        match registry.of_name(kind, name) {
            Some(entry) if self.tenant.is_some() && entry.namespace.is_some() => {
                self.check_takeover(kind, name, Some(entry))
            }
            _ => Ok(()),
        }
    }

    /// The namespace to store in the resource's entry, which is `recorded` so far.
    fn namespace(&self, recorded: Option<&RegistryEntry>) -> Option<String> {
        self.tenant.as_ref().map(|tenant| tenant.namespace.clone()).or_else(|| recorded?.namespace.clone())
    }
}

#[derive(Debug, Clone)]
pub struct DatabaseSpec {
    pub claim: Claim,
    pub name: String,
    pub owner: String,
    /// If set, `owner` must be the role that belongs to the PostgresRole with this UID.
    pub owner_uid: Option<String>,
    /// The namespace that the manifest names for `owner`.
    pub owner_namespace: Option<String>,
    pub options: DatabaseOptions,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnsuredDatabase {
    /// Whether the registry lists granted rights or an unfinished `CREATE EXTENSION` for this database. The
    /// caller must then run [`ensure_contents`], even if the resource asks for no rights or extensions.
    pub has_contents: bool,
    /// The owner, if it stays although the manifest does not name its namespace.
    pub kept_owner: Option<UnexpectedRole>,
    /// The owner before an edit of `spec.owner` that is yet to be applied.
    pub former_owner: Option<String>,
}

/// Gives the registry's entries without a namespace that of their resource. `namespaces` maps the UIDs of
/// existing resources to their namespaces. Call this before applying a resource that has a [`Tenant`].
pub async fn record_namespaces(
    session: &Session,
    namespaces: &BTreeMap<String, String>,
) -> Result<(), DatabasesError> {
    Registry::read(session).await?.add_namespaces(session, namespaces).await
}

/// Gives the registry's entries without a generation that of their resource, so that only later edits count as
/// such. `generations` maps the UIDs of existing resources to their generations.
pub async fn record_generations(
    session: &Session,
    generations: &BTreeMap<String, i64>,
) -> Result<(), DatabasesError> {
    Registry::read(session).await?.add_generations(session, generations).await
}

/// The namespace that a role belongs to.
#[derive(PartialEq, Eq)]
enum Home {
    NoSuchRole,
    /// The role's resource was gone before the registry stored namespaces.
    Unknown,
    Namespace(String),
}

impl Home {
    fn of(tenant: &Tenant) -> Self {
        Self::Namespace(tenant.namespace.clone())
    }

    /// Returns `None` if this is the role that `reference` means, or if there is no such role.
    fn judge(&self, reference: RoleReference<'_>, namespace: &str) -> Option<UnexpectedRole> {
        match self {
            Self::NoSuchRole => None,
            Self::Unknown => reference.judge_without_home(namespace),
            Self::Namespace(home) => reference.judge(namespace, home),
        }
    }
}

async fn home_of(
    session: &Session,
    registry: &Registry,
    tenant: &Tenant,
    role: &str,
) -> Result<Home, SqlError> {
    let Some(existing) = ExistingRole::read(session, role).await? else { return Ok(Home::NoSuchRole) };
    Ok(match registry.of_object(ObjectKind::Role, role, existing.oid) {
        Some(entry) => entry.namespace.clone().map_or(Home::Unknown, Home::Namespace),
        None => Home::Namespace(tenant.cluster_namespace.clone()),
    })
}

/// Creates a missing database, but admits no connection to it until [`ensure_database`]. Returns whether the database
/// waits for that call, which it also does after a crash.
///
/// In between, the caller makes `pg_hba.conf` name the database. Otherwise a user's line could admit another team,
/// which would keep its access by creating a large object.
pub async fn create_closed_database(
    session: &Session,
    database: &DatabaseSpec,
) -> Result<bool, DatabasesError> {
    let Some(existing) = ExistingDatabase::read(session, &database.name).await? else {
        create_or_claim(session, database, NewDatabase::StaysClosed).await?;
        return Ok(true);
    };
    let registry = Registry::read(session).await?;
    let entry = registry.of_name(ObjectKind::Database, &database.name);
    Ok(entry.is_some_and(|entry| entry.oid.is_none() && existing.matches(entry)))
}

/// Creates a database, or gives it back to its owner. An edit of the owner is left to [`apply_database`].
///
/// `CREATE DATABASE` cannot run in a transaction, so the registry entry is written first. The new database's
/// OID is added afterwards. After a crash between these steps, the next call recognizes the database by its
/// name and the owner in the entry.
pub async fn ensure_database(
    session: &Session,
    database: &DatabaseSpec,
) -> Result<EnsuredDatabase, DatabasesError> {
    create_or_claim(session, database, NewDatabase::Opens).await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum NewDatabase {
    Opens,
    /// Its entry stays without an OID, so that the next call completes it.
    StaysClosed,
}

async fn create_or_claim(
    session: &Session,
    database: &DatabaseSpec,
    new: NewDatabase,
) -> Result<EnsuredDatabase, DatabasesError> {
    let (kind, uid) = (ObjectKind::Database, &database.claim.uid);
    let mut registry = Registry::read(session).await?;
    let (name, owner) = (quote_identifier(&database.name)?, quote_identifier(&database.owner)?);
    let recorded = registry.of(uid, kind, &database.name);
    let existing = ExistingDatabase::read(session, &database.name).await?;
    let is_ours = existing.as_ref().zip(recorded).is_some_and(|(existing, ours)| existing.matches(ours));
    let earlier = match &existing {
        None if recorded.is_some_and(|recorded| recorded.oid.is_some()) => {
            return Err(DatabasesError::Dropped { kind, name: database.name.clone() });
        }
        None => {
            database.claim.check_name(&registry, kind, &database.name)?;
            None
        }
        Some(_) if is_ours => recorded,
        Some(existing) => {
            let earlier = registry.of_name(kind, &database.name).filter(|entry| existing.matches(entry));
            let earlier = earlier.or_else(|| registry.of_object(kind, &database.name, existing.oid));
            database.claim.check_takeover(kind, &database.name, earlier)?;
            earlier
        }
    };
    let has_owner = existing.as_ref().is_some_and(|existing| existing.owner == database.owner);
    let kept_owner = match check_owner(session, &registry, database, has_owner).await? {
        Some(unexpected) if unexpected.verdict != Verdict::Kept => {
            if is_ours && has_owner {
                let take = format!("ALTER DATABASE {name} OWNER TO {}", quote_identifier(SUPERUSER)?);
                session.batch("change the owner of a database", &take).await?;
            }
            return Err(DatabasesError::UnexpectedRole(unexpected));
        }
        kept => kept,
    };
    let former_owner = earlier.and_then(|earlier| earlier.owner.clone());
    let former_owner = former_owner.filter(|former| !has_owner && *former != database.owner);
    let granted = earlier.filter(|earlier| !earlier.grants.is_empty());
    let ours = earlier.filter(|_| is_ours);
    let mut entry = RegistryEntry {
        namespace: database.claim.namespace(recorded),
        // Generations begin at 1, so a takeover counts as an edit.
        generation: ours.map_or(database.claim.generation.map(|_| 0), |ours| ours.generation),
        // While the registry lists grants, keep the owner that it has recorded. Suppose that `ensure_contents`
        // has let a role read all tables that the owner Alice creates in the future. Then the database is given
        // to Bob. `ensure_contents` must now revoke that right, and the statement for that has to name Alice.
        owner: (granted.and_then(|granted| granted.owner.clone()).or_else(|| former_owner.clone()))
            .or_else(|| Some(database.owner.clone())),
        grants: granted.map_or_default(|granted| granted.grants.clone()),
        grant_schemas: granted.map_or_default(|granted| granted.grant_schemas.clone()),
        schema_oids: granted.and_then(|granted| granted.schema_oids.clone()),
        connecting: granted.map_or_default(|granted| granted.connecting.clone()),
        inherited: granted.is_some_and(|granted| granted.inherited || !is_ours),
        begun: ours.map_or_default(|ours| ours.begun.clone()),
        parameters: earlier.map_or_default(|earlier| earlier.parameters.clone()),
        has_set_search_path: ours.is_some_and(|ours| ours.has_set_search_path),
        ..RegistryEntry::new(kind, &database.name, existing.as_ref().map(|existing| existing.oid))
    };
    let is_new = existing.is_none() || earlier.is_some_and(|earlier| earlier.oid.is_none());
    if existing.is_none() {
        registry.claim(session, uid, entry.clone()).await?;
        let clauses = database.options.creation_clauses()?;
        let make = format!("CREATE DATABASE {name} OWNER {owner} ALLOW_CONNECTIONS false{clauses}");
        session.batch("create a database", &make).await?;
        entry.oid = ExistingDatabase::read(session, &database.name).await?.map(|made| made.oid);
    } else if !has_owner && former_owner.is_none() {
        let give = format!("ALTER DATABASE {name} OWNER TO {owner}");
        session.batch("change the owner of a database", &give).await?;
    }
    let has_contents = !entry.grants.is_empty() || !entry.begun.is_empty();
    if new == NewDatabase::Opens {
        if is_new {
            connect::open_new(session, &database.name, database.options.is_private).await?;
        }
        registry.claim(session, uid, entry).await?;
    }
    Ok(EnsuredDatabase { has_contents, kept_owner, former_owner })
}

/// Checks that the wanted owner is the role that the manifest means. `applied` says that it is the owner.
async fn check_owner(
    session: &Session,
    registry: &Registry,
    database: &DatabaseSpec,
    applied: bool,
) -> Result<Option<UnexpectedRole>, DatabasesError> {
    let role = &database.owner;
    if let Some(by) = &database.owner_uid {
        let made = registry.of(by, ObjectKind::Role, role).and_then(|entry| entry.oid);
        let existing = ExistingRole::read(session, role).await?.map(|existing| existing.oid);
        if made.is_none() || made != existing {
            return Err(DatabasesError::ForeignOwner(role.clone()));
        }
    }
    let Some(tenant) = &database.claim.tenant else { return Ok(None) };
    let reference = RoleReference {
        field: RoleField::Owner,
        role,
        expected: database.owner_namespace.as_ref().unwrap_or(&tenant.namespace),
        applied,
        has_own_role: tenant.own_roles.contains(role),
    };
    let home = home_of(session, registry, tenant, role).await?;
    Ok(home.judge(reference, &tenant.namespace))
}

/// Drops the role `name`, but only if it belongs to the resource `uid`. Returns whether a role of that name stays.
///
/// The role first loses `LOGIN` in a separate transaction, because PostgreSQL refuses the drop for as long as the
/// role has objects or rights.
pub async fn drop_role(session: &Session, uid: &str, name: &str) -> Result<bool, DatabasesError> {
    in_transaction(session, role::forbid_login(session, uid, name)).await?;
    in_transaction(session, async {
        let mut registry = Registry::read(session).await?;
        let recorded = registry.of(uid, ObjectKind::Role, name).and_then(|recorded| recorded.oid);
        let existing = ExistingRole::read(session, name).await?.map(|existing| existing.oid);
        if recorded.is_some() && recorded == existing {
            session.batch("drop a role", &format!("DROP ROLE {}", quote_identifier(name)?)).await?;
        }
        registry.forget(session, uid).await?;
        make_commit_wait(session).await?;
        Ok(existing.is_some() && recorded != existing)
    })
    .await
}

async fn owns_database(
    session: &Session,
    registry: &Registry,
    uid: &str,
    name: &str,
) -> Result<bool, SqlError> {
    let Some(recorded) = registry.of(uid, ObjectKind::Database, name) else { return Ok(false) };
    Ok(ExistingDatabase::read(session, name).await?.is_some_and(|existing| existing.matches(recorded)))
}

/// Waits five seconds for the clients of the resource's database to leave. `DROP DATABASE` would wait as long,
/// but its caller could not check afterwards whether the drop is still wanted. Returns false if `should_yield` has
/// ended the wait.
pub async fn wait_until_unused(
    session: &Session,
    uid: &str,
    name: &str,
    should_yield: impl Fn() -> bool,
) -> Result<bool, DatabasesError> {
    const QUERY: &str = "SELECT EXISTS (SELECT FROM pg_stat_activity
                                         WHERE datname = $1::text::name AND backend_type = 'client backend')";
    if !owns_database(session, &Registry::read(session).await?, uid, name).await? {
        return Ok(true);
    }
    for _ in 0..25 {
        let is_used: bool = session.value("find the clients of a database", QUERY, &[&name]).await?;
        if !is_used || should_yield() {
            return Ok(!is_used);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Err(DatabasesError::InUse(name.to_owned()))
}

/// Drops the database `name`, but only if it belongs to the resource `uid`. Fails if the database is in use.
/// When this returns, the drop has reached the synchronous standbys.
pub async fn drop_database(session: &Session, uid: &str, name: &str) -> Result<(), DatabasesError> {
    let mut registry = Registry::read(session).await?;
    if owns_database(session, &registry, uid, name).await? {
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
    /// that it is a member of count too. Its own `wide_rights` do not.
    privileged: bool,
    /// In the order of [`role::WIDE_RIGHTS`].
    wide_rights: [bool; 3],
}

impl ExistingRole {
    /// Whether the role is privileged in the sense of the manual, which includes its own wide rights.
    fn reaches_beyond_its_objects(&self) -> bool {
        self.privileged || self.wide_rights.contains(&true)
    }

    async fn read(session: &Session, name: &str) -> Result<Option<Self>, SqlError> {
        const WHAT: &str = "find a role";
        const QUERY: &str = "SELECT oid, rolcanlogin, rolpassword,
                EXISTS (SELECT FROM pg_authid high
                         WHERE (rolsuper OR ((rolreplication OR rolcreaterole OR rolbypassrls) AND high.oid <> role.oid)
                                OR rolname IN
                                ('pg_execute_server_program', 'pg_read_server_files', 'pg_write_server_files'))
                           AND pg_has_role(role.oid, high.oid, 'MEMBER')), rolreplication, rolcreaterole, rolbypassrls
                               FROM pg_authid role WHERE rolname = $1::text::name";
        let rows = session.rows(WHAT, QUERY, &[&name]).await?;
        let read = |row| {
            Ok(Self {
                oid: column(WHAT, row, 0)?,
                login: column(WHAT, row, 1)?,
                password: column(WHAT, row, 2)?,
                privileged: column(WHAT, row, 3)?,
                wide_rights: [column(WHAT, row, 4)?, column(WHAT, row, 5)?, column(WHAT, row, 6)?],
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
