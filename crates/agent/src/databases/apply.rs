//! Applies `PostgresRole` and `PostgresDatabase` resources on the leader: creates and drops the roles and
//! databases, and reports the result for each resource.
//!
//! The operator lists these resources in one Secret. It also writes a digest of the list into the settings
//! ConfigMap, so that the agent notices a change.
//!
//! This maintenance task has the lowest priority and waits until the gate is open, so it delays no client.
//! The task is safe to cancel at any await: the next attempt completes the work (see `postgres::catalog::databases`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context as _;
use api::databases::{Applied, FORMAT, Mark, Namespaces, WantedDatabase, WantedObjects, WantedRole};
use api::{LocaleProvider, Scalar, names};
use k8s_openapi::api::core::v1::Secret;
use kubernetes::Calls;
use postgres::catalog::databases::{
    Access, Claim, CollationProvider, Connect, DatabaseContents, DatabaseOptions, DatabaseSpec,
    DatabasesError, Extension, Grant, Locale, Parameters, PasswordSpec, RoleOptions, RoleSpec, Tenant,
    drop_database, drop_role, ensure_contents, ensure_database, ensure_database_options, ensure_role,
    list_in_extensions, record_namespaces, revoke_mistaken_grants, wait_until_unused,
};
use postgres::catalog::scram::Verifier;
use postgres::files::extension_images::{ExtensionImages, MountedImage};
use postgres::settings::SUPERUSER;
use postgres::{Layout, Session};

use crate::clock;
use crate::databases::{ManagedDatabases, WantedObject};

/// This timeout is long because `CREATE DATABASE` copies a template.
const SQL_TIMEOUT: Duration = Duration::from_secs(60);
/// `apply_databases` blocks all other maintenance. After this long, it postpones the remaining resources.
const MAX_ATTEMPT_DURATION: Duration = Duration::from_secs(10);

/// What applying the resources may use.
#[derive(Clone, Copy)]
pub(crate) struct DatabasesContext<'a> {
    pub(crate) databases: &'a ManagedDatabases,
    pub(crate) layout: &'a Layout,
    pub(crate) calls: &'a Calls,
    pub(crate) namespace: &'a str,
    pub(crate) cluster: &'a str,
    pub(crate) extension_images_pending: bool,
    pub(crate) is_paused: bool,
}

/// `run` identifies the run of PostgreSQL, and `version` is the digest of the list.
pub(crate) async fn apply_databases(
    context: DatabasesContext<'_>,
    run: u64,
    version: String,
) -> anyhow::Result<()> {
    let wanted = read_wanted(context.calls, context.namespace, context.cluster).await?;
    let mut session = ReusedSession { layout: context.layout, open: None };
    let namespaces = wanted.namespaces.as_ref();
    if let Some(namespaces) = namespaces {
        match record_namespaces(session.get().await?, &namespaces.of_resources).await {
            // Each resource reports a damaged registry.
            Ok(()) | Err(DatabasesError::DamagedRegistry) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let mut withheld = BTreeSet::new();
    if context.extension_images_pending {
        withheld.extend(ExtensionImages::of_this_pod().0.iter().flat_map(MountedImage::extensions));
    }
    let attempt = (run, version);
    let mut tried = context.databases.earlier_results(&attempt);
    let (began, mut left, mut is_late) = (clock::now(), Vec::new(), false);
    for object in context.databases.in_order(&wanted) {
        if tried.iter().any(|earlier| earlier.uid == object.mark().uid) {
            continue;
        }
        is_late = clock::now().since(began) >= MAX_ATTEMPT_DURATION;
        if is_late {
            left.push(object.mark());
            continue;
        }
        if object.mark().drop {
            match Box::pin(drop_if_still_wanted(context, &mut session, object)).await? {
                Some(applied) => tried.push(applied),
                None => left.push(object.mark()),
            }
            continue;
        }
        let claim = claim(object.mark(), namespaces, has_rival(&wanted, &object));
        tried.push(match object {
            WantedObject::Role(role) => ensure_wanted_role(&mut session, role, claim).await?,
            WantedObject::Database(database) => {
                let contents = contents_of(database, claim.tenant.clone(), namespaces, &withheld);
                let applied =
                    Box::pin(ensure_wanted_database(&mut session, database, claim, contents)).await?;
                Applied {
                    in_extensions: applied.in_extensions.filter(|_| wanted.report_extensions),
                    ..applied
                }
            }
        });
    }
    context.databases.set_outcome(attempt.clone(), tried.clone(), &left);
    if is_late {
        context.databases.keep_unfinished(attempt, tried);
    }
    Ok(())
}

/// Returns `None` if the cluster is paused, or if the operator has withdrawn the drop since the attempt began.
async fn drop_if_still_wanted(
    context: DatabasesContext<'_>,
    session: &mut ReusedSession<'_>,
    object: WantedObject<'_>,
) -> anyhow::Result<Option<Applied>> {
    let mark = object.mark();
    if context.is_paused {
        return Ok(None);
    }
    if let WantedObject::Database(database) = object {
        let unused = wait_until_unused(session.get().await?, &mark.uid, &database.name).await;
        if unused.is_err() {
            return session.report_outcome(mark, unused).map(Some);
        }
    }
    let open = session.get().await?;
    let newest = read_wanted(context.calls, context.namespace, context.cluster).await?;
    let outcome = match object {
        WantedObject::Role(role) if newest.roles.contains(role) => {
            drop_role(open, &mark.uid, &role.name).await
        }
        WantedObject::Database(database) if newest.databases.contains(database) => {
            drop_database(open, &mark.uid, &database.name).await.map(|()| false)
        }
        _ => return Ok(None),
    };
    let role_stays = matches!(outcome, Ok(true));
    Ok(Some(Applied { role_stays, ..session.report_outcome(mark, outcome)? }))
}

async fn ensure_wanted_role(
    session: &mut ReusedSession<'_>,
    role: &WantedRole,
    claim: Claim,
) -> anyhow::Result<Applied> {
    let mark = &role.mark;
    let outcome = match role_of(role, claim) {
        Ok(role) => ensure_role(session.get().await?, &role).await,
        Err(why) => return Ok(Applied { error: Some(why), ..applied(mark) }),
    };
    let other_password = matches!(outcome, Ok(true));
    Ok(Applied { other_password, ..session.report_outcome(mark, outcome)? })
}

async fn ensure_wanted_database(
    session: &mut ReusedSession<'_>,
    database: &WantedDatabase,
    claim: Claim,
    contents: DatabaseContents,
) -> anyhow::Result<Applied> {
    let mark = &database.mark;
    let spec = database_of(database, claim);
    let outcome = ensure_database(session.get().await?, &spec).await;
    // The contents use a separate, single-use session, because the database's owner is not trusted.
    let layout = session.layout;
    let enter = || Session::open_database(layout, &database.name, SQL_TIMEOUT);
    let ensured = match outcome {
        Ok(ensured) => ensured,
        Err(error) => {
            let is_about_owner =
                matches!(error, DatabasesError::ForeignOwner(_) | DatabasesError::UnexpectedRole(_));
            // The database may not exist. The resource is tried again anyway, because it is refused.
            if is_about_owner
                && !contents.grants.is_empty()
                && let Ok(inside) = enter().await
                && let Err(error) =
                    revoke_mistaken_grants(&inside, &mark.uid, &database.name, &contents).await
            {
                tracing::warn!(resource = mark.uid, %error, "cannot revoke the rights of another namespace's role");
            }
            return session.report_outcome::<()>(mark, Err(error));
        }
    };
    // The parameters come first, because the extensions depend on `search_path`.
    let options = ensure_database_options(session.get().await?, &spec).await;
    let report = session.report_outcome(mark, options)?;
    let kept_grant = async {
        if !ensured.has_contents && contents.is_empty() {
            return anyhow::Ok((None, None));
        }
        let inside = enter().await?;
        let kept_grant = ensure_contents(&inside, &mark.uid, &database.name, &contents).await?;
        Ok((kept_grant, list_in_extensions(&inside).await?))
    };
    Ok(match kept_grant.await {
        Ok((kept_grant, in_extensions)) => {
            let unexpected_role = ensured.kept_owner.or(kept_grant).map(|role| truncated(&role));
            Applied { unexpected_role, in_extensions: in_extensions.as_ref().map(truncated), ..report }
        }
        Err(error) => Applied { error: report.error.or_else(|| Some(truncated(&error))), ..applied(mark) },
    })
}

fn truncated(message: &impl std::fmt::Display) -> String {
    format!("{message:#}").chars().take(Applied::ERROR).collect()
}

/// Reads the wanted roles and databases. A missing Secret means that there are none.
pub(crate) async fn read_wanted(
    calls: &Calls,
    namespace: &str,
    cluster: &str,
) -> anyhow::Result<WantedObjects> {
    let name = names::databases_secret(cluster);
    let secret = calls.get::<Secret>(namespace, &name).await?;
    let data = secret.and_then(|secret| secret.data).unwrap_or_default();
    let Some(text) = data.get(names::DATABASES_KEY) else { return Ok(WantedObjects::default()) };
    let wanted: WantedObjects =
        serde_json::from_slice(&text.0).with_context(|| format!("the Secret {name} is not readable"))?;
    anyhow::ensure!(
        wanted.format <= FORMAT,
        "the Secret {name} is of a newer format than this agent knows: restart the members with the operator's agent"
    );
    Ok(wanted)
}

/// A session that is opened on first use, and opened again after a statement has failed.
struct ReusedSession<'a> {
    layout: &'a Layout,
    open: Option<Session>,
}

impl ReusedSession<'_> {
    async fn get(&mut self) -> anyhow::Result<&Session> {
        let session = match self.open.take().filter(Session::is_reusable) {
            Some(session) => session,
            None => Session::open_database(self.layout, SUPERUSER, SQL_TIMEOUT).await?,
        };
        Ok(self.open.insert(session))
    }

    /// Converts `outcome` into the result for one resource. If PostgreSQL refused the statement, the result
    /// holds the error, because the user has to correct the resource. If the connection was lost, returns
    /// `Err`, because that says nothing about the resource.
    fn report_outcome<T>(&self, mark: &Mark, outcome: Result<T, DatabasesError>) -> anyhow::Result<Applied> {
        let Err(error) = outcome else { return Ok(applied(mark)) };
        if self.open.as_ref().is_none_or(Session::is_closed) {
            return Err(error.into());
        }
        tracing::warn!(resource = mark.uid, %error, "PostgreSQL refuses a role or database of a resource");
        Ok(Applied { error: Some(truncated(&error)), ..applied(mark) })
    }
}

fn applied(mark: &Mark) -> Applied {
    Applied { uid: mark.uid.clone(), digest: mark.digest.clone(), ..Applied::default() }
}

/// Whether another resource requests the same name. The operator forwards only one of each namespace.
fn has_rival(wanted: &WantedObjects, object: &WantedObject<'_>) -> bool {
    let requests = match object {
        WantedObject::Role(role) => wanted.roles.iter().filter(|it| it.name == role.name).count(),
        WantedObject::Database(database) => {
            wanted.databases.iter().filter(|it| it.name == database.name).count()
        }
    };
    requests > 1
}

fn claim(mark: &Mark, namespaces: Option<&Namespaces>, has_rival: bool) -> Claim {
    let tenant = namespaces.and_then(|namespaces| {
        Some(Tenant {
            namespace: namespaces.of_resources.get(&mark.uid)?.clone(),
            cluster_namespace: namespaces.cluster.clone(),
            allowed_namespaces: namespaces.allowed.clone(),
            assigned: mark.assigned,
            contested: has_rival || namespaces.incomplete,
            own_roles: mark.own_roles.clone(),
        })
    });
    Claim { uid: mark.uid.clone(), adopt: mark.adopt, tenant }
}

fn role_of(role: &WantedRole, claim: Claim) -> Result<RoleSpec, String> {
    let password = role.password.as_ref().map(|password| {
        let verifier = Verifier::parse(&password.verifier);
        verifier.map(|verifier| PasswordSpec { verifier, generated: password.generated })
    });
    let password = password.map(|password| password.ok_or("its password is not a SCRAM-SHA-256 verifier"));
    Ok(RoleSpec {
        claim,
        name: role.name.clone(),
        login: role.login,
        password: password.transpose()?,
        member_of: role.member_of.iter().cloned().collect(),
        options: RoleOptions {
            createdb: role.createdb,
            replication: role.replication,
            createrole: role.createrole,
            bypassrls: role.bypassrls,
            noinherit: role.noinherit,
            connection_limit: role.connection_limit,
            parameters: parameters_of(&role.parameters),
        },
    })
}

fn parameters_of(parameters: &BTreeMap<String, Scalar>) -> Parameters {
    parameters.iter().map(|(name, value)| (name.to_ascii_lowercase(), value.to_string())).collect()
}

fn database_of(database: &WantedDatabase, claim: Claim) -> DatabaseSpec {
    let provider = match database.locale_provider {
        None | Some(LocaleProvider::Libc) => CollationProvider::Libc,
        Some(LocaleProvider::Icu) => CollationProvider::Icu,
        Some(LocaleProvider::Builtin) => CollationProvider::Builtin,
    };
    DatabaseSpec {
        claim,
        name: database.name.clone(),
        owner: database.owner.clone(),
        owner_uid: database.owner_uid.clone(),
        owner_namespace: database.owner_namespace.clone(),
        options: DatabaseOptions {
            is_private: database.connect == Some(api::databases::Connect::Granted),
            encoding: database.encoding.clone(),
            locale: database.locale.clone().map(|name| Locale { provider, name }),
            parameters: parameters_of(&database.parameters),
        },
    }
}

fn contents_of(
    database: &WantedDatabase,
    tenant: Option<Tenant>,
    namespaces: Option<&Namespaces>,
    withheld: &BTreeSet<String>,
) -> DatabaseContents {
    let allowed =
        namespaces.zip(tenant.as_ref()).and_then(|(all, tenant)| all.allowances.get(&tenant.namespace));
    let extensions = database.extensions.iter().map(|extension| Extension {
        name: extension.name.clone(),
        schema: extension.schema.clone(),
        version: extension.version.clone(),
    });
    let grants = database.grants.iter().map(|grant| {
        let access = match grant.access {
            api::databases::Access::Read => Access::Read,
            api::databases::Access::Write => Access::Write,
        };
        (
            grant.role.clone(),
            Grant {
                access,
                namespace: grant.namespace.clone(),
                schemas: grant.schemas.iter().cloned().collect(),
            },
        )
    });
    DatabaseContents {
        extensions: extensions.collect(),
        trusted_only: !database.mark.adopt,
        allowed_extensions: allowed.cloned().unwrap_or_default(),
        withheld_extensions: withheld.clone(),
        extension_schema: database.extension_schema.clone(),
        schemas: database.schemas.clone(),
        connect: database.connect.map(|connect| match connect {
            api::databases::Connect::Granted => Connect::Granted,
            api::databases::Connect::Public => Connect::Public,
        }),
        grants: grants.collect(),
        tenant,
    }
}
