//! Why a role or database is not as its resource says. Users read these messages in the condition `Ready`.

use super::extensions::MAX_CRASHES;
use super::{EXTENSIONS, ObjectKind, OwnerObstacle, REGISTRY_ROLE, UnexpectedRole};
use crate::catalog::roles::RolesError;
use crate::server::quoting::IdentifierError;
use crate::server::session::{ConnectError, SqlError};

#[derive(Debug, thiserror::Error)]
pub enum DatabasesError {
    #[error("not a usable name: {0}")]
    Name(#[from] IdentifierError),
    #[error(
        "the {kind} {name:?} exists already and belongs to {}; create this resource anew with another name, or have \
         it assigned to this namespace in spec.databaseAssignments of the PostgresCluster",
        .home.as_ref().map_or_else(|| "no known namespace".to_owned(), |home| format!("the namespace {home}"))
    )]
    Exists { kind: ObjectKind, name: String, home: Option<String> },
    #[error("{0}")]
    UnexpectedRole(UnexpectedRole),
    #[error(
        "spec.memberOf: the role {group:?} belongs to the namespace {home}, not to the PostgresRole in this namespace; \
         make that PostgresRole anew with another name, and name it here"
    )]
    MistakenGroup { group: String, home: String },
    #[error(
        "spec.memberOf: no PostgresRole of this namespace has made the role {0:?}, and only a PostgresRole in the \
         cluster's namespace may join other roles; correct the name, or make that PostgresRole"
    )]
    ForeignGroup(String),
    #[error(
        "spec.{field}: the role {role:?} does not exist; correct the name, or make a PostgresRole for it"
    )]
    MissingRole { field: &'static str, role: String },
    #[error(
        "spec.owner: {former:?} keeps the database and its objects, because {obstacle}. Take the edit back, or run as \
         superuser in this database: {sql}"
    )]
    OwnerNotChanged { former: String, obstacle: OwnerObstacle, sql: String },
    #[error(
        "spec.owner: SQL has changed objects while they were given to the new owner, so that is tried again"
    )]
    OwnerChangeOvertaken,
    #[error(
        "spec.owner: the change has given way to transactions that use the {object}, and is tried again. End a long \
         transaction or a dump, or pause the application for a moment"
    )]
    OwnerChangeBlocked { object: String, is_deadlock: bool },
    #[error(
        "the role {0:?} was not made by a PostgresRole of the same namespace; name one that was in spec.owner"
    )]
    ForeignOwner(String),
    #[error(
        "the extension {0:?} can only be made or updated by a superuser, so spec.databaseAllowances of the \
         PostgresCluster must allow it for this namespace"
    )]
    UntrustedExtension(String),
    #[error(
        "the {kind} {name:?} was dropped or renamed by SQL and is not made again; to have it made, delete this resource \
         and create it anew"
    )]
    Dropped { kind: ObjectKind, name: String },
    #[error("the database {0:?} is being accessed by other users, and is dropped once their sessions end")]
    InUse(String),
    #[error(
        "the role {0:?} has the rights of a superuser, or may create roles, replicate, bypass row security or reach the \
         server's files; a resource can neither take over such a role nor make another one its member. Choose another \
         role, or take these rights away by SQL until the resource is ready"
    )]
    Privileged(String),
    #[error(
        "spec.{field}: the role {member:?} is a member of this role, and would gain that right; remove the membership, \
         or give {field} to a role of its own"
    )]
    WideRightWithMember { field: &'static str, member: String },
    #[error(
        "spec.createrole: before PostgreSQL 16, such a role can take over other roles; upgrade the cluster, or remove the field"
    )]
    UnlimitedCreaterole,
    #[error(transparent)]
    Roles(#[from] RolesError),
    #[error(
        "spec.schemas: the schema {schema:?} exists and does not belong to the database's owner; choose another name, or \
         run ALTER SCHEMA {schema:?} OWNER TO {owner:?}"
    )]
    SchemaOfOtherOwner { schema: String, owner: String },
    #[error(
        "spec.extensions: the superuser creates {0:?} for this namespace, so it gets the default schema and version; remove \
         `schema` and `version`"
    )]
    BeyondAllowance(String),
    #[error(
        "spec.extensions: a script that runs as superuser would use the extension {0:?}, which an ordinary role owns; drop it, \
         and the superuser creates it anew; that destroys the data in its tables and in columns of its types"
    )]
    ForeignRequirement(String),
    #[error(
        "spec.extensions: the script of {name:?} runs as superuser, and the role {role:?} can create or owns objects in the \
         schema {schema:?}, which it searches; ask the cluster's owner to create the extension"
    )]
    UnsafeExtensionSchema { name: String, schema: String, role: String },
    #[error(
        "spec.extensions: the script of {name:?} runs as superuser, and the role {role:?} can create or owns objects in the \
         schema {schema:?}, which it searches; move what it requires with `ALTER EXTENSION … SET SCHEMA extensions`, or, if \
         you trust that role, write that schema as `schema` of the extension that is in it"
    )]
    UnsafeExtensionCreation { name: String, schema: String, role: String },
    #[error(
        "the extension {0:?} waits until all members have spec.postgres.extensionImages; see the conditions of the PostgresCluster"
    )]
    AwaitsExtensionImages(String),
    #[error(
        "the image of the members has no extension {0:?}; correct its name, use an image that has it, or check the paths and `major` in spec.postgres.extensionImages"
    )]
    NoExtension(String),
    #[error(
        "the image of the members has no version {wanted:?} of the extension {name:?}; remove `version`, or write one \
         that it has: {available}"
    )]
    NoExtensionVersion { name: String, wanted: String, available: String },
    #[error(
        "the extension {name:?} has the version {actual:?}, from which no update leads to {wanted:?}; write \
         `version: {actual:?}`, or remove `version`"
    )]
    NoExtensionUpdate { name: String, actual: String, wanted: String },
    #[error(
        "the extension {name:?} is not updated, because its script runs as superuser, and the role {role:?} can create \
         or owns objects in the schema {schema:?}; if you trust that role, run ALTER EXTENSION {name:?} UPDATE TO the new \
         version as superuser"
    )]
    UnsafeExtensionUpdate { name: String, schema: String, role: String },
    #[error(
        "the extension {name:?} is in the schema {actual:?}, and is not moved; write `schema: {actual}`, or run \
         ALTER EXTENSION {name:?} SET SCHEMA {wanted:?} as its owner"
    )]
    OtherExtensionSchema { name: String, actual: String, wanted: String },
    #[error(
        "the extension {0:?} needs a library that PostgreSQL has not loaded at its start; add {0} to \
         spec.postgres.sharedPreloadLibraries of the PostgresCluster, which restarts the members"
    )]
    NotPreloaded(String),
    #[error(
        "the extension {extension:?} is in the schema {EXTENSIONS}, which the search_path for the {kind} {name:?} lacks; \
         append it in spec.parameters.search_path of that {kind}'s resource, or where the path was set: {path}, {EXTENSIONS}"
    )]
    NotInSearchPath { extension: String, kind: ObjectKind, name: String, path: String },
    #[error(
        "the extension {extension:?} is in the schema {EXTENSIONS}, which the owner may not use; run \
         GRANT USAGE ON SCHEMA {EXTENSIONS} TO {owner:?} as superuser"
    )]
    ClosedExtensionSchema { extension: String, owner: String },
    #[error("spec.parameters: {parameter:?} {why}")]
    RefusedParameter { parameter: String, why: &'static str },
    #[error(
        "the database has the {field} {actual}, which PostgreSQL cannot change; write that in spec.{field} or remove the \
         field, or copy the data into a new database with pg_dump"
    )]
    FixedAtCreation { field: &'static str, actual: String },
    #[error(
        "spec.grants: the role {role:?} lacks its rights on {lost}, as after a restore from a dump or a REVOKE; to grant \
         them again, remove the role's entry, wait for Ready, and add it again. To give it fewer rights, remove the \
         entry and grant those by SQL"
    )]
    LostGrant { role: String, lost: String },
    #[error(
        "spec.grants: the role {role:?} may not connect to the database; remove its entry, or run \
         GRANT CONNECT ON DATABASE {database:?} TO {role:?}"
    )]
    CannotConnect { role: String, database: String },
    #[error(
        "PostgreSQL ended {MAX_CRASHES} times while it made the extension {0:?}, which is not tried again; take it out of \
         spec.extensions, and add it again once its cause is gone, such as too little memory"
    )]
    CrashingExtension(String),
    #[error(
        "the script of the extension {name:?} does not find a file: {}; if it comes from spec.postgres.extensionImages, \
         check that entry's paths, and build the image with `$libdir/` removed from its scripts",
        describe_sql_error(.cause)
    )]
    ExtensionFileMissing { name: String, cause: SqlError },
    /// A role other than the superuser owns the extension's schema. That role could create malicious objects
    /// there, and the extension's script would use them.
    #[error(
        "the schema {schema:?} belongs to the role {owner:?}, who could abuse the extension's script; rename \
         that schema, or drop it with all data in it"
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
    #[error("cannot connect to the database: {}", describe_connect_error(.0))]
    Connect(#[from] ConnectError),
}

impl DatabasesError {
    /// After a timeout the statement may still run, and the session's next one would wait as long.
    pub fn leaves_session_idle(&self) -> bool {
        !matches!(self, Self::Sql(SqlError::Timeout { .. }))
    }
}

fn describe_connect_error(error: &ConnectError) -> String {
    let ConnectError::Failed(source) = error else { return error.to_string() };
    source.as_db_error().map_or_else(|| source.to_string(), |it| format!("PostgreSQL says: {}", it.message()))
}

fn describe_sql_error(error: &SqlError) -> String {
    let SqlError::Failed { source, .. } = error else { return error.to_string() };
    let Some(reported) = source.as_db_error() else { return format!("{error}: {source}") };
    let more = [reported.detail(), reported.hint()].into_iter().flatten().map(|more| format!(" ({more})"));
    format!("{error}: PostgreSQL says: {}{}", reported.message(), more.collect::<String>())
}
