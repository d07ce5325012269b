//! Lists the objects of a database and counts its rows, in the same way on the source and in the copy.

use std::collections::BTreeMap;
use std::time::Duration;

use postgres::server::session::SqlError;
use serde::Deserialize;
use serde_json::{Value, json};

use super::dump::EncodedName;
use crate::foreign::{ForeignError, ForeignSession};
use crate::target::TargetDatabase;
use crate::{ImportFailure, ImportPlan};

const LIST: &str = "list the objects to compare";
const COUNT: &str = "count the rows to compare";
const TABLES_AT_ONCE: usize = 100;

const ON_SOURCE: &str = include_str!("inventory.sql");
const IN_COPY: &str = concat!(
    "SELECT coalesce(jsonb_agg(object), '[]')::text FROM (",
    include_str!("inventory.sql"),
    ") object"
);

/// A damaged index must not be counted in place of its table.
const PLAIN_SCANS: &str = "SET enable_indexscan = off \\; SET enable_indexonlyscan = off \\; \
    SET enable_bitmapscan = off \\; SET max_parallel_workers_per_gather = 0 \\; SAVEPOINT unlocked";
const COUNTS: &str = "
    SELECT string_agg(format('SELECT jsonb_build_array(%s, count(*)) FROM ONLY %s', oid, oid::regclass),
                      ' UNION ALL ') AS statement FROM unnest($1::oid[]) oid";

#[derive(Debug, Deserialize)]
pub(super) struct CatalogObject {
    oid: u32,
    /// The kind and the qualified name.
    pub(super) label: EncodedName,
    /// The extension to which a table belongs.
    pub(super) extension: Option<String>,
    pub(super) version: Option<String>,
    /// For a table, the label under which its rows count. Rows can move between partitions, because the hash of an
    /// enum differs between servers.
    pub(super) counts_for: Option<EncodedName>,
    is_readable: bool,
    /// Schema and name of an extension's table that may hold rows, and that no dump includes.
    pub(super) undumped: Option<(String, String)>,
    /// Whether a dump leaves some or all rows of this table to `CREATE EXTENSION`.
    pub(super) has_standard_rows: bool,
}

#[derive(Debug)]
pub(super) struct Inventory {
    pub(super) objects: Vec<CatalogObject>,
    counts: BTreeMap<u32, u64>,
}

impl Inventory {
    pub(super) async fn of_source(
        session: &mut ForeignSession,
        plan: &ImportPlan,
    ) -> Result<Self, ForeignError> {
        let excluded = [json!(plan.exclude_schemas), json!(plan.exclude_extensions)];
        Ok(Self { objects: session.rows(LIST, ON_SOURCE, &excluded).await?, counts: BTreeMap::new() })
    }

    pub(super) async fn of_copy(target: TargetDatabase<'_>) -> Result<Self, ImportFailure> {
        let nothing = Vec::<String>::new();
        let text: String = target.session().await?.value(LIST, IN_COPY, &[&nothing, &nothing]).await?;
        let objects = serde_json::from_str(&text)
            .map_err(|error| SqlError::Answer { what: LIST, value: error.to_string() })?;
        Ok(Self { objects, counts: BTreeMap::new() })
    }

    /// `session` must be in the snapshot's transaction. A scan shows no progress, so only keepalives bound it.
    pub(super) async fn count_on_source(
        mut self,
        session: &mut ForeignSession,
    ) -> Result<Self, ForeignError> {
        session.execute(COUNT, PLAIN_SCANS).await?;
        for tables in self.readable_tables().chunks(TABLES_AT_ONCE) {
            let counts: Vec<(u32, u64)> =
                session.generated_rows(COUNT, COUNTS, &[Value::from(tables)], Duration::MAX).await?;
            self.counts.extend(counts);
            session.execute(COUNT, "ROLLBACK TO unlocked").await?;
        }
        Ok(self)
    }

    pub(super) async fn count_in_copy(mut self, target: TargetDatabase<'_>) -> Result<Self, ImportFailure> {
        // The names stay in the server, because they need not be valid UTF-8. The commits release the locks.
        const COUNT_CHOSEN: &str = "DO $$DECLARE t oid; n int8; counts int8[] := '{}'; BEGIN
            FOREACH t IN ARRAY current_setting('matriarch.tables')::oid[] LOOP
                EXECUTE format('SELECT count(*) FROM ONLY %s', t::regclass) INTO n;
                counts := counts || n; COMMIT;
            END LOOP;
            PERFORM set_config('matriarch.rows', counts::text, false); END$$";
        const CHOOSE: &str = "SELECT set_config('matriarch.tables', $1::oid[]::text, false)";
        let (session, tables) = (target.session().await?.with_timeout(Duration::MAX), self.readable_tables());
        session.rows(COUNT, CHOOSE, &[&tables]).await?;
        session.batch(COUNT, COUNT_CHOSEN).await?;
        let rows: Vec<i64> =
            session.value(COUNT, "SELECT current_setting('matriarch.rows')::int8[]", &[]).await?;
        self.counts.extend(tables.into_iter().zip(rows.into_iter().map(i64::unsigned_abs)));
        Ok(self)
    }

    /// `None` stands for a table that may not be read.
    pub(super) fn rows(&self) -> BTreeMap<&EncodedName, Option<u64>> {
        let mut rows = BTreeMap::new();
        for object in &self.objects {
            if let Some(table) = &object.counts_for {
                let sum = rows.entry(table).or_insert(Some(0));
                *sum = sum.zip(self.counts.get(&object.oid)).map(|(sum, count): (u64, _)| sum + count);
            }
        }
        rows
    }

    pub(super) fn by_label(&self) -> BTreeMap<&EncodedName, &CatalogObject> {
        self.objects.iter().map(|object| (&object.label, object)).collect()
    }

    fn readable_tables(&self) -> Vec<u32> {
        self.objects.iter().filter(|object| object.is_readable).map(|object| object.oid).collect()
    }
}
