//! Keeps the teams' lines of `pg_hba.conf` in step with the catalogs, and ends the sessions of roles that have lost
//! their access. Every member does this for its own server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::databases::WantedObjects;
use parking_lot::Mutex;
use postgres::catalog::databases::AccessSurvey;
use postgres::settings::TeamAccess;
use postgres::settings::reload::reload;

use super::passwords::accounts;
use crate::databases::apply::read_wanted;
use crate::databases::logins::{listed_roles, wanted_roles};
use crate::delayed::is_shadow;
use crate::member::context::Context;

const RELOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of the last survey.
#[derive(Debug, Default)]
pub(crate) struct KnownAccess {
    /// With the run of PostgreSQL in which it was read.
    last: Mutex<(Option<u64>, TeamAccess)>,
    /// Whether the server may have other lines than those of `last`.
    needs_reload: AtomicBool,
    /// Whether the last survey has found the rights on the objects in the databases.
    had_object_rights: AtomicBool,
    /// On a shadow, the operator's list of roles with its digest.
    list: Mutex<Option<(String, Arc<WantedObjects>)>>,
}

impl KnownAccess {
    pub(crate) fn teams(&self) -> TeamAccess {
        self.last.lock().1.clone()
    }

    /// Whether the last survey is from this run, and has found no team.
    pub(super) fn has_no_teams(&self, run: u64) -> bool {
        let last = self.last.lock();
        last.0 == Some(run) && !last.1.has_teams()
    }
}

/// Call this before writing an open gate for a running server. If it fails, teams wait for [`update_access`].
pub(crate) async fn survey_once_per_run(context: &Context) {
    let is_known = context.access.last.lock().0 == Some(context.server.facts.get().run);
    if !is_known && let Err(error) = Box::pin(survey(context)).await {
        tracing::warn!(error = format!("{error:#}"), "it is not known yet which databases teams may enter");
    }
}

async fn survey(context: &Context) -> anyhow::Result<AccessSurvey> {
    let run = context.server.facts.get().run;
    let mut survey = AccessSurvey::read(&*context.server.session().await?).await?;
    // A single slow survey takes nobody's access away.
    let is_complete = !survey.lacks_object_rights();
    let was_complete = context.access.had_object_rights.swap(is_complete, Ordering::Relaxed);
    anyhow::ensure!(is_complete || !was_complete, "the rights of the teams were not read in full");
    if is_shadow(context) {
        Box::pin(refuse_former_logins(context, &mut survey)).await?;
    }
    let teams = survey.team_access();
    let mut last = context.access.last.lock();
    context.access.needs_reload.fetch_or(last.1 != teams, Ordering::Relaxed);
    *last = (Some(run), teams);
    Ok(survey)
}

/// A shadow's catalogs are days old, so only the Secrets and the list tell it of new passwords and deleted roles.
async fn refuse_former_logins(context: &Context, survey: &mut AccessSurvey) -> anyhow::Result<()> {
    let wanted = Box::pin(list_for_shadow(context)).await;
    let secrets = context.cluster_config.get().secrets();
    let settings = context.settings()?;
    let session = context.server.session().await?;
    if let Some(secrets) = &secrets {
        for (account, password) in accounts(&settings.init.owner, secrets) {
            survey.refuse_outdated_account(&session, account, password).await?;
        }
    }
    let Some(wanted) = wanted else { return Ok(()) };
    let roles = wanted_roles(&wanted, &settings.cluster.identity);
    survey.refuse_outdated_roles(&session, &roles).await?;
    if let Some(listed) = listed_roles(&wanted, &settings.cluster.identity) {
        survey.refuse_deleted_roles(&session, &listed).await?;
    }
    Ok(())
}

/// A shadow keeps the last list while it cannot read a newer one. Returns `None` for a list that does not name all
/// resources.
async fn list_for_shadow(context: &Context) -> Option<Arc<WantedObjects>> {
    let digest = context.cluster_config.get().databases?;
    let lock = || context.access.list.lock();
    let is_current = lock().as_ref().is_some_and(|(known, _)| *known == digest);
    if !is_current {
        match read_wanted(&context.calls, &context.config.namespace, &context.config.cluster).await {
            Ok(wanted) => *lock() = Some((digest, Arc::new(wanted))),
            Err(error) => {
                tracing::warn!(error = format!("{error:#}"), "it is not known which roles are deleted");
            }
        }
    }
    let list = lock().clone();
    list.map(|(_, wanted)| wanted).filter(|wanted| wanted.namespaces.is_some())
}

pub(super) async fn update_access(context: &Context) -> anyhow::Result<()> {
    let was_interrupted = context.access.needs_reload.load(Ordering::Relaxed);
    let survey = Box::pin(survey(context)).await?;
    let session = context.server.session().await?;
    if context.access.needs_reload.load(Ordering::Relaxed) {
        let facts = context.server.facts.get();
        let settings = context.configuration(facts.upstream.as_ref(), &facts.names, facts.gate_state())?;
        if settings.write_hba(&context.server.layout).await? || was_interrupted {
            reload(&context.server.layout, &session, RELOAD_TIMEOUT).await?;
        }
        context.access.needs_reload.store(false, Ordering::Relaxed);
    }
    let sessions = survey.end_barred_sessions(&session).await?;
    if sessions > 0 {
        tracing::info!(sessions, "ended the sessions of roles that have lost their access");
    }
    Ok(())
}
