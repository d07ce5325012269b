//! Applies `PostgresRole` and `PostgresDatabase` resources on the leader: creates and drops the roles and
//! databases, and reports the result for each resource.
//!
//! The operator lists these resources in one Secret. It also writes a digest of the list into the settings
//! ConfigMap, so that the agent notices a change.
//!
//! This maintenance task has the lowest priority and waits until the gate is open, so it delays no client.
//! The task is safe to cancel at any await: the next attempt completes the work (see `postgres::catalog::databases`).

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context as _;
use api::databases::{Applied, FORMAT, Mark, WantedDatabase, WantedObjects, WantedRole};
use api::names;
use k8s_openapi::api::core::v1::Secret;
use kubernetes::Calls;
use postgres::catalog::databases::{
    AppliedDatabase, Claim, DatabaseContents, DatabasesError, Difference, apply_database,
    create_closed_database, drop_database, drop_role, ensure_role, read_database_differences,
    read_role_differences, record_generations, record_namespaces, wait_until_unused, withdraw_from_database,
    withdraw_from_role,
};
use postgres::files::extension_images::{ExtensionImages, MountedImage};
use postgres::settings::SUPERUSER;
use postgres::{Layout, Session};

use crate::clock;
use crate::databases::logins::{restrict_teams, review_roles_without_resource};
use crate::databases::specs::{claim, contents_of, database_of, role_of};
use crate::databases::{AttemptPlan, ManagedDatabases, NO_LIST, WantedObject};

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
    pub(crate) cluster_identity: &'a str,
    pub(crate) extension_images_pending: bool,
    pub(crate) is_paused: bool,
}

/// `run` identifies the run of PostgreSQL, and `newest_version` returns the digest of the list, or [`NO_LIST`].
/// `update_access` makes `pg_hba.conf` follow the catalogs, so that what is reported as applied admits its clients,
/// and a new database no other team.
pub(crate) async fn apply_databases<Updating: Future<Output = anyhow::Result<()>>>(
    context: DatabasesContext<'_>,
    run: u64,
    newest_version: impl Fn() -> String,
    update_access: impl Fn() -> Updating,
) -> anyhow::Result<()> {
    context.databases.set_succeeded(false);
    let (began, version) = (clock::now(), newest_version());
    let mut wanted = WantedObjects::default();
    if version != NO_LIST {
        wanted = read_wanted(context.calls, context.namespace, context.cluster).await?;
    }
    let mut session = ReusedSession { layout: context.layout, open: None };
    let namespaces = wanted.namespaces.as_ref();
    if let Some(namespaces) = namespaces {
        let open = session.get().await?;
        let recorded = async {
            record_namespaces(open, &namespaces.of_resources).await?;
            record_generations(open, &wanted.generations).await?;
            restrict_teams(open, &wanted, namespaces).await
        };
        match recorded.await {
            // Each resource reports a damaged registry.
            Ok(()) | Err(DatabasesError::DamagedRegistry) => {}
            Err(error) => return Err(error.into()),
        }
        warn_of_stale_access(Box::pin(update_access()).await);
    }
    let mut withheld = BTreeSet::new();
    if context.extension_images_pending {
        withheld.extend(ExtensionImages::of_this_pod().0.iter().flat_map(MountedImage::extensions));
    }
    let AttemptPlan { objects, is_urgent } = context.databases.plan(run, &version, &wanted, began);
    let deadline = clock::now().after(MAX_ATTEMPT_DURATION);
    let (mut tried, mut postponed) = (Vec::new(), Vec::new());
    let should_yield = || !is_urgent && newest_version() != version;
    for object in objects {
        if clock::now() >= deadline || should_yield() {
            break;
        }
        if object.mark().drop {
            match Box::pin(drop_if_still_wanted(context, &mut session, object, &should_yield)).await? {
                Some(applied) => tried.push(applied),
                None => postponed.push(object.mark()),
            }
            continue;
        }
        let claim = claim(&wanted, &object, context.cluster_identity);
        let is_refused = matches!(object, WantedObject::RefusedRole(_) | WantedObject::RefusedDatabase(_));
        let scope = if is_refused { Scope::OnlyWithdrawals } else { Scope::Everything };
        tried.push(match object {
            WantedObject::Role(role) | WantedObject::RefusedRole(role) => {
                Box::pin(apply_wanted_role(&mut session, role, claim, scope)).await?
            }
            WantedObject::Database(database) | WantedObject::RefusedDatabase(database) => {
                let contents = contents_of(database, &claim, namespaces, &withheld);
                Box::pin(apply_wanted_database(
                    &mut session,
                    database,
                    claim,
                    contents,
                    scope,
                    &update_access,
                ))
                .await?
            }
        });
    }
    if namespaces.is_some() {
        warn_of_stale_access(Box::pin(update_access()).await);
    }
    let reviewed = async {
        let open = session.get().await?;
        anyhow::Ok(
            review_roles_without_resource(open, context.databases, &wanted, context.cluster_identity, began)
                .await?,
        )
    };
    let reviewed = Box::pin(reviewed).await;
    context.databases.set_outcome(began, tried, &postponed);
    // Each resource reports a damaged registry.
    if let Err(error) = reviewed
        && !matches!(error.downcast_ref(), Some(DatabasesError::DamagedRegistry))
    {
        return Err(error.context("cannot close the roles whose PostgresRole is deleted"));
    }
    context.databases.set_succeeded(true);
    Ok(())
}

/// The task `Access` tries again, and reports the failure.
fn warn_of_stale_access(updated: anyhow::Result<()>) {
    if let Err(error) = updated {
        tracing::warn!(error = format!("{error:#}"), "teams may not get into their databases yet");
    }
}

/// Returns `None` if the cluster is paused, if `should_yield` ends the wait for a database's clients, or if the
/// operator has withdrawn the drop since the attempt began.
async fn drop_if_still_wanted(
    context: DatabasesContext<'_>,
    session: &mut ReusedSession<'_>,
    object: WantedObject<'_>,
    should_yield: &impl Fn() -> bool,
) -> anyhow::Result<Option<Applied>> {
    let mark = object.mark();
    if context.is_paused {
        return Ok(None);
    }
    if let WantedObject::Database(database) = object {
        let unused = wait_until_unused(session.get().await?, &mark.uid, &database.name, should_yield).await;
        match unused {
            Ok(true) => {}
            Ok(false) => return Ok(None),
            Err(_) => return session.report_outcome(mark, unused).map(Some),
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

/// How much of a resource is applied.
#[derive(Clone, Copy)]
enum Scope {
    Everything,
    /// The operator has refused the spec, so only what it takes away applies.
    OnlyWithdrawals,
}

async fn apply_wanted_role(
    session: &mut ReusedSession<'_>,
    role: &WantedRole,
    claim: Claim,
    scope: Scope,
) -> anyhow::Result<Applied> {
    let mark = &role.mark;
    let spec = match role_of(role, claim) {
        Ok(spec) => spec,
        Err(why) => return Ok(Applied { error: Some(why), ..applied(mark) }),
    };
    let open = session.get().await?;
    let outcome = match scope {
        Scope::Everything => ensure_role(open, &spec).await,
        Scope::OnlyWithdrawals => withdraw_from_role(open, &spec).await.map(|()| false),
    };
    let other_password = matches!(outcome, Ok(true));
    let report = Applied { other_password, ..session.report_outcome(mark, outcome)? };
    let differences = read_role_differences(session.get().await?, &spec).await;
    Ok(with_differences(report, differences, &spec.claim))
}

async fn apply_wanted_database<Updating: Future<Output = anyhow::Result<()>>>(
    session: &mut ReusedSession<'_>,
    database: &WantedDatabase,
    claim: Claim,
    contents: DatabaseContents,
    scope: Scope,
    update_access: &impl Fn() -> Updating,
) -> anyhow::Result<Applied> {
    let spec = database_of(database, claim);
    let layout = session.layout;
    let enter = || Session::open_database(layout, &database.name, SQL_TIMEOUT);
    let open = session.get().await?;
    let outcome = match scope {
        Scope::Everything => match Box::pin(create_closed_database(open, &spec)).await {
            Ok(is_closed) => {
                if is_closed && let Err(error) = Box::pin(update_access()).await {
                    let why = format!(
                        "the new database stays closed until pg_hba.conf keeps other teams out of it, which the agent \
                         tries again: {error:#}"
                    );
                    return Ok(Applied { error: Some(truncated(&why)), ..applied(&database.mark) });
                }
                apply_database(open, enter, &spec, &contents).await
            }
            Err(error) => Err(error),
        },
        Scope::OnlyWithdrawals => {
            withdraw_from_database(open, enter, &spec, &contents).await.map(|()| AppliedDatabase::default())
        }
    };
    let done = outcome.as_ref().ok();
    let report = Applied {
        unexpected_role: done.and_then(|done| done.kept_role.as_ref()).map(truncated),
        in_extensions: done.and_then(|done| done.in_extensions.as_ref()).map(truncated),
        ..session.report_outcome(&database.mark, outcome)?
    };
    let differences = read_database_differences(session.get().await?, &spec, &contents).await;
    Ok(with_differences(report, differences, &spec.claim))
}

/// A failed comparison must not read as "no differences". So it becomes the resource's error, which also makes the
/// agent try again soon.
fn with_differences(
    report: Applied,
    found: Result<Vec<Difference>, DatabasesError>,
    claim: &Claim,
) -> Applied {
    // An operator that sends no generations has no field for differences.
    if claim.generation.is_none() {
        return report;
    }
    match found {
        Ok(differences) => {
            let all: Vec<_> = differences.iter().map(Difference::to_string).collect();
            Applied { differences: (!all.is_empty()).then(|| truncated(&all.join(". Also, "))), ..report }
        }
        Err(error) => {
            tracing::warn!(resource = report.uid, %error, "cannot compare the rights with the resource");
            let unknown =
                || truncated(&format_args!("the rights could not be compared with the spec: {error}"));
            Applied { error: Some(report.error.unwrap_or_else(unknown)), ..report }
        }
    }
}

fn truncated(message: &impl std::fmt::Display) -> String {
    message.to_string().chars().take(Applied::ERROR).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_comparison_is_an_error_and_hides_no_other() {
        let claim = Claim { uid: String::new(), adopt: false, tenant: None, generation: Some(1) };
        let failed = |report| with_differences(report, Err(DatabasesError::DamagedRegistry), &claim).error;
        assert!(failed(Applied::default()).is_some_and(|error| error.contains("could not be compared")));
        let refused = Applied { error: Some("no such group".to_owned()), ..Applied::default() };
        assert_eq!(failed(refused).as_deref(), Some("no such group"));
        assert_eq!(with_differences(Applied::default(), Ok(Vec::new()), &claim), Applied::default());
    }
}
