//! The lines of `pg_hba.conf` that keep teams out of other databases.
//!
//! Privileges cannot do that, because PostgreSQL has no way to except some roles from `PUBLIC`. Tested by
//! `tests/servers/databases/team_access.rs`.

use super::quote;

/// The group of all roles that belong to another namespace than the cluster's.
pub const TEAM_GROUP: &str = "matriarch_teams";

/// Which members of [`TEAM_GROUP`] may enter which database. By default none may enter any.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TeamAccess {
    /// The roles, of any namespace, that may enter no database although they still have `LOGIN`.
    pub(crate) refused: Vec<String>,
    /// The roles that, with their members, may enter every database.
    pub(crate) everywhere: Vec<String>,
    pub(crate) databases: Vec<DatabaseAccess>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DatabaseAccess {
    pub(crate) name: String,
    /// The roles that may enter, with their members.
    pub(crate) admitted: Vec<String>,
    /// The roles that may not enter, and none of whose members may.
    pub(crate) barred_groups: Vec<String>,
    /// The roles that may not enter, although one of their members may.
    pub(crate) barred_logins: Vec<String>,
}

impl TeamAccess {
    pub fn has_teams(&self) -> bool {
        !self.databases.is_empty()
    }

    pub(super) fn line_for_refused_roles(&self) -> Option<String> {
        Some(format!("host all {} all reject", list(self.refused.iter().map(|role| quote(role)))?))
    }

    /// The lines before the user's, which could admit anybody. The first matching line decides, so these must name
    /// whom they refuse.
    pub(super) fn lines_before_users(&self) -> Vec<String> {
        if !self.has_teams() {
            return vec![refuse_all()];
        }
        let lines = self.databases.iter().filter_map(|database| {
            let logins = database.barred_logins.iter().map(|role| quote(role));
            let roles = list(with_members(&database.barred_groups).chain(logins))?;
            Some(format!("host {} {roles} all reject", quote(&database.name)))
        });
        lines.collect()
    }

    /// The lines before the default line. They also refuse a database or a team's role that is not known yet.
    pub(super) fn lines_after_users(&self) -> Vec<String> {
        let named = self.databases.iter().map(|database| (quote(&database.name), &database.admitted));
        let lines = named.chain([("all".to_owned(), &self.everywhere)]).filter_map(|(database, roles)| {
            Some(format!("hostssl {database} {} all scram-sha-256", list(with_members(roles))?))
        });
        lines.chain([refuse_all()]).collect()
    }
}

fn refuse_all() -> String {
    format!("host all +{TEAM_GROUP} all reject")
}

fn with_members(roles: &[String]) -> impl Iterator<Item = String> {
    roles.iter().map(|role| format!("+{}", quote(role)))
}

fn list(words: impl Iterator<Item = String>) -> Option<String> {
    let words: Vec<_> = words.collect();
    (!words.is_empty()).then(|| words.join(","))
}
