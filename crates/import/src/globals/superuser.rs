//! Lends the name `postgres` to the source's role of that name while the copy runs.
//!
//! Each exchange of names is one transaction, and both roles are superusers then, so the agent can always log in.
//! A session cannot rename its own role, so it changes to the other one first.
//!
//! A dump then restores unchanged. `initdb --username` would need a second login or single-user mode, and
//! `REASSIGN OWNED` cannot take objects from the first superuser.

use postgres::server::quoting::quote_identifier;
use postgres::server::session::SqlError;
use postgres::settings::SUPERUSER;
use postgres::{Layout, Session};

use super::open_postgres;
use crate::ImportFailure;
use crate::survey::Survey;

/// The name of this cluster's superuser during the copy. Extensions must be created as this role.
pub const BOOTSTRAP_ROLE: &str = "matriarch_bootstrap";

/// The other role's name before the copy, and after it if the source has no `postgres`.
const STAND_IN: &str = "matriarch_import_login";

const IMPORTED: &str = "imported_postgres";

/// The final name of the source's `postgres`. `None` if the source has no such role.
pub(super) struct Renaming(Option<String>);

impl Renaming {
    pub(super) fn of(survey: &Survey) -> Self {
        let roles = &survey.roles;
        // The source may itself be the result of an import.
        let numbered = (2..roles.imported.len() + 2).map(|number| format!("{IMPORTED}_{number}"));
        let mut names = [survey.owner.clone(), IMPORTED.to_owned()].into_iter().chain(numbered);
        Self(roles.find(SUPERUSER).and_then(|_| names.find(|name| roles.find(name).is_none())))
    }

    pub(super) fn kept_name(&self) -> Option<&str> {
        self.0.as_deref()
    }

    pub(super) fn placeholder(&self) -> Option<String> {
        self.0.is_none().then(|| STAND_IN.to_owned())
    }

    pub(super) fn final_name<'a>(&'a self, role: &'a str) -> &'a str {
        if role == SUPERUSER { self.kept_name().unwrap_or(STAND_IN) } else { role }
    }
}

/// Afterwards the session acts as [`BOOTSTRAP_ROLE`].
pub(super) async fn lend_name(session: &Session) -> Result<(), SqlError> {
    let exchange = format!(
        "CREATE ROLE {STAND_IN} SUPERUSER LOGIN;
         SET SESSION AUTHORIZATION {STAND_IN}; ALTER ROLE {SUPERUSER} RENAME TO {BOOTSTRAP_ROLE};
         SET SESSION AUTHORIZATION {BOOTSTRAP_ROLE}; ALTER ROLE {STAND_IN} RENAME TO {SUPERUSER}"
    );
    session.batch("rename the superuser", &exchange).await
}

/// Returns a session of this cluster's superuser.
pub(super) async fn take_name_back(layout: &Layout, renaming: &Renaming) -> Result<Session, ImportFailure> {
    const END_SESSIONS: &str =
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = $1::text::name";
    let name = renaming.final_name(SUPERUSER);
    let quoted = quote_identifier(name)?;
    let exchange = format!(
        "SET SESSION AUTHORIZATION {BOOTSTRAP_ROLE}; ALTER ROLE {SUPERUSER} RENAME TO {quoted};
         SET SESSION AUTHORIZATION {quoted}; ALTER ROLE {BOOTSTRAP_ROLE} RENAME TO {SUPERUSER}"
    );
    open_postgres(layout).await?.batch("rename the source's role postgres", &exchange).await?;
    let session = open_postgres(layout).await?;
    // The agent would otherwise keep sessions whose role is about to lose its rights.
    session.rows("end the sessions of the source's role postgres", END_SESSIONS, &[&name]).await?;
    Ok(session)
}
