//! Lists the objects that a role owns in the session's database, and gives them to another role.

use std::collections::BTreeSet;

use super::lock_waits::LockWindow;
use crate::catalog::databases::DatabasesError;
use crate::server::quoting::{quote_identifier, quote_literal};
use crate::server::session::{Session, SqlError, column};

/// Leaves out default privileges, user mappings and temporary objects, which cannot change their owner. PostgreSQL
/// records no ownership for its first superuser, so that role's tables come from `pg_class`.
///
/// Views come before tables, as in the locks of a query. Sequences come last, because those of a column move only with
/// their table. A relation's indexes, its TOAST table and that table's index are locked with it.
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
                        ELSE upper(replace(type, '-', ' ')) END AS keyword,
           1 + CASE classid WHEN 'pg_class'::regclass THEN
                   (SELECT count(*) FROM pg_index WHERE indrelid = objid)
                   + (SELECT 2 * count(*) FROM pg_class WHERE oid = objid AND reltoastrelid <> 0) ELSE 0 END AS locks
      FROM owned, pg_identify_object(classid, objid, 0)
     WHERE identity IS NOT NULL AND coalesce(schema, '') !~ '^pg_temp'
     LIMIT $2::int8 + 1) AS found
 ORDER BY keyword = 'SEQUENCE', keyword <> 'VIEW', classid <> 'pg_class'::regclass, keyword, identity";

const EXTENSION: &str = "EXTENSION";
const FIRST_SUPERUSER: u32 = 10;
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
    /// How many entries of the lock table its move takes.
    locks: usize,
}

impl OwnedObject {
    fn label(&self) -> String {
        format!("{} {}", self.keyword.to_lowercase(), self.identity)
    }

    fn statement(&self, quoted_role: &str) -> String {
        format!("ALTER {} {} OWNER TO {quoted_role}", self.keyword, self.identity)
    }
}

/// How many locks one transaction may take: half of the free ones. A standby replays them into a table that is at
/// least as large, and shuts down if that is full.
pub(super) async fn most_locks(session: &Session) -> Result<usize, SqlError> {
    const QUERY: &str = "
        SELECT (current_setting('max_locks_per_transaction')::int8 * current_setting('max_connections')::int8
                - (SELECT count(*) FROM pg_locks WHERE NOT fastpath AND mode <> 'SIReadLock')) / 2";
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
                locks: usize::try_from(column::<i64>(WHAT, row, 4)?).unwrap_or_default(),
            })
        };
        session.rows(WHAT, QUERY, &[&role, &most]).await?.iter().map(read).collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn locks(&self) -> usize {
        self.0.iter().map(|object| object.locks).sum()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn is_subset(&self, other: &Self) -> bool {
        let others: BTreeSet<_> = other.0.iter().map(|object| object.address).collect();
        self.0.iter().all(|object| others.contains(&object.address))
    }

    /// Begins with the objects that `first` names, in that order.
    pub(super) async fn give_to(
        &self,
        session: &Session,
        role: &str,
        first: &[String],
        window: &LockWindow,
    ) -> Result<(), DatabasesError> {
        const WHAT: &str = "give the objects of the former owner to the new one";
        // There is no `ALTER EXTENSION … OWNER TO`, so this changes the two rows that `REASSIGN OWNED` would change.
        const EXTENSIONS: &str = "
            WITH role AS (SELECT oid FROM pg_roles WHERE rolname = $1::text::name),
                 moved AS (UPDATE pg_extension SET extowner = (TABLE role) WHERE oid = ANY ($2::oid[]) RETURNING oid)
            UPDATE pg_shdepend SET refobjid = (TABLE role)
             WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) AND deptype = 'o'
               AND classid = 'pg_extension'::regclass AND objid IN (TABLE moved)";
        let quoted = quote_identifier(role)?;
        let mut in_order: Vec<_> = self.alterable().map(|object| (object.label(), object)).collect();
        in_order
            .sort_by_cached_key(|(label, _)| first.iter().position(|it| it == label).unwrap_or(first.len()));
        for (label, object) in in_order {
            window.run(session, &label, &object.statement(&quoted)).await?;
        }
        let extensions = self.0.iter().filter(|object| object.keyword == EXTENSION);
        let extensions: Vec<u32> = extensions.map(|extension| extension.address.1).collect();
        if !extensions.is_empty() {
            session.rows(WHAT, EXTENSIONS, &[&role, &extensions]).await?;
        }
        Ok(())
    }

    fn alterable(&self) -> impl Iterator<Item = &OwnedObject> {
        self.0.iter().filter(|object| object.keyword != EXTENSION)
    }

    /// The SQL with which a superuser can move these objects, with at most `most` locks at a time. If it moves all
    /// of them, it ends with `last`.
    pub(super) async fn advice(
        &self,
        session: &Session,
        (former, new): (&str, &str),
        most: usize,
        last: &str,
    ) -> Result<String, DatabasesError> {
        const WHAT: &str = "find the other databases of a role";
        const QUERY: &str = "
            SELECT r.oid, (SELECT oid FROM pg_database WHERE datname = current_database()),
                   NOT EXISTS (SELECT FROM pg_database WHERE datdba = r.oid AND datname <> current_database())
                   AND NOT EXISTS (SELECT FROM pg_tablespace WHERE spcowner = r.oid)
              FROM pg_roles r WHERE rolname = $1::text::name";
        let row = session.row(WHAT, QUERY, &[&former]).await?;
        let (role, database): (u32, u32) = (column(WHAT, &row, 0)?, column(WHAT, &row, 1)?);
        let (is_recorded, owns_only_this) = (role != FIRST_SUPERUSER, column::<bool>(WHAT, &row, 2)?);
        if is_recorded && self.locks() > most {
            // psql runs each row in a transaction of its own. The next refusal advises on the remaining objects.
            return Ok(format!(
                "SELECT format('ALTER %s %s OWNER TO %I', type, identity, {}) FROM pg_shdepend, \
                 pg_identify_object(classid, objid, 0) WHERE (dbid, refobjid, deptype) = ({database}, {role}, 'o') \
                 AND type ~ '^(view|type|table|seq|large|func)' ORDER BY type DESC \\gexec",
                quote_literal(new)?
            ));
        }
        let new = quote_identifier(new)?;
        if is_recorded && owns_only_this {
            return Ok(format!("REASSIGN OWNED BY {} TO {new}; {last}", quote_identifier(former)?));
        }
        let mut statements: Vec<_> = self.alterable().map(|object| object.statement(&new)).collect();
        if statements.len() > ADVISED_STATEMENTS {
            statements.truncate(ADVISED_STATEMENTS);
            return Ok(format!("{}; -- and so on, for each of its objects", statements.join("; ")));
        }
        statements.push(last.to_owned());
        Ok(statements.join("; "))
    }
}
