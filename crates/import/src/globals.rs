//! Creates the source's roles and databases before the copy, and takes the roles' special rights away after it.
//!
//! Nothing here is idempotent, because each attempt begins with a new data directory.
//!
//! Former superusers stay so until the end, because materialized views are filled with their owners' rights.
//! Skipped roles exist until then too, because policies and owners can name them.
//!
//! Tested by `crates/postgres/tests/servers/import/roles.rs`.

mod database;
mod extensions;
mod former_superusers;
mod owner;
mod privileged;
mod roles;
mod settings;
mod superuser;
mod wide_rights;

use std::collections::BTreeMap;
use std::time::Duration;

use postgres::replication::standbys::member_of;
use postgres::server::quoting::quote_identifier;
use postgres::server::session::ConnectError;
use postgres::settings::SUPERUSER;
use postgres::{Layout, Session};

use super::ImportFailure;
use super::survey::{Survey, listed, sql_name};

pub use database::create_database;
pub use roles::create_roles;
pub use superuser::BOOTSTRAP_ROLE;

/// Applies to each statement. They touch only catalogs, so their time does not grow with the rows.
const TIMEOUT: Duration = Duration::from_secs(600);

/// How the cluster differs from the source. Roles have their new names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Changes {
    pub postgres_renamed_to: Option<String>,
    /// For each role, the attributes, memberships and functions that it has lost.
    pub lost_rights: BTreeMap<String, Vec<String>>,
    /// The roles that may log in and have no SCRAM password.
    pub without_password: Vec<String>,
    /// Each as `database.trigger`.
    pub disabled_event_triggers: Vec<String>,
    /// The grants to skipped roles, as printable texts.
    pub dropped_grants: Vec<String>,
    /// Printable sentences about all other differences.
    pub notes: Vec<String>,
}

impl Changes {
    pub(super) fn note_each(&mut self, database: &str, names: &[String], remark: &str) {
        if !names.is_empty() {
            self.notes.push(format!("in the database {}, {remark}: {}", sql_name(database), listed(names)));
        }
    }

    fn record_loss(&mut self, role: &str, right: &str) {
        let rights = self.lost_rights.entry(role.to_owned()).or_default();
        if !rights.iter().any(|lost| lost == right) {
            rights.push(right.to_owned());
        }
    }
}

/// Whether PostgreSQL or each cluster creates this role for itself.
pub fn is_skipped_role(name: &str) -> bool {
    name.starts_with("pg_") || name.starts_with("matriarch_") || member_of(name).is_some()
}

/// Call this last. It ends the sessions that have logged in since [`create_roles`]. The application's role is
/// left without a password, so that it gets that of its Secret.
pub async fn finish(
    layout: &Layout,
    survey: &Survey,
    mut changes: Changes,
) -> Result<Changes, ImportFailure> {
    let renaming = superuser::Renaming::of(survey);
    changes.postgres_renamed_to = renaming.kept_name().map(str::to_owned);
    let session = superuser::take_name_back(layout, &renaming).await?;
    owner::ensure_login(&session, survey).await?;
    roles::demote(&session, survey, &renaming, &mut changes).await?;
    let mut placeholders = survey.roles.placeholders.clone();
    placeholders.extend(renaming.placeholder());
    let owner_was_superuser = survey
        .roles
        .imported
        .iter()
        .any(|role| role.has("SUPERUSER") && renaming.final_name(&role.name) == survey.owner);
    for database in &survey.databases {
        let inside = open_local(layout, &database.target).await?;
        privileged::pass_to_superuser(&inside, survey, database, &renaming, &mut changes).await?;
        privileged::revoke_server_access(&inside, &mut changes).await?;
        privileged::empty_placeholders(&inside, &placeholders, &survey.owner, &mut changes).await?;
        if database.target == survey.database || owner_was_superuser {
            owner::allow_migrations(&inside, survey, &database.target, &renaming, &mut changes).await?;
        }
        extensions::grant_to_former_owners(&inside, survey, database, &renaming).await?;
        extensions::note_new_owners(&inside, survey, database, &renaming, &mut changes).await?;
        extensions::rename_in_cron_jobs(&inside, survey, &database.target, &renaming, &mut changes).await?;
        former_superusers::keep_objects_working(&inside, &database.target, &mut changes).await?;
        database::mark_template(&session, database).await?;
    }
    // Only now does the application's role have all its memberships.
    for database in &survey.databases {
        let inside = open_local(layout, &database.target).await?;
        wide_rights::revoke_on_catalogs(&inside, &survey.owner, &mut changes).await?;
        privileged::note_remaining_access(&inside, &database.target, &mut changes).await?;
    }
    wide_rights::revoke_all_data(&session, &survey.owner, &mut changes).await?;
    for database in &survey.databases {
        let inside = open_local(layout, &database.target).await?;
        wide_rights::note_denied_views(&inside, &database.target, &mut changes).await?;
    }
    wide_rights::note_attributes(&session, &survey.owner, owner_was_superuser, &mut changes).await?;
    for role in &placeholders {
        session.batch("drop a skipped role", &format!("DROP ROLE {}", quote_identifier(role)?)).await?;
    }
    settings::apply_all(layout, survey, &renaming, &mut changes).await?;
    changes.without_password = roles::without_password(&session, &survey.owner).await?;
    Ok(changes)
}

pub(super) async fn open_local(layout: &Layout, database: &str) -> Result<Session, ConnectError> {
    Session::open_database(layout, database, TIMEOUT).await
}

async fn open_postgres(layout: &Layout) -> Result<Session, ConnectError> {
    open_local(layout, SUPERUSER).await
}

/// Orders grants so that each follows one that `enables` its grantor. The flag is false for a grant that the
/// superuser must make: one that `is_root`, or whose grantor has the right in another way.
fn in_grant_order<T>(
    grants: Vec<&T>,
    is_root: impl Fn(&T) -> bool,
    enables: impl Fn(&T, &T) -> bool,
) -> Vec<(&T, bool)> {
    let (roots, mut waiting): (Vec<_>, Vec<_>) = grants.into_iter().partition(|grant| is_root(grant));
    let mut ordered: Vec<_> = roots.into_iter().map(|grant| (grant, false)).collect();
    let mut next = 0;
    while let Some(&(earlier, _)) = ordered.get(next) {
        ordered.extend(waiting.extract_if(.., |grant| enables(earlier, grant)).map(|grant| (grant, true)));
        next += 1;
    }
    ordered.extend(waiting.into_iter().map(|grant| (grant, false)));
    ordered
}
