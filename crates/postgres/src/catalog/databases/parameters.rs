//! Sets and resets the parameters of a role or database, such as `search_path`.
//!
//! The superuser runs the statements, so this module refuses what an ordinary role could not set. No value is
//! ever set in the agent's own session. Tested by `tests/servers/databases/options.rs`.

use std::collections::{BTreeMap, BTreeSet};

use super::{DatabasesError, ObjectKind};
use crate::server::quoting::{quote_identifier, quote_literal, split_names};
use crate::server::session::Session;

/// Values by the parameters' names, which are in lower case.
pub type Parameters = BTreeMap<String, String>;

/// With this parameter, a role's sessions act as one of its groups, which then owns the tables that they create.
pub(super) const ROLE: &str = "role";

/// `SET` takes one literal for each item of these lists. A single literal would be one name with commas in it.
const LISTS_OF_NAMES: [&str; 4] =
    ["local_preload_libraries", "search_path", "session_preload_libraries", "temp_tablespaces"];

/// Applies what differs between `before` and `wanted`, so that changes by SQL stay. `groups` are the values that
/// the parameter `role` may have.
pub(super) async fn update_parameters(
    session: &Session,
    (kind, name): (ObjectKind, &str),
    before: &Parameters,
    wanted: &Parameters,
    groups: &BTreeSet<String>,
) -> Result<(), DatabasesError> {
    if wanted.get(ROLE).is_some_and(|group| !groups.contains(group)) {
        let why = "must name a role in spec.memberOf of a PostgresRole; add that role there, or remove the parameter";
        return Err(DatabasesError::RefusedParameter { parameter: ROLE.to_owned(), why });
    }
    let alter = format!("ALTER {kind} {}", quote_identifier(name)?);
    let mut statements = Vec::new();
    for parameter in before.keys().filter(|parameter| !wanted.contains_key(*parameter)) {
        statements.push(format!("{alter} RESET {}", quote_identifier(parameter)?));
    }
    for (parameter, value) in wanted.iter().filter(|(parameter, value)| before.get(*parameter) != Some(value))
    {
        if parameter != ROLE {
            check_allowed(session, parameter).await?;
        }
        statements.push(format!(
            "{alter} SET {} = {}",
            quote_identifier(parameter)?,
            literals(parameter, value)?
        ));
    }
    if !statements.is_empty() {
        session.batch("apply spec.parameters", &statements.join("; ")).await?;
    }
    Ok(())
}

async fn check_allowed(session: &Session, parameter: &str) -> Result<(), DatabasesError> {
    const QUERY: &str = "SELECT (SELECT context = 'user' FROM pg_settings WHERE lower(name) = $1)";
    let why = match session.value::<Option<bool>>("find a parameter", QUERY, &[&parameter]).await? {
        None => {
            "is no parameter of PostgreSQL or of a preloaded library, and only a superuser may set others; correct \
             its name, or set it by SQL"
        }
        Some(false) => {
            "cannot be set by an ordinary role; set it in spec.postgres.parameters of the PostgresCluster, or by SQL"
        }
        Some(true) if ::parameters::is_owned(parameter) || parameter == "local_preload_libraries" => {
            "can endanger commits or logins, so a resource cannot set it; remove it"
        }
        Some(true) => return Ok(()),
    };
    Err(DatabasesError::RefusedParameter { parameter: parameter.to_owned(), why })
}

/// The value as `SET` takes it.
pub fn literals(parameter: &str, value: &str) -> Result<String, DatabasesError> {
    if !LISTS_OF_NAMES.contains(&parameter) {
        return Ok(quote_literal(value)?);
    }
    let names = split_names(value).ok_or_else(|| DatabasesError::RefusedParameter {
        parameter: parameter.to_owned(),
        why: r#"is not a list of names; write for example '"$user", public'"#,
    })?;
    let literals = names.iter().map(|name| quote_literal(name)).collect::<Result<Vec<_>, _>>()?;
    Ok(if literals.is_empty() { "''".to_owned() } else { literals.join(", ") })
}
