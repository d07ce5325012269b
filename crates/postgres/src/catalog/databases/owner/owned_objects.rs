//! Lists the objects that a role owns in the session's database, and gives them to another role.

use std::collections::BTreeSet;

use crate::catalog::databases::DatabasesError;
use crate::server::quoting::quote_identifier;
use crate::server::session::{Session, SqlError, column};

/// Leaves out default privileges, user mappings and temporary objects, which cannot change their owner. PostgreSQL
/// records no ownership for its first superuser, so that role's tables come from `pg_class`. Sequences come last,
/// because those of a column move only with their table.
const QUERY: &str = "
WITH db AS (SELECT oid FROM pg_database WHERE datname = current_database()),
     role AS (SELECT oid FROM pg_roles WHERE rolname = $1::text::name),
     owned AS (
        SELECT classid, objid FROM pg_shdepend, db, role
         WHERE dbid = db.oid AND refobjid = role.oid AND deptype = 'o'
           AND classid NOT IN ('pg_default_acl'::regclass, 'pg_user_mapping'::regclass)
        UNION ALL
        SELECT s.tableoid, s.oid FROM pg_subscription s, db, role WHERE subdbid = db.oid AND subowner = role.oid
        UNION ALL
        SELECT c.tableoid, c.oid FROM pg_class c, role
         WHERE role.oid = 10 AND relowner = role.oid AND c.oid >= 16384 AND relkind IN ('r', 'p', 'v', 'm', 'f')
           AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = c.tableoid AND objid = c.oid AND deptype = 'e'))
SELECT * FROM (
    SELECT classid, objid, identity,
           CASE classid WHEN 'pg_proc'::regclass THEN 'ROUTINE' WHEN 'pg_statistic_ext'::regclass THEN 'STATISTICS'
                        ELSE upper(replace(type, '-', ' ')) END AS keyword
      FROM owned, pg_identify_object(classid, objid, 0)
     WHERE identity IS NOT NULL AND coalesce(schema, '') !~ '^pg_temp'
     LIMIT $2::int8 + 1) AS found
 ORDER BY keyword = 'SEQUENCE', keyword, identity";

const EXTENSION: &str = "EXTENSION";
/// The message of a condition has room for only a few statements.
const ADVISED_STATEMENTS: usize = 2;

pub(super) struct OwnedObjects(Vec<OwnedObject>);

struct OwnedObject {
    /// The OIDs of the catalog and of the object in it.
    address: (u32, u32),
    /// The qualified name, as PostgreSQL has quoted it.
    identity: String,
    /// The word after `ALTER`.
    keyword: String,
}

/// How many objects one transaction may move. It locks each, and the applications need the rest of the lock table.
pub(super) async fn most_objects(session: &Session) -> Result<usize, SqlError> {
    const QUERY: &str = "SELECT current_setting('max_locks_per_transaction')::int8 * current_setting('max_connections')::int8 / 2";
    let most: i64 = session.value("read the size of the lock table", QUERY, &[]).await?;
    Ok(usize::try_from(most).unwrap_or_default())
}

impl OwnedObjects {
    /// Reads at most one object more than `most`.
    pub(super) async fn read(session: &Session, role: &str, most: usize) -> Result<Self, SqlError> {
        const WHAT: &str = "list the objects of a role";
        let most = i64::try_from(most).unwrap_or_default();
        let read = |row| {
            Ok(OwnedObject {
                address: (column(WHAT, row, 0)?, column(WHAT, row, 1)?),
                identity: column(WHAT, row, 2)?,
                keyword: column(WHAT, row, 3)?,
            })
        };
        session.rows(WHAT, QUERY, &[&role, &most]).await?.iter().map(read).collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn is_subset(&self, other: &Self) -> bool {
        let others: BTreeSet<_> = other.0.iter().map(|object| object.address).collect();
        self.0.iter().all(|object| others.contains(&object.address))
    }

    pub(super) async fn give_to(&self, session: &Session, role: &str) -> Result<(), DatabasesError> {
        const WHAT: &str = "give the objects of the former owner to the new one";
        // There is no `ALTER EXTENSION … OWNER TO`, so this changes the two rows that `REASSIGN OWNED` would change.
        const EXTENSIONS: &str = "
            WITH role AS (SELECT oid FROM pg_roles WHERE rolname = $1::text::name),
                 moved AS (UPDATE pg_extension SET extowner = (TABLE role) WHERE oid = ANY ($2::oid[]) RETURNING oid)
            UPDATE pg_shdepend SET refobjid = (TABLE role)
             WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) AND deptype = 'o'
               AND classid = 'pg_extension'::regclass AND objid IN (TABLE moved)";
        session.batch(WHAT, &self.statements(role)?.join("; ")).await?;
        let extensions = self.0.iter().filter(|object| object.keyword == EXTENSION);
        let extensions: Vec<u32> = extensions.map(|extension| extension.address.1).collect();
        if !extensions.is_empty() {
            session.rows(WHAT, EXTENSIONS, &[&role, &extensions]).await?;
        }
        Ok(())
    }

    fn statements(&self, role: &str) -> Result<Vec<String>, DatabasesError> {
        let role = quote_identifier(role)?;
        let alterable = self.0.iter().filter(|object| object.keyword != EXTENSION);
        Ok(alterable.map(|it| format!("ALTER {} {} OWNER TO {role}", it.keyword, it.identity)).collect())
    }

    /// The SQL with which a superuser can move these objects. `give_database` is its last statement.
    pub(super) async fn advice(
        &self,
        session: &Session,
        former: &str,
        new: &str,
        give_database: &str,
    ) -> Result<String, DatabasesError> {
        const OWNS_ONLY_THIS: &str = "
            SELECT r.oid <> 10 AND NOT EXISTS (SELECT FROM pg_database WHERE datdba = r.oid AND datname <> current_database())
                               AND NOT EXISTS (SELECT FROM pg_tablespace WHERE spcowner = r.oid)
              FROM pg_roles r WHERE rolname = $1::text::name";
        if session.value("find the other databases of a role", OWNS_ONLY_THIS, &[&former]).await? {
            let former = quote_identifier(former)?;
            return Ok(format!("REASSIGN OWNED BY {former} TO {}; {give_database}", quote_identifier(new)?));
        }
        let mut statements = self.statements(new)?;
        if statements.len() > ADVISED_STATEMENTS {
            statements.truncate(ADVISED_STATEMENTS);
            return Ok(format!("{}; -- and so on, for each of its objects", statements.join("; ")));
        }
        statements.push(give_database.to_owned());
        Ok(statements.join("; "))
    }
}
