//! Lists and measures the tables whose rows `pg_dump` reads.

use std::ffi::OsString;

use serde::Deserialize;
use serde_json::{Value, json};

use super::dump::{EncodedName, pattern_option};
use crate::ImportPlan;
use crate::foreign::{ForeignError, ForeignSession};
use crate::progress::DataSize;

/// Of an extension's tables, only those that it has marked as configuration are dumped.
const TABLES: &str = "
    SELECT c.oid::int8, format('%I.%I', nspname, relname) AS label, e.oid IS NOT NULL AS is_configuration,
           encode(convert_to(nspname, getdatabaseencoding()), 'base64') AS schema,
           encode(convert_to(relname, getdatabaseencoding()), 'base64') AS name
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    LEFT JOIN pg_depend d ON d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.deptype = 'e'
    LEFT JOIN pg_extension e ON e.oid = d.refobjid
    WHERE relkind IN ('r', 'p') AND relpersistence <> 't' AND nspname <> ALL ($1::text[])
      AND CASE WHEN e.oid IS NULL THEN nspname !~ '^pg_' AND nspname <> 'information_schema'
               ELSE c.oid = ANY (extconfig) AND extname <> ALL ($2::text[]) END
    ORDER BY c.oid";

const SIZE: &str = "
    SELECT (coalesce(sum(pg_table_size(oid)), 0) + pg_relation_size('pg_largeobject'))::int8 AS bytes,
           count(*) AS tables
    FROM pg_class JOIN unnest($1::oid[]) oid USING (oid) WHERE relkind = 'r'";

const LARGE: &str = include_str!("large_tables.sql");

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct SourceTable {
    pub(super) oid: u32,
    /// The qualified name, for messages.
    pub(super) label: String,
    pub(super) is_configuration: bool,
    schema: EncodedName,
    name: EncodedName,
}

impl SourceTable {
    /// Whether definitions may need its rows: `geography(point, N)` looks N up when a table is created.
    pub(super) fn precedes_schema(&self) -> bool {
        self.is_configuration && self.name.lossy() == "spatial_ref_sys"
    }

    pub(super) fn as_option(&self, option: &str) -> OsString {
        pattern_option(option, &self.quoted())
    }

    pub(super) fn quoted(&self) -> Vec<u8> {
        [self.schema.quoted(), self.name.quoted()].join(&b'.')
    }
}

pub(super) struct LargeTable {
    pub(super) table: SourceTable,
    pub(super) bytes: u64,
    /// Without TOAST.
    pub(super) pages: u64,
    /// The columns that a dump has values of. `None` if only `pg_dump` can copy the table.
    pub(super) columns: Option<Vec<EncodedName>>,
    /// Whether a BRIN index or `CLUSTER` shows that queries rely on the order of its rows.
    pub(super) is_ordered: bool,
}

#[derive(Deserialize)]
pub(super) struct TableOid {
    pub(super) oid: u32,
}

/// The tables, ordered by OID. Takes no lock on them.
pub(super) async fn list(
    session: &mut ForeignSession,
    plan: &ImportPlan,
) -> Result<Vec<SourceTable>, ForeignError> {
    let excluded = [json!(plan.exclude_schemas), json!(plan.exclude_extensions)];
    session.rows("list the tables", TABLES, &excluded).await
}

/// Searches the result of [`list`].
pub(super) fn find(tables: &[SourceTable], oid: u32) -> Option<&SourceTable> {
    tables.get(tables.binary_search_by_key(&oid, |table| table.oid).ok()?)
}

pub(super) fn oids(tables: &[SourceTable]) -> Value {
    tables.iter().map(|table| table.oid).collect()
}

pub(super) async fn measure(
    session: &mut ForeignSession,
    plan: &ImportPlan,
) -> Result<DataSize, ForeignError> {
    let tables = list(session, plan).await?;
    session.row("measure the tables", SIZE, &[oids(&tables)]).await
}

/// The tables that are worth a pipe of their own, largest first. Configuration tables get none: they have their
/// foreign keys from the start, so one `pg_dump` must order them.
pub(super) async fn find_large(
    session: &mut ForeignSession,
    tables: &[SourceTable],
) -> Result<Vec<LargeTable>, ForeignError> {
    #[derive(Deserialize)]
    struct MeasuredTable {
        oid: u32,
        bytes: u64,
        pages: u64,
        columns: Option<Vec<EncodedName>>,
        is_ordered: bool,
    }
    let large: Vec<MeasuredTable> = session.rows("find the large tables", LARGE, &[oids(tables)]).await?;
    let describe = |MeasuredTable { oid, bytes, pages, columns, is_ordered }| {
        let table = find(tables, oid).filter(|it| !it.is_configuration)?.clone();
        Some(LargeTable { table, bytes, pages, columns, is_ordered })
    };
    Ok(large.into_iter().filter_map(describe).collect())
}
