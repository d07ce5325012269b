//! Applies the source's settings of roles and databases, and its grants on parameters.
//!
//! A setting that cannot work here is left out and reported, because users cannot change those of a provider's
//! roles. No text contains a value, which may be a key.

use std::collections::BTreeMap;

use postgres::catalog::databases::{DEFAULT_PATH, literals};
use postgres::server::quoting::{
    IdentifierError, quote_identifier, quote_literal, quote_parameter, split_names,
};
use postgres::settings::SUPERUSER;
use postgres::{Layout, Session};
use tokio_postgres::error::SqlState;

use super::superuser::Renaming;
use super::{Changes, is_skipped_role, open_postgres};
use crate::ImportFailure;
use crate::survey::{SourceSetting, Survey, SurveyedDatabase, listed, sql_name};

const REFUSED: &str = "was left out, because this server refuses its name or value";

pub(super) async fn apply_all(
    layout: &Layout,
    survey: &Survey,
    renaming: &Renaming,
    changes: &mut Changes,
) -> Result<(), ImportFailure> {
    let session = open_postgres(layout).await?;
    let paths: Vec<_> =
        survey.databases.iter().filter_map(|it| pinned_search_path(survey, it, renaming)).collect();
    let mut remarks = BTreeMap::<_, Vec<String>>::new();
    for setting in survey.roles.settings.iter().chain(&paths) {
        for (holder, alter) in holders(survey, renaming, setting)? {
            if let Some(remark) = apply_setting(layout, &session, &alter, setting, renaming).await? {
                remarks.entry((&setting.name, remark)).or_default().push(holder);
            }
        }
    }
    for ((name, remark), holders) in remarks {
        changes.notes.push(format!("the setting {} of {} {remark}", sql_name(name), listed(&holders)));
    }
    for grant in survey.roles.parameter_grants.iter().filter(|grant| !is_skipped_role(&grant.grantee)) {
        let grantee = renaming.final_name(&grant.grantee);
        let statement = format!(
            "GRANT SET ON PARAMETER {} TO {}{}",
            quote_parameter(&grant.parameter)?,
            quote_identifier(grantee)?,
            if grant.is_grantable { " WITH GRANT OPTION" } else { "" }
        );
        if !grant.is_set {
            changes.record_loss(grantee, "ALTER SYSTEM");
        } else if !is_accepted(&session, &statement).await? {
            changes.record_loss(grantee, &format!("SET {}", grant.parameter));
        }
    }
    Ok(())
}

/// The roles or databases that get the setting, each with the start of its statement. A setting of `ALTER ROLE ALL`
/// goes to each imported database, so that it does not reach the members' own sessions.
fn holders(
    survey: &Survey,
    renaming: &Renaming,
    setting: &SourceSetting,
) -> Result<Vec<(String, String)>, IdentifierError> {
    let role = setting.role.as_deref().map(|role| renaming.final_name(role));
    let alter = match role {
        Some(role) if is_skipped_role(role) => return Ok(Vec::new()),
        Some(role) => format!("ALTER ROLE {}", quote_identifier(role)?),
        None => "ALTER ROLE ALL".to_owned(),
    };
    if let (Some(role), None) = (role, &setting.database) {
        return Ok(vec![(role.to_owned(), alter)]);
    }
    let databases = survey.databases.iter().filter(|database| applies_in(setting, database));
    databases
        .map(|SurveyedDatabase { target, .. }| {
            Ok((
                role.unwrap_or(target).to_owned(),
                format!("{alter} IN DATABASE {}", quote_identifier(target)?),
            ))
        })
        .collect()
}

fn applies_in(setting: &SourceSetting, database: &SurveyedDatabase) -> bool {
    setting.database.as_ref().is_none_or(|name| *name == database.name)
}

/// Returns what the user should know about the setting.
async fn apply_setting(
    layout: &Layout,
    session: &Session,
    alter: &str,
    SourceSetting { name, value, .. }: &SourceSetting,
    renaming: &Renaming,
) -> Result<Option<&'static str>, ImportFailure> {
    let value = match name.as_str() {
        "default_transaction_read_only" => {
            return Ok(Some("was left out, because it often only stops writes for the move"));
        }
        "default_tablespace" | "temp_tablespaces" if !value.trim_matches('"').is_empty() => {
            return Ok(Some("was left out, because this cluster has no tablespaces"));
        }
        "session_preload_libraries" | "local_preload_libraries" if !can_load(layout, name, value).await? => {
            return Ok(Some("was left out, because a library cannot be loaded and every login would fail"));
        }
        "role" | "session_authorization" => renaming.final_name(value),
        _ => value.as_str(),
    };
    let (Ok(parameter), Ok(literals)) = (quote_parameter(name), literals(name, value)) else {
        return Ok(Some(REFUSED));
    };
    if !is_accepted(session, &format!("{alter} SET {parameter} = {literals}")).await? {
        return Ok(Some(REFUSED));
    }
    let waits = ["on", "true", "yes", "1", "remote_apply"].contains(&value.to_lowercase().as_str());
    Ok((name == "synchronous_commit" && !waits).then_some(
        "was copied, and lets a failover lose acknowledged commits: reset it unless that is intended",
    ))
}

async fn can_load(layout: &Layout, parameter: &str, list: &str) -> Result<bool, ImportFailure> {
    let Some(libraries) = split_names(list) else { return Ok(false) };
    // A library stays in its session, so it gets one of its own.
    let session = open_postgres(layout).await?;
    for library in libraries.iter().filter(|library| !library.is_empty()) {
        let is_plugin = parameter == "local_preload_libraries" && !library.contains('/');
        let path = format!("{}{library}", if is_plugin { "$libdir/plugins/" } else { "" });
        match session.batch("load a library", &format!("LOAD {}", quote_literal(&path)?)).await {
            Err(error) if error.code().is_some() => return Ok(false),
            other => other?,
        }
    }
    Ok(true)
}

async fn is_accepted(session: &Session, statement: &str) -> Result<bool, ImportFailure> {
    // The classes for unsupported features, invalid values, unknown names, and parameters that are fixed.
    let is_refusal =
        |state: &SqlState| ["0A", "22", "42", "55"].iter().any(|class| state.code().starts_with(class));
    match session.secret_batch("apply a setting of the source", statement).await {
        Ok(()) => Ok(true),
        Err(error) if error.code().is_some_and(is_refusal) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// For the renamed `postgres`, `"$user"` means another schema than before. If a schema has either name, the role
/// gets a path with the old meaning.
fn pinned_search_path(
    survey: &Survey,
    database: &SurveyedDatabase,
    renaming: &Renaming,
) -> Option<SourceSetting> {
    const USER: &str = "$user";
    let new_name = renaming.kept_name()?;
    let effective = survey.roles.settings.iter().rfind(|it| {
        it.name == "search_path"
            && applies_in(it, database)
            && it.role.as_ref().is_none_or(|role| role == SUPERUSER)
    });
    let path = split_names(effective.map_or(DEFAULT_PATH, |setting| setting.value.as_str()))?;
    let has_schema = database.contents.schemas.iter().any(|schema| schema == SUPERUSER || schema == new_name);
    if !has_schema || !path.iter().any(|schema| schema == USER) {
        return None;
    }
    let quoted = path.iter().filter_map(|it| quote_identifier(if it == USER { SUPERUSER } else { it }).ok());
    Some(SourceSetting {
        role: Some(SUPERUSER.to_owned()),
        database: Some(database.name.clone()),
        name: "search_path".to_owned(),
        value: quoted.collect::<Vec<_>>().join(", "),
    })
}
