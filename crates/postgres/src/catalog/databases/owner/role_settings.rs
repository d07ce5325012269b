//! Gives a database's new owner the settings of the former one, and a `search_path` that finds the same objects.

use crate::catalog::databases::search_path::{database_path, role_path};
use crate::catalog::databases::{DEFAULT_PATH, DatabaseSpec, DatabasesError, EXTENSIONS, literals};
use crate::server::quoting::{quote_identifier, quote_parameter, split_names};
use crate::server::session::{Session, column};

/// In a `search_path`, the schema with the name of the current role.
const USER: &str = "$user";

/// What the former role `$1` has for this database, unless the new role `$2` has a value of its own.
const TO_COPY: &str = "
    WITH settings AS (
        SELECT pg_get_userbyid(setrole) AS role, setdatabase, split_part(setting, '=', 1) AS name,
               substr(setting, strpos(setting, '=') + 1) AS value
          FROM pg_db_role_setting, unnest(setconfig) AS setting
         WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database())))
    SELECT name, value FROM settings
     WHERE role = $1::text::name AND setdatabase <> 0 AND name NOT IN ('role', 'session_authorization', 'search_path')
       AND lower(name) NOT IN (SELECT lower(name) FROM settings WHERE role = $2::text::name)";

/// The other roles whose sessions act as the role `$1`. They do not get that role's settings.
const ACTING_AS: &str = "
    SELECT ARRAY(SELECT DISTINCT rolname::text FROM pg_db_role_setting JOIN pg_roles r ON r.oid = setrole
                  WHERE 'role=' || $1::text = ANY (setconfig) AND rolname::text <> $1::text
                    AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database())))";

pub(super) async fn copy_settings(
    session: &Session,
    database: &DatabaseSpec,
    former: &str,
) -> Result<(), DatabasesError> {
    const WHAT: &str = "give the settings of the former owner to the new one";
    let new = &database.owner;
    let mut statements = search_path_statements(session, database, former).await?;
    for row in session.rows(WHAT, TO_COPY, &[&former, new]).await? {
        let (name, value): (String, String) = (column(WHAT, &row, 0)?, column(WHAT, &row, 1)?);
        statements.push(set_statement(database, new, &name, &value)?);
    }
    if !statements.is_empty() {
        // A value may be an application's key.
        session.secret_batch(WHAT, &statements.join("; ")).await?;
    }
    Ok(())
}

/// Sets a path for each role that acts as the new owner, and would otherwise miss objects of the former one.
pub(super) async fn search_path_statements(
    session: &Session,
    database: &DatabaseSpec,
    former: &str,
) -> Result<Vec<String>, DatabasesError> {
    let new = &database.owner;
    let schemas = Schemas::read(session).await?;
    let common = database_path(session).await?.unwrap_or_else(|| DEFAULT_PATH.to_owned());
    let of_former = role_path(session, former).await?.unwrap_or_else(|| common.clone());
    let acting: Vec<String> = session.value("find the roles that act as another", ACTING_AS, &[new]).await?;
    let mut statements = Vec::new();
    for role in acting.iter().chain([new]) {
        let inherited = if role == new { &of_former } else { &common };
        let (before, present) = match role_path(session, role).await? {
            None => (inherited.clone(), common.clone()),
            // Somebody has chosen this path, so only its `$user` may need help.
            Some(own) if schemas.all.iter().any(|schema| schema == former) => (own.clone(), own),
            Some(_) => continue,
        };
        if let Some(path) = schemas.equivalent_path((former, &before), (new, &present)) {
            let quoted = path.iter().map(|name| quote_identifier(name)).collect::<Result<Vec<_>, _>>()?;
            statements.push(set_statement(database, role, "search_path", &quoted.join(","))?);
        }
    }
    Ok(statements)
}

fn set_statement(
    database: &DatabaseSpec,
    role: &str,
    name: &str,
    value: &str,
) -> Result<String, DatabasesError> {
    let (role, database) = (quote_identifier(role)?, quote_identifier(&database.name)?);
    let (parameter, value) = (quote_parameter(name)?, literals(name, value)?);
    Ok(format!("ALTER ROLE {role} IN DATABASE {database} SET {parameter} = {value}"))
}

struct Schemas {
    all: Vec<String>,
    with_objects: Vec<String>,
}

impl Schemas {
    async fn read(session: &Session) -> Result<Self, DatabasesError> {
        const WHAT: &str = "list the schemas";
        const QUERY: &str = "
            SELECT array_agg(nspname::text), coalesce(array_agg(nspname::text) FILTER (WHERE EXISTS (
                       SELECT FROM pg_depend WHERE refclassid = n.tableoid AND refobjid = n.oid AND deptype = 'n')), '{}')
              FROM pg_namespace n";
        let row = session.row(WHAT, QUERY, &[]).await?;
        Ok(Self { all: column(WHAT, &row, 0)?, with_objects: column(WHAT, &row, 1)? })
    }

    /// The path with which the new role finds what the former one found, unless its present path does that.
    fn equivalent_path(
        &self,
        (former, before): (&str, &str),
        (new, present): (&str, &str),
    ) -> Option<Vec<String>> {
        let (mut path, present) = (split_names(before)?, split_names(present)?);
        let searched = self.searched(&path, former);
        let has_objects = searched.iter().any(|schema| self.with_objects.contains(schema));
        if !has_objects || self.searched(&present, new) == searched {
            return None;
        }
        if let Some(own) = path.iter_mut().find(|name| *name == USER) {
            former.clone_into(own);
            // At the end, the new role's own schema can hide nothing.
            path.push(USER.to_owned());
        }
        // This path overrides the database's, which gets that schema with the first extension in it.
        if !path.iter().any(|name| name == EXTENSIONS) {
            path.push(EXTENSIONS.to_owned());
        }
        Some(path)
    }

    /// The existing schemas that `path` names for `role`, in their order.
    fn searched(&self, path: &[String], role: &str) -> Vec<String> {
        let mut searched = Vec::new();
        for name in path.iter().map(|name| if name == USER { role.to_owned() } else { name.clone() }) {
            if self.all.contains(&name) && !searched.contains(&name) {
                searched.push(name);
            }
        }
        searched
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_set_only_if_the_new_role_would_miss_or_hide_something() {
        let pinned = Some("old public $user extensions");
        for (all, with_objects, before, expected) in [
            ("public", "public", DEFAULT_PATH, None),
            ("old public", "old", DEFAULT_PATH, pinned),
            ("new public", "public", DEFAULT_PATH, pinned),
            ("new public", "", DEFAULT_PATH, None),
            ("app public", "app", "app, extensions", Some("app extensions")),
            ("new public", "new", r#"new, public, "$user", extensions"#, None),
        ] {
            let names = |text: &str| text.split_whitespace().map(str::to_owned).collect();
            let schemas = Schemas { all: names(all), with_objects: names(with_objects) };
            let path = schemas.equivalent_path(("old", before), ("new", DEFAULT_PATH));
            assert_eq!(path.map(|path| path.join(" ")).as_deref(), expected, "{all}: {before}");
        }
    }
}
