//! Applies `PostgresRole` and `PostgresDatabase` resources on the leader: creates and drops the roles and
//! databases, and reports the result for each resource.
//!
//! The operator lists these resources in one Secret. It also writes a digest of the list into the settings
//! ConfigMap, so that the agent notices a change.
//!
//! This maintenance task has the lowest priority and waits until the gate is open, so it delays no client.
//! The task is safe to cancel at any await: the next attempt completes the work (see `postgres::databases`).

use std::time::Duration;

use anyhow::Context as _;
use api::databases::{Applied, FORMAT, Mark, WantedDatabase, WantedObjects, WantedRole};
use api::names;
use k8s_openapi::api::core::v1::Secret;
use postgres::Session;
use postgres::databases::{
    Access, Claim, DatabaseContents, DatabaseSpec, DatabasesError, Extension, PasswordSpec, RoleSpec,
    drop_database, drop_role, ensure_contents, ensure_database, ensure_role,
};
use postgres::scram::Verifier;
use postgres::settings::SUPERUSER;

use crate::clock;
use crate::driver::context::Context;
use crate::driver::managed_databases::WantedObject;

/// This timeout is long because `CREATE DATABASE` copies a template.
const SQL_TIMEOUT: Duration = Duration::from_secs(60);
/// `apply_databases` blocks all other maintenance. After this long, it postpones the remaining resources.
const MAX_ATTEMPT_DURATION: Duration = Duration::from_secs(10);

pub(in crate::driver) async fn apply_databases(context: &Context) -> anyhow::Result<()> {
    let run = context.server_facts.get().run;
    let Some(version) = context.cluster_config.get().databases else { return Ok(()) };
    let wanted = read_wanted(context).await?;
    let mut session = ReusedSession { context, open: None };
    let (began, mut tried, mut left) = (clock::now(), Vec::new(), Vec::new());
    for object in context.databases.in_order(&wanted) {
        if clock::now().since(began) >= MAX_ATTEMPT_DURATION {
            left.push(object.mark());
            continue;
        }
        tried.push(match object {
            WantedObject::Role(role) => ensure_wanted_role(&mut session, role).await?,
            WantedObject::Database(database) => ensure_wanted_database(&mut session, database).await?,
        });
    }
    context.databases.set_outcome((run, version), tried, &left);
    Ok(())
}

async fn ensure_wanted_role(session: &mut ReusedSession<'_>, role: &WantedRole) -> anyhow::Result<Applied> {
    let mark = &role.mark;
    if mark.drop {
        let outcome = drop_role(session.get().await?, &mark.uid, &role.name).await;
        return session.report_outcome(mark, outcome);
    }
    let outcome = match role_of(role) {
        Ok(role) => ensure_role(session.get().await?, &role).await,
        Err(why) => return Ok(Applied { error: Some(why), ..applied(mark) }),
    };
    let other_password = matches!(outcome, Ok(true));
    Ok(Applied { other_password, ..session.report_outcome(mark, outcome)? })
}

async fn ensure_wanted_database(
    session: &mut ReusedSession<'_>,
    database: &WantedDatabase,
) -> anyhow::Result<Applied> {
    let mark = &database.mark;
    if mark.drop {
        let outcome = drop_database(session.get().await?, &mark.uid, &database.name).await;
        return session.report_outcome(mark, outcome);
    }
    let outcome = ensure_database(session.get().await?, &database_of(database)).await;
    let given = matches!(outcome, Ok(true));
    let mut applied = session.report_outcome(mark, outcome)?;
    let contents = contents_of(database);
    if applied.error.is_none() && (given || !contents.is_empty()) {
        let made = ensure_database_contents(session.context, database, &contents).await;
        applied.error = made.err().map(|error| truncated_error(&error));
    }
    Ok(applied)
}

/// Uses a separate, single-use session, because it connects to a database whose owner is not trusted.
async fn ensure_database_contents(
    context: &Context,
    database: &WantedDatabase,
    contents: &DatabaseContents,
) -> anyhow::Result<()> {
    let session = Session::open_database(&context.layout, &database.name, SQL_TIMEOUT).await?;
    Ok(ensure_contents(&session, &database.mark.uid, &database.name, contents).await?)
}

fn truncated_error(error: &anyhow::Error) -> String {
    format!("{error:#}").chars().take(Applied::ERROR).collect()
}

/// Reads the wanted roles and databases. A missing Secret means that there are none.
async fn read_wanted(context: &Context) -> anyhow::Result<WantedObjects> {
    let name = names::databases_secret(&context.config.cluster);
    let secret = context.calls.get::<Secret>(&context.config.namespace, &name).await?;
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
    context: &'a Context,
    open: Option<Session>,
}

impl ReusedSession<'_> {
    async fn get(&mut self) -> anyhow::Result<&Session> {
        let session = match self.open.take().filter(Session::is_reusable) {
            Some(session) => session,
            None => Session::open_database(&self.context.layout, SUPERUSER, SQL_TIMEOUT).await?,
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
        let error = error.to_string().chars().take(Applied::ERROR).collect();
        Ok(Applied { error: Some(error), ..applied(mark) })
    }
}

fn applied(mark: &Mark) -> Applied {
    Applied { uid: mark.uid.clone(), digest: mark.digest.clone(), ..Applied::default() }
}

fn claim(mark: &Mark) -> Claim {
    Claim { uid: mark.uid.clone(), adopt: mark.adopt }
}

fn role_of(role: &WantedRole) -> Result<RoleSpec, String> {
    let password = role.password.as_ref().map(|password| {
        let verifier = Verifier::parse(&password.verifier);
        verifier.map(|verifier| PasswordSpec { verifier, generated: password.generated })
    });
    let password = password.map(|password| password.ok_or("its password is not a SCRAM-SHA-256 verifier"));
    Ok(RoleSpec {
        claim: claim(&role.mark),
        name: role.name.clone(),
        login: role.login,
        password: password.transpose()?,
        member_of: role.member_of.iter().cloned().collect(),
    })
}

fn database_of(database: &WantedDatabase) -> DatabaseSpec {
    DatabaseSpec {
        claim: claim(&database.mark),
        name: database.name.clone(),
        owner: database.owner.clone(),
        owner_uid: database.owner_uid.clone(),
    }
}

fn contents_of(database: &WantedDatabase) -> DatabaseContents {
    let extensions = database
        .extensions
        .iter()
        .map(|extension| Extension { name: extension.name.clone(), schema: extension.schema.clone() });
    let grants = database.grants.iter().map(|grant| {
        let access = match grant.access {
            api::databases::Access::Read => Access::Read,
            api::databases::Access::Write => Access::Write,
        };
        (grant.role.clone(), access)
    });
    DatabaseContents {
        extensions: extensions.collect(),
        trusted_only: !database.mark.adopt,
        grants: grants.collect(),
    }
}
