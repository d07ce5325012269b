//! Reads the source's roles with their passwords, memberships and settings.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use postgres::{Major, Session};
use serde::Deserialize;
use tokio_postgres::error::SqlState;

use crate::ImportFailure;
use crate::foreign::{ForeignError, ForeignSession};
use crate::globals::is_skipped_role;

pub(crate) struct SourceRoles {
    pub(crate) imported: Vec<SourceRole>,
    /// The source's skipped roles that this server lacks. They exist during the copy, for what refers to them.
    pub(crate) placeholders: Vec<String>,
    pub(crate) is_from_matriarch: bool,
    /// Hashes by the names of their roles.
    pub(crate) passwords: BTreeMap<String, String>,
    pub(crate) memberships: Vec<Membership>,
    /// A later setting takes precedence over an earlier one.
    pub(crate) settings: Vec<SourceSetting>,
    pub(crate) parameter_grants: Vec<ParameterGrant>,
}

/// Hides the hashes and the settings, which can hold keys.
impl fmt::Debug for SourceRoles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SourceRoles(…)")
    }
}

#[derive(Deserialize)]
pub(crate) struct SourceRole {
    pub(crate) name: String,
    attributes: BTreeSet<String>,
    pub(crate) connection_limit: i32,
    pub(crate) valid_until: Option<String>,
    pub(crate) comment: Option<String>,
}

impl SourceRole {
    /// `attribute` is a keyword of `CREATE ROLE`.
    pub(crate) fn has(&self, attribute: &str) -> bool {
        self.attributes.contains(attribute)
    }
}

#[derive(Deserialize)]
pub(crate) struct Membership {
    pub(crate) role: String,
    pub(crate) member: String,
    /// `None` for the source's first superuser, and before PostgreSQL 16, where the grantor means nothing.
    pub(crate) grantor: Option<String>,
    pub(crate) admin: bool,
    /// This option and the next exist since PostgreSQL 16.
    pub(crate) inherit: Option<bool>,
    pub(crate) set: Option<bool>,
}

#[derive(Deserialize)]
pub(crate) struct SourceSetting {
    /// `None` for all roles.
    pub(crate) role: Option<String>,
    /// `None` for all databases.
    pub(crate) database: Option<String>,
    pub(crate) name: String,
    pub(crate) value: String,
}

#[derive(Deserialize)]
pub(crate) struct ParameterGrant {
    pub(crate) parameter: String,
    pub(crate) grantee: String,
    /// Whether the right is `SET`. The other one is `ALTER SYSTEM`.
    pub(crate) is_set: bool,
    pub(crate) is_grantable: bool,
}

const ROLES: &str = "
    SELECT rolname AS name, rolconnlimit AS connection_limit, rolvaliduntil AS valid_until,
           shobj_description(oid, 'pg_authid') AS comment,
           ARRAY(SELECT keyword FROM (VALUES ('SUPERUSER', rolsuper), ('INHERIT', rolinherit), ('LOGIN', rolcanlogin),
                     ('CREATEROLE', rolcreaterole), ('CREATEDB', rolcreatedb), ('REPLICATION', rolreplication),
                     ('BYPASSRLS', rolbypassrls)) a (keyword, has) WHERE has) AS attributes
      FROM pg_roles WHERE rolname !~ '^pg_' ORDER BY 1";

const MEMBERSHIPS: &str = "
    SELECT r.rolname AS role, u.rolname AS member, admin_option AS admin,
           j -> 'inherit_option' AS inherit, j -> 'set_option' AS set,
           CASE WHEN j ? 'set_option' AND grantor <> 10 THEN pg_get_userbyid(grantor) END AS grantor
      FROM pg_auth_members m JOIN pg_roles r ON r.oid = roleid JOIN pg_roles u ON u.oid = member, to_jsonb(m) j
     ORDER BY 1, 2";

const SETTINGS: &str = "
    SELECT rolname AS role, datname AS database, split_part(setting, '=', 1) AS name,
           substr(setting, strpos(setting, '=') + 1) AS value
      FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole LEFT JOIN pg_database d ON d.oid = setdatabase,
           unnest(setconfig) WITH ORDINALITY s (setting, place)
     WHERE (setrole = 0 OR r.oid IS NOT NULL) AND (setdatabase = 0 OR d.oid IS NOT NULL)
     ORDER BY setrole, setdatabase, place";

const PARAMETER_GRANTS: &str = "
    SELECT parname AS parameter, CASE grantee WHEN 0 THEN 'public' ELSE pg_get_userbyid(grantee) END AS grantee,
           privilege_type = 'SET' AS is_set, is_grantable
      FROM pg_parameter_acl, unnest(paracl) item, aclexplode(ARRAY[item]) WHERE grantee <> 10";

impl SourceRoles {
    pub(super) async fn read(source: &mut ForeignSession, local: &Session) -> Result<Self, ImportFailure> {
        const WHAT: &str = "list the roles";
        let ours: Vec<String> =
            local.value(WHAT, "SELECT ARRAY(SELECT rolname::text FROM pg_roles)", &[]).await?;
        let all: Vec<SourceRole> = source.rows(WHAT, ROLES, &[]).await?;
        let (skipped, imported): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|role| is_skipped_role(&role.name));
        let is_from_matriarch = skipped.iter().any(|role| role.name == postgres::settings::MEMBER_GROUP);
        let parameter_grants = if source.major() >= Major(15) {
            source.rows("list the grants on parameters", PARAMETER_GRANTS, &[]).await?
        } else {
            Vec::new()
        };
        Ok(Self {
            imported,
            placeholders: skipped
                .into_iter()
                .map(|role| role.name)
                .filter(|name| !ours.contains(name))
                .collect(),
            is_from_matriarch,
            memberships: source.rows("list the memberships", MEMBERSHIPS, &[]).await?,
            settings: source.rows("list the settings", SETTINGS, &[]).await?,
            parameter_grants,
            passwords: read_passwords(source).await?,
        })
    }

    pub(crate) fn find(&self, name: &str) -> Option<&SourceRole> {
        self.imported.iter().find(|role| role.name == name)
    }
}

/// Call this last: a provider may refuse the query in spite of the right, which ends the session.
async fn read_passwords(source: &mut ForeignSession) -> Result<BTreeMap<String, String>, ImportFailure> {
    const WHAT: &str = "read the passwords";
    const MAY_READ: &str = "SELECT has_table_privilege('pg_authid', 'SELECT') AS is_granted";
    const HASHES: &str = "SELECT rolname AS role, rolpassword AS hash FROM pg_authid WHERE rolpassword <> ''";
    #[derive(Deserialize)]
    struct ReadRight {
        is_granted: bool,
    }
    #[derive(Deserialize)]
    struct RoleHash {
        role: String,
        hash: String,
    }
    if !source.row::<ReadRight>(WHAT, MAY_READ, &[]).await?.is_granted {
        return Ok(BTreeMap::new());
    }
    match source.rows::<RoleHash>(WHAT, HASHES, &[]).await {
        Err(ForeignError::Failed { code: Some(code), .. })
            if code == SqlState::INSUFFICIENT_PRIVILEGE.code() =>
        {
            Ok(BTreeMap::new())
        }
        rows => Ok(rows?.into_iter().map(|row| (row.role, row.hash)).collect()),
    }
}
