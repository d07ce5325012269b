//! Creates and updates extensions in a database whose owner is not trusted.
//!
//! The session is logged in as the superuser, so it must never run the owner's code:
//! - An extension that PostgreSQL marks as `trusted` is created with the owner's rights.
//! - The script of any other extension runs as the superuser and may use any object in the extension's
//!   schema, and in those of its requirements. So only superusers may write these schemas, except those that
//!   the PostgresDatabase resource names.
//! - An update comes long after that choice, so it needs schemas that only superusers can write.
//! - So does every script that an allowance lets a team ask for, and superusers must own its requirements.
//!
//! An untrusted extension in `public` would need no `search_path`, but its script would run as superuser
//! among the owner's objects.
//!
//! Tested by `tests/servers/databases.rs` and `tests/servers/databases/extensions.rs`.

use std::collections::{BTreeMap, BTreeSet};

use tokio_postgres::error::SqlState;

use super::contents::{DatabaseContents, PUBLIC, database_owner};
use super::extension_catalog::{Catalog, Installed, Needed};
use super::registry::Registry;
use super::search_path::ensure_in_search_path;
use super::{DatabasesError, Home, ObjectKind, Tenant, home_of, in_transaction, make_commit_wait};
use crate::server::quoting::{quote_identifier, quote_literal};
use crate::server::session::{Session, SqlError, column};
use crate::settings::SUPERUSER;

/// The default schema for extensions that are not marked as `trusted`.
pub const EXTENSIONS: &str = "extensions";

/// An extension is not tried again after PostgreSQL has crashed this many times in a row while creating it.
pub(super) const MAX_CRASHES: u8 = 3;

/// Extensions that work only if the library of the same name is preloaded. No catalog tells this.
const PRELOADED: [&str; 14] = [
    "citus",
    "pg_cron",
    "pg_net",
    "pg_qualstats",
    "pg_show_plans",
    "pg_squeeze",
    "pg_stat_kcache",
    "pg_stat_monitor",
    "pg_stat_statements",
    "pg_store_plans",
    "pg_wait_sampling",
    "pgaudit",
    "pglogical",
    "timescaledb",
];

/// Makes the extensions usable for the database's owner. An extension that fails does not hold back the
/// others. Returns the first error.
pub(super) async fn ensure_extensions(
    session: &Session,
    uid: &str,
    database: &str,
    contents: &DatabaseContents,
) -> Result<(), DatabasesError> {
    let listed = &contents.extensions;
    let catalog = if listed.is_empty() { Catalog::default() } else { Catalog::read(session).await? };
    let chains: Vec<_> = listed.iter().map(|extension| catalog.chain(&extension.name, contents)).collect();
    let names: Vec<_> = chains.iter().flatten().flatten().map(|needed| needed.name.to_owned()).collect();
    count_attempts(session, uid, database, |begun| begun.retain(|name, _| names.contains(name))).await?;
    let owner = database_owner(session).await?;
    let (trusted_only, tenant) = (contents.trusted_only, contents.tenant.as_ref());
    if contents.extension_schema.as_deref() == Some(EXTENSIONS) {
        ensure_superuser_schema(session, EXTENSIONS).await?;
    }
    let mut by_allowance = BTreeSet::new();
    for needed in chains.iter().flatten().flatten() {
        let is_allowed =
            trusted_only && !needed.package.trusted && contents.allowed_extensions.contains(needed.name);
        if is_allowed && runs_script(needed, Installed::read(session, needed.name).await?.as_ref()) {
            by_allowance.extend(catalog.chain(needed.name, contents)?.into_iter().map(|it| it.name));
        }
    }
    let is_untrusted = |it: &Needed<'_>| !it.package.trusted && it.schema.is_none();
    let untrusted = chains.iter().flatten().filter(|chain| chain.last().is_some_and(is_untrusted));
    let searched = untrusted.flatten().filter(|it| it.schema.is_none()).map(|it| it.name).collect();
    let installer = Installer {
        session,
        uid,
        database,
        owner: &owner,
        trusted_only,
        tenant,
        contents,
        by_allowance,
        searched,
    };
    let mut outcome = Ok(());
    for chain in chains {
        let result = async { installer.ensure_chain(&chain?).await }.await;
        let has_waited = matches!(&result, Err(DatabasesError::Sql(error)) if is_timeout(error));
        outcome = outcome.and(result);
        // The other extensions would probably wait as long, and delay all other resources.
        if has_waited || session.is_closed() {
            return outcome;
        }
    }
    let grantees: Vec<_> = contents.grants.keys().collect();
    outcome.and(ensure_in_search_path(session, uid, database, &names, &grantees).await)
}

fn runs_script(needed: &Needed<'_>, installed: Option<&Installed>) -> bool {
    installed.is_none_or(|installed| needed.other_version(installed).is_some())
}

fn is_timeout(error: &SqlError) -> bool {
    let codes = [SqlState::QUERY_CANCELED, SqlState::LOCK_NOT_AVAILABLE];
    matches!(error, SqlError::Timeout { .. }) || error.code().is_some_and(|code| codes.contains(code))
}

struct Installer<'a> {
    session: &'a Session,
    uid: &'a str,
    database: &'a str,
    /// The owner of the database.
    owner: &'a str,
    trusted_only: bool,
    tenant: Option<&'a Tenant>,
    contents: &'a DatabaseContents,
    /// The untrusted extensions that the superuser must create or update for a team, and all that they require.
    by_allowance: BTreeSet<&'a str>,
    /// The untrusted extensions and all that they require, listed or not, unless the resource names their schemas.
    searched: BTreeSet<&'a str>,
}

impl Installer<'_> {
    /// Checks the whole chain first, so that a refused extension leaves none of its requirements behind.
    async fn ensure_chain(&self, chain: &[Needed<'_>]) -> Result<(), DatabasesError> {
        let mut steps = Vec::new();
        for needed in chain {
            let installed = Installed::read(self.session, needed.name).await?;
            if runs_script(needed, installed.as_ref()) {
                self.check_permitted(needed)?;
            }
            if lacks_preload(self.session, needed.name).await? {
                return Err(DatabasesError::NotPreloaded(needed.name.to_owned()));
            }
            steps.push((needed, installed));
        }
        for (needed, installed) in steps {
            if self.by_allowance.contains(needed.name) && runs_script(needed, installed.as_ref()) {
                self.check_surroundings(needed, chain).await?;
            }
            match installed {
                None => self.create(needed, chain).await?,
                Some(installed) => self.reconcile(needed, &installed).await?,
            }
        }
        Ok(())
    }

    fn check_permitted(&self, needed: &Needed<'_>) -> Result<(), DatabasesError> {
        let name = needed.name.to_owned();
        if self.trusted_only && !needed.package.trusted && !self.contents.allowed_extensions.contains(&name) {
            Err(DatabasesError::UntrustedExtension(name))
        } else if self.by_allowance.contains(needed.name)
            && (needed.schema.is_some() || !needed.package.is_default)
        {
            Err(DatabasesError::BeyondAllowance(name))
        } else if self.contents.withheld_extensions.contains(&name) {
            Err(DatabasesError::AwaitsExtensionImages(name))
        } else {
            Ok(())
        }
    }

    /// A team can put a trusted extension into any schema, and replace it while a script runs.
    async fn check_surroundings(
        &self,
        needed: &Needed<'_>,
        chain: &[Needed<'_>],
    ) -> Result<(), DatabasesError> {
        const QUERY: &str = "SELECT min(extname::text) FROM pg_extension JOIN pg_roles r ON r.oid = extowner
                              WHERE extname::text = ANY ($1::text[]) AND NOT rolsuper";
        let names: Vec<_> =
            chain.iter().map(|it| it.name).filter(|it| self.by_allowance.contains(it)).collect();
        if let Some(foreign) = self.session.value("find the owners of extensions", QUERY, &[&names]).await? {
            return Err(DatabasesError::ForeignRequirement(foreign));
        }
        let target = needed.package.schema.as_deref().unwrap_or(EXTENSIONS);
        ensure_superuser_schema(self.session, target).await?;
        match find_ordinary_writer(self.session, needed.name, Some(target), &[]).await? {
            Some((schema, role)) => {
                Err(DatabasesError::UnsafeExtensionSchema { name: needed.name.to_owned(), schema, role })
            }
            None => Ok(()),
        }
    }

    async fn create(&self, needed: &Needed<'_>, chain: &[Needed<'_>]) -> Result<(), DatabasesError> {
        let statement = self.creation_statement(needed).await?;
        let named: Vec<_> = chain.iter().filter_map(|it| it.schema).collect();
        let target = needed.schema.or(needed.package.schema.as_deref()).unwrap_or(EXTENSIONS);
        if !needed.package.trusted
            && let Some((schema, role)) =
                find_ordinary_writer(self.session, needed.name, Some(target), &named).await?
        {
            return Err(DatabasesError::UnsafeExtensionCreation {
                name: needed.name.to_owned(),
                schema,
                role,
            });
        }
        self.run_script(needed.name, &statement).await
    }

    async fn creation_statement(&self, needed: &Needed<'_>) -> Result<String, DatabasesError> {
        let as_owner = needed.package.trusted
            && (self.trusted_only || !(needed.serves_untrusted || self.searched.contains(needed.name)))
            && !self.by_allowance.contains(needed.name);
        // Some extensions can only be installed in one fixed schema.
        let schema = match (needed.schema, &needed.package.schema) {
            (Some(schema), _) => Some(schema),
            (None, Some(_)) if as_owner => None,
            (None, Some(fixed)) => {
                ensure_superuser_schema(self.session, fixed).await?;
                None
            }
            (None, None) if as_owner => Some(PUBLIC),
            (None, None) => {
                ensure_superuser_schema(self.session, EXTENSIONS).await?;
                Some(EXTENSIONS)
            }
        };
        let schema_clause = schema.map(quote_identifier).transpose()?;
        let schema_clause = schema_clause.map_or_default(|schema| format!(" SCHEMA {schema}"));
        let (name, version) = (quote_identifier(needed.name)?, quote_literal(&needed.package.version)?);
        let make = format!("CREATE EXTENSION IF NOT EXISTS {name}{schema_clause} VERSION {version}");
        if as_owner { as_role(self.owner, &make) } else { Ok(make) }
    }

    /// Updates an installed extension if the resource names another version. It is never moved, because
    /// applications and function bodies may name its schema.
    async fn reconcile(&self, needed: &Needed<'_>, installed: &Installed) -> Result<(), DatabasesError> {
        const HAS_PATH: &str = "SELECT EXISTS (SELECT FROM pg_extension_update_paths($1::text::name)
                                                WHERE source = $2 AND target = $3 AND path IS NOT NULL)";
        let (session, name) = (self.session, needed.name);
        if let Some(wanted) = needed.schema.filter(|wanted| *wanted != installed.schema) {
            let (name, actual, wanted) = (name.to_owned(), installed.schema.clone(), wanted.to_owned());
            return Err(DatabasesError::OtherExtensionSchema { name, actual, wanted });
        }
        let Some(version) = needed.other_version(installed) else { return Ok(()) };
        let path: [&(dyn tokio_postgres::types::ToSql + Sync); 3] = [&name, &installed.version, &version];
        if !session.value::<bool>("find an extension's updates", HAS_PATH, &path).await? {
            let (name, actual, wanted) = (name.to_owned(), installed.version.clone(), version.to_owned());
            return Err(DatabasesError::NoExtensionUpdate { name, actual, wanted });
        }
        let update =
            format!("ALTER EXTENSION {} UPDATE TO {}", quote_identifier(name)?, quote_literal(version)?);
        if needed.package.trusted && !self.by_allowance.contains(name) {
            let role = if self.may_act_as(&installed.owner).await? { &installed.owner } else { self.owner };
            return self.run_script(name, &self.as_updater(role, &update).await?).await;
        }
        if let Some((schema, role)) = find_ordinary_writer(session, name, None, &[]).await? {
            return Err(DatabasesError::UnsafeExtensionUpdate { name: name.to_owned(), schema, role });
        }
        self.run_script(name, &update).await
    }

    /// An extension keeps its owner when the database gets another one. A resource in another namespace may
    /// act only as that namespace's roles.
    async fn may_act_as(&self, role: &str) -> Result<bool, DatabasesError> {
        let Some(tenant) = self.tenant.filter(|_| self.trusted_only) else { return Ok(!self.trusted_only) };
        let home = home_of(self.session, &Registry::read(self.session).await?, tenant, role).await?;
        Ok(matches!(home, Home::Namespace(home) if home == tenant.namespace))
    }

    /// An update needs `CREATE` on the database, which an earlier owner has lost. Such a role gets the right
    /// back within the update's transaction, so that no other session sees it.
    async fn as_updater(&self, role: &str, update: &str) -> Result<String, DatabasesError> {
        const QUERY: &str = "SELECT has_database_privilege($1::text::name, current_database(), 'CREATE')";
        let update = as_role(role, update)?;
        if self.session.value("find who may update an extension", QUERY, &[&role]).await? {
            return Ok(update);
        }
        let (role, database) = (quote_identifier(role)?, quote_identifier(self.database)?);
        let right = format!("CREATE ON DATABASE {database}");
        Ok(format!("GRANT {right} TO {role}; {update}; SET LOCAL ROLE NONE; REVOKE {right} FROM {role}"))
    }

    async fn run_script(&self, name: &str, statement: &str) -> Result<(), DatabasesError> {
        let Self { session, uid, database, .. } = *self;
        let begun = count_attempts(session, uid, database, |_| ()).await?;
        if begun.get(name).is_some_and(|crashes| *crashes >= MAX_CRASHES) {
            return Err(DatabasesError::CrashingExtension(name.to_owned()));
        }
        count_attempts(session, uid, database, |begun| *begun.entry(name.to_owned()).or_default() += 1)
            .await?;
        let outcome = session.batch("create or update an extension", statement).await;
        // The attempt was counted in advance, but only crashes should count. So reset the count after a
        // success or an ordinary error. After a crash, the reset itself fails and the attempt stays counted.
        let noted =
            count_attempts(session, uid, database, |begun| begun.retain(|other, _| other != name)).await;
        match outcome {
            Err(cause) if cause.code() == Some(&SqlState::UNDEFINED_FILE) => {
                Err(DatabasesError::ExtensionFileMissing { name: name.to_owned(), cause })
            }
            Err(other) => Err(other.into()),
            Ok(()) => noted.map(drop),
        }
    }
}

fn as_role(role: &str, statement: &str) -> Result<String, DatabasesError> {
    // With `SET LOCAL`, the session is the superuser again after a commit or a rollback.
    Ok(format!("SET LOCAL ROLE {}; {statement}", quote_identifier(role)?))
}

/// Whether the extension needs a preloaded library that this server has not loaded.
pub async fn lacks_preload(session: &Session, name: &str) -> Result<bool, SqlError> {
    const QUERY: &str = "SELECT current_setting('shared_preload_libraries')";
    if !PRELOADED.contains(&name) {
        return Ok(false);
    }
    let libraries: String = session.value("find the preloaded libraries", QUERY, &[]).await?;
    let mut files = libraries.split(',').filter_map(|path| path.trim().trim_matches('"').rsplit('/').next());
    Ok(!files.any(|file| file.trim_end_matches(".so") == name))
}

/// Finds an ordinary role that can create objects, or owns one, in a schema that the extension's scripts search:
/// its own or its `target`, and those of the extensions that any of its versions requires.
async fn find_ordinary_writer(
    session: &Session,
    name: &str,
    target: Option<&str>,
    except: &[&str],
) -> Result<Option<(String, String)>, SqlError> {
    const WHAT: &str = "find who can write an extension's schemas";
    const QUERY: &str = "
        SELECT nspname::text, rolname::text
          FROM pg_namespace n LEFT JOIN pg_extension ON n.oid = extnamespace, pg_roles r
         WHERE (nspname = $2::text::name OR extname = $1::text::name OR extname IN
                (SELECT unnest(requires) FROM pg_available_extension_versions WHERE name = $1::text::name))
           AND NOT rolsuper AND rolname <> 'pg_database_owner' AND nspname::text <> ALL ($3::text[])
           AND (pg_has_role(r.oid, nspowner, 'MEMBER') OR has_schema_privilege(r.oid, n.oid, 'CREATE') OR EXISTS (
                SELECT FROM pg_depend d JOIN pg_shdepend s USING (classid, objid)
                 WHERE d.refclassid = 'pg_namespace'::regclass AND d.refobjid = n.oid
                   AND classid <> 'pg_extension'::regclass AND s.deptype = 'o' AND s.refobjid = r.oid
                   AND s.dbid = (SELECT oid FROM pg_database WHERE datname = current_database())))
         ORDER BY r.oid DESC LIMIT 1";
    let rows = session.rows(WHAT, QUERY, &[&name, &target, &except]).await?;
    rows.first().map(|row| Ok((column(WHAT, row, 0)?, column(WHAT, row, 1)?))).transpose()
}

/// Applies `change` to the number of unfinished `CREATE EXTENSION` attempts per extension, and returns the
/// new counts. The counts are stored in the `Registry`, inside PostgreSQL, so that they survive a failover.
/// Otherwise each new leader would retry an extension that crashes PostgreSQL.
async fn count_attempts(
    session: &Session,
    uid: &str,
    database: &str,
    change: impl FnOnce(&mut BTreeMap<String, u8>),
) -> Result<BTreeMap<String, u8>, DatabasesError> {
    in_transaction(session, async {
        let mut registry = Registry::read(session).await?;
        let Some(mut entry) = registry.of(uid, ObjectKind::Database, database).cloned() else {
            return Ok(BTreeMap::new());
        };
        change(&mut entry.begun);
        let begun = entry.begun.clone();
        registry.claim(session, uid, entry).await?;
        make_commit_wait(session).await?;
        Ok(begun)
    })
    .await
}

/// Creates a schema for untrusted extensions, or checks that the superuser owns the existing one.
async fn ensure_superuser_schema(session: &Session, name: &str) -> Result<(), DatabasesError> {
    const WHAT: &str = "find the schema of extensions";
    const QUERY: &str =
        "SELECT pg_get_userbyid(nspowner)::text FROM pg_namespace WHERE nspname = $1::text::name";
    let rows = session.rows(WHAT, QUERY, &[&name]).await?;
    match rows.first().map(|row| column::<String>(WHAT, row, 0)).transpose()? {
        Some(owner) if owner == SUPERUSER => Ok(()),
        Some(owner) => Err(DatabasesError::ForeignSchema { schema: name.to_owned(), owner }),
        None => {
            let schema = quote_identifier(name)?;
            // Grant `USAGE` only on `EXTENSIONS`. Any other schema is an extension's fixed schema, and the
            // extension's own script grants the rights on it.
            let make = if name == EXTENSIONS {
                format!("CREATE SCHEMA {schema}; GRANT USAGE ON SCHEMA {schema} TO PUBLIC")
            } else {
                format!("CREATE SCHEMA {schema}")
            };
            Ok(session.batch("create the schema of extensions", &make).await?)
        }
    }
}
