//! Keeps the teams' lines of `pg_hba.conf` in step with the catalogs, and ends the sessions of roles that have lost
//! their access. Every member does this for its own server.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::databases::WantedObjects;
use postgres::catalog::databases::AccessSurvey;
use postgres::settings::reload::reload;

use super::passwords::accounts;
use crate::databases::apply::read_wanted;
use crate::databases::logins::{listed_roles, wanted_roles};
use crate::member::Member;

const RELOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Call this before writing an open gate for a running server. If it fails, teams wait for [`update_access`].
pub(crate) async fn survey_once_per_run(member: &Member) {
    let is_known = member.access.last.lock().0 == Some(member.server.facts.get().run);
    if !is_known && let Err(error) = Box::pin(survey(member)).await {
        tracing::warn!(error = format!("{error:#}"), "it is not known yet which databases teams may enter");
    }
}

async fn survey(member: &Member) -> anyhow::Result<AccessSurvey> {
    let run = member.server.facts.get().run;
    let mut survey = AccessSurvey::read(&*member.server.session().await?).await?;
    // A single slow survey takes nobody's access away.
    let is_complete = !survey.lacks_object_rights();
    let was_complete = member.access.had_object_rights.swap(is_complete, Ordering::Relaxed);
    anyhow::ensure!(is_complete || !was_complete, "the rights of the teams were not read in full");
    if member.is_shadow() {
        Box::pin(refuse_former_logins(member, &mut survey)).await?;
    }
    let teams = survey.team_access();
    let mut last = member.access.last.lock();
    member.access.needs_reload.fetch_or(last.1 != teams, Ordering::Relaxed);
    *last = (Some(run), teams);
    Ok(survey)
}

/// A shadow's catalogs are days old, so only the Secrets and the list tell it of new passwords and deleted roles.
async fn refuse_former_logins(member: &Member, survey: &mut AccessSurvey) -> anyhow::Result<()> {
    let wanted = Box::pin(list_for_shadow(member)).await;
    let secrets = member.cluster_config.get().secrets();
    let settings = member.settings()?;
    let session = member.server.session().await?;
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
async fn list_for_shadow(member: &Member) -> Option<Arc<WantedObjects>> {
    let digest = member.cluster_config.get().databases?;
    let lock = || member.access.list.lock();
    let is_current = lock().as_ref().is_some_and(|(known, _)| *known == digest);
    if !is_current {
        match read_wanted(&member.calls, &member.config.namespace, &member.config.cluster).await {
            Ok(wanted) => *lock() = Some((digest, Arc::new(wanted))),
            Err(error) => {
                tracing::warn!(error = format!("{error:#}"), "it is not known which roles are deleted");
            }
        }
    }
    let list = lock().clone();
    list.map(|(_, wanted)| wanted).filter(|wanted| wanted.namespaces.is_some())
}

pub(super) async fn update_access(member: &Member) -> anyhow::Result<()> {
    let was_interrupted = member.access.needs_reload.load(Ordering::Relaxed);
    let survey = Box::pin(survey(member)).await?;
    let session = member.server.session().await?;
    if member.access.needs_reload.load(Ordering::Relaxed) {
        let facts = member.server.facts.get();
        let settings = member.configuration(facts.upstream.as_ref(), &facts.names, facts.gate_state())?;
        if settings.write_hba(&member.server.layout).await? || was_interrupted {
            reload(&member.server.layout, &session, RELOAD_TIMEOUT).await?;
        }
        member.access.needs_reload.store(false, Ordering::Relaxed);
    }
    let sessions = survey.end_barred_sessions(&session).await?;
    if sessions > 0 {
        tracing::info!(sessions, "ended the sessions of roles that have lost their access");
    }
    Ok(())
}
