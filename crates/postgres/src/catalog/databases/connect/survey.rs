//! Finds out from the shared catalogs which databases the teams' roles may enter, and which sessions must end.
//!
//! It reads nothing that is not replicated, so a standby comes to the same result as its primary. Tested by
//! `tests/servers/databases/team_access.rs`.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::databases::registry::Registry;
use crate::catalog::databases::role::closing::{
    ListedRoles, closed_roles, find_deleted_roles, find_outdated_roles,
};
use crate::catalog::databases::{DatabasesError, ObjectKind, RoleSpec};
use crate::catalog::passwords::{Account, StoredPassword};
use crate::server::session::{Session, SqlError, column};
use crate::settings::{DatabaseAccess, SUPERUSER, TEAM_GROUP, TeamAccess};

const WHAT: &str = "find which databases teams may enter";

/// The members of the group `$1`, and all groups of these. Like `+group` in `pg_hba.conf`, it follows every
/// membership. Names leave as bytes, because one that was written in a database of another encoding would fail the
/// query.
const ROLES: &str = r"
WITH RECURSIVE restricted (oid) AS (
    SELECT oid FROM pg_authid WHERE rolname = $1::text::name
    UNION SELECT member FROM pg_auth_members JOIN restricted ON roleid = restricted.oid
), memberships (member, roleid) AS (
    SELECT oid, oid FROM restricted
    UNION SELECT known.member, next.roleid FROM memberships known JOIN pg_auth_members next ON next.member = known.roleid
)
SELECT r.oid, replace(rolname::text, '\', '\\')::bytea, rolcanlogin,
       rolsuper OR rolname IN ('pg_read_all_data', 'pg_write_all_data'),
       EXISTS (SELECT FROM pg_auth_members WHERE member = r.oid AND roleid = to_regrole($1::text)),
       coalesce(groups, '{}')
  FROM pg_authid r
  LEFT JOIN (SELECT member, array_agg(roleid) AS groups FROM memberships GROUP BY member) m ON m.member = r.oid
 WHERE r.oid IN (SELECT roleid FROM memberships)";

/// Each database with its grantees and its owner.
const DATABASES: &str = r"
SELECT oid, replace(datname::text, '\', '\\')::bytea, datistemplate,
       ARRAY(SELECT grantee FROM aclexplode(datacl)) || datdba
  FROM pg_database ORDER BY 1";

/// The owners and grantees of the objects in each database. `pg_shdepend` has a row for each large object, of which
/// there can be many millions, so the three index scans leave out all but the first thousand.
const OBJECT_RIGHTS: &str = "
SELECT oid, ARRAY(
    SELECT refobjid FROM pg_shdepend WHERE dbid = d.oid AND classid < 'pg_largeobject'::regclass
    UNION SELECT refobjid FROM pg_shdepend WHERE dbid = d.oid AND classid > 'pg_largeobject'::regclass
    UNION (SELECT refobjid FROM pg_shdepend WHERE dbid = d.oid AND classid = 'pg_largeobject'::regclass
            ORDER BY objid LIMIT 1000))
  FROM pg_database d";

/// The rights of the teams' roles and the closed roles at one moment.
#[derive(Debug)]
pub struct AccessSurvey {
    roles: BTreeMap<u32, SurveyedRole>,
    databases: Vec<SurveyedDatabase>,
    closed: Vec<u32>,
    /// The roles whose closing this server has yet to replay, by their OIDs.
    deleted: BTreeMap<u32, String>,
    /// The roles whose new password or `NOLOGIN` this server has yet to replay. Their sessions stay, as on the primary.
    outdated: BTreeSet<String>,
    lacks_object_rights: bool,
}

/// A restricted role, which is [`TEAM_GROUP`] or a member of it, or a group of such a role.
#[derive(Debug)]
struct SurveyedRole {
    oid: u32,
    name: String,
    can_log_in: bool,
    has_rights_everywhere: bool,
    /// Whether the role itself belongs to a team.
    is_teams: bool,
    /// The role and all its groups. Empty unless it is restricted.
    groups: Vec<u32>,
    /// `None` unless the role is restricted and a resource has made it.
    namespace: Option<String>,
}

#[derive(Debug)]
struct SurveyedDatabase {
    oid: u32,
    name: String,
    is_template: bool,
    /// The roles that own or were granted the database, or something in it.
    holders: BTreeSet<u32>,
    /// `None` unless a resource has made it.
    namespace: Option<String>,
}

impl SurveyedRole {
    /// Whether the role may enter `database` in its own right, which it shares with its members.
    fn opens(&self, database: &SurveyedDatabase) -> bool {
        // A database that no resource has made belongs to the cluster's namespace.
        let is_of_namespace = match &database.namespace {
            Some(_) => database.namespace == self.namespace,
            None => self.namespace.is_some() && !self.is_teams && !database.is_template,
        };
        is_of_namespace
            || database.holders.contains(&self.oid)
            || (self.name == TEAM_GROUP && database.name == SUPERUSER)
    }
}

impl AccessSurvey {
    pub async fn read(session: &Session) -> Result<Self, DatabasesError> {
        // Each resource reports a damaged registry. Owners and grantees keep their access without it.
        let registry = match Registry::read(session).await {
            Err(DatabasesError::DamagedRegistry) => Registry::default(),
            read => read?,
        };
        let namespace = |kind, name: &str, oid| registry.of_object(kind, name, oid)?.namespace.clone();
        let mut roles = BTreeMap::new();
        for row in session.rows(WHAT, ROLES, &[&TEAM_GROUP]).await? {
            let (oid, name) = (column(WHAT, &row, 0)?, name_in(&row)?);
            let groups: Vec<u32> = column(WHAT, &row, 5)?;
            let role = SurveyedRole {
                oid,
                namespace: namespace(ObjectKind::Role, &name, oid).filter(|_| !groups.is_empty()),
                name,
                can_log_in: column(WHAT, &row, 2)?,
                has_rights_everywhere: column(WHAT, &row, 3)?,
                is_teams: column(WHAT, &row, 4)?,
                groups,
            };
            roles.insert(oid, role);
        }
        let mut databases = Vec::new();
        if !roles.is_empty() {
            for row in session.rows(WHAT, DATABASES, &[]).await? {
                let (oid, name) = (column(WHAT, &row, 0)?, name_in(&row)?);
                let namespace = namespace(ObjectKind::Database, &name, oid);
                let holders: Vec<u32> = column(WHAT, &row, 3)?;
                databases.push(SurveyedDatabase {
                    oid,
                    name,
                    is_template: column(WHAT, &row, 2)?,
                    holders: holders.into_iter().collect(),
                    namespace,
                });
            }
        }
        // One team's objects must not keep all teams out of their own databases.
        let added = add_object_rights(session, &mut databases).await;
        if let Err(error) = &added {
            tracing::warn!(%error, "rights on the objects in a database admit no team to it for now");
        }
        let (closed, lacks_object_rights) = (closed_roles(&registry), added.is_err());
        Ok(Self {
            roles,
            databases,
            closed,
            deleted: BTreeMap::new(),
            outdated: BTreeSet::new(),
            lacks_object_rights,
        })
    }

    /// Whether the survey admits teams only by namespace and by rights on the databases themselves.
    pub fn lacks_object_rights(&self) -> bool {
        self.lacks_object_rights
    }

    /// Also refuses the roles that the primary closes because `listed` lacks them. This is for a delayed standby,
    /// which replays that days later.
    pub async fn refuse_deleted_roles(
        &mut self,
        session: &Session,
        listed: &ListedRoles<'_>,
    ) -> Result<(), DatabasesError> {
        self.deleted = match find_deleted_roles(session, listed).await {
            Err(DatabasesError::DamagedRegistry) => BTreeMap::new(),
            found => found?,
        };
        Ok(())
    }

    /// Also refuses the roles whose password or `LOGIN` the primary takes away for `wanted`. A standby cannot change a
    /// password, so only this keeps the former one out of a delayed standby.
    pub async fn refuse_outdated_roles(
        &mut self,
        session: &Session,
        wanted: &[RoleSpec],
    ) -> Result<(), DatabasesError> {
        match find_outdated_roles(session, wanted).await {
            Err(DatabasesError::DamagedRegistry) => {}
            found => self.outdated.extend(found?),
        }
        Ok(())
    }

    /// Like [`Self::refuse_outdated_roles`], for an account whose Secret has `password`.
    pub async fn refuse_outdated_account(
        &mut self,
        session: &Session,
        account: Account<'_>,
        password: &str,
    ) -> Result<(), SqlError> {
        let stored = StoredPassword::read(session, account).await?;
        if stored.is_outdated(password).await {
            self.outdated.insert(account.role().to_owned());
        }
        Ok(())
    }

    pub fn team_access(&self) -> TeamAccess {
        TeamAccess {
            refused: self.deleted.values().chain(&self.outdated).cloned().collect(),
            everywhere: self.names(|_, role| role.has_rights_everywhere),
            databases: self.databases.iter().map(|database| self.access_to(database)).collect(),
        }
    }

    fn access_to(&self, database: &SurveyedDatabase) -> DatabaseAccess {
        let barred = self.barred_from(database);
        let admitted = self.roles.iter().filter(|(oid, _)| !barred.contains(*oid));
        let with_admitted_member: BTreeSet<u32> =
            admitted.flat_map(|(_, role)| role.groups.iter().copied()).collect();
        let wholly_barred = &barred - &with_admitted_member;
        DatabaseAccess {
            name: database.name.clone(),
            admitted: self.names(|_, role| role.opens(database)),
            // A line needs only the outermost of these groups.
            barred_groups: self.names(|oid, role| {
                wholly_barred.contains(&oid)
                    && role.groups.iter().all(|group| *group == oid || !wholly_barred.contains(group))
            }),
            barred_logins: self
                .names(|oid, role| role.can_log_in && barred.contains(&oid) && !wholly_barred.contains(&oid)),
        }
    }

    /// The restricted roles that may not enter `database`.
    fn barred_from(&self, database: &SurveyedDatabase) -> BTreeSet<u32> {
        let opening =
            self.roles.iter().filter(|(_, role)| role.has_rights_everywhere || role.opens(database));
        let opening: BTreeSet<u32> = opening.map(|(oid, _)| *oid).collect();
        let restricted = self.roles.iter().filter(|(_, role)| !role.groups.is_empty());
        let barred = restricted.filter(|(_, role)| !role.groups.iter().any(|group| opening.contains(group)));
        barred.map(|(oid, _)| *oid).collect()
    }

    fn names(&self, is_wanted: impl Fn(u32, &SurveyedRole) -> bool) -> Vec<String> {
        let wanted = self.roles.iter().filter(|(oid, role)| is_wanted(**oid, role));
        wanted.map(|(_, role)| role.name.clone()).collect()
    }

    /// Ends the sessions of closed roles, and those in a database that their role may not enter. Returns their number.
    pub async fn end_barred_sessions(&self, session: &Session) -> Result<i64, SqlError> {
        const END: &str = "
            SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity JOIN pg_roles r ON r.oid = usesysid
             WHERE backend_type IN ('client backend', 'walsender') AND pid <> pg_backend_pid()
               AND (usesysid = ANY ($1::oid[]) AND NOT rolcanlogin OR usesysid = ANY ($4::oid[])
                    OR (usesysid, datid) IN (SELECT * FROM unnest($2::oid[], $3::oid[])))";
        if self.closed.is_empty() && self.deleted.is_empty() && self.roles.is_empty() {
            return Ok(0);
        }
        let pairs = self
            .databases
            .iter()
            // A role that seems barred may have a right that the survey lacks.
            .filter(|_| !self.lacks_object_rights)
            .flat_map(|database| self.barred_from(database).into_iter().map(|role| (role, database.oid)));
        let (roles, databases): (Vec<u32>, Vec<u32>) = pairs.unzip();
        let deleted: Vec<u32> = self.deleted.keys().copied().collect();
        session
            .value(
                "end the sessions of roles that lost their access",
                END,
                &[&self.closed, &roles, &databases, &deleted],
            )
            .await
    }
}

async fn add_object_rights(session: &Session, databases: &mut [SurveyedDatabase]) -> Result<(), SqlError> {
    if databases.is_empty() {
        return Ok(());
    }
    for row in session.rows(WHAT, OBJECT_RIGHTS, &[]).await? {
        let (oid, holders): (u32, Vec<u32>) = (column(WHAT, &row, 0)?, column(WHAT, &row, 1)?);
        if let Some(database) = databases.iter_mut().find(|database| database.oid == oid) {
            database.holders.extend(holders);
        }
    }
    Ok(())
}

/// A name that is not UTF-8 becomes the empty name, which matches nothing in `pg_hba.conf`.
fn name_in(row: &tokio_postgres::Row) -> Result<String, SqlError> {
    Ok(String::from_utf8(column(WHAT, row, 1)?).unwrap_or_default())
}
