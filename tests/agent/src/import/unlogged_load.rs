//! The load writes no WAL for the rows of a large table that is not split.

use anyhow::{Result, ensure};
use libtest_mimic::Trial;

use super::fixture::{ImportingCluster, SHOP_AND_OWNER, on_import, request_import};

/// The table has 16 MB.
const ROWS: u32 = 14_000;

pub(super) fn trials() -> Vec<Trial> {
    vec![on_import("no-wal-for-large-tables", no_wal_for_large_tables)]
}

async fn no_wal_for_large_tables(importing: &ImportingCluster) -> Result<()> {
    // With 70 MiB each, these would be split if their indexes did not rely on the order of the rows.
    const ORDERED: &str = "SET ROLE shop;
        CREATE TABLE ranged WITH (fillfactor = 10) AS SELECT id, repeat('x', 500) FROM generate_series(1, 9000) id;
        CREATE TABLE clustered WITH (fillfactor = 10) AS TABLE ranged;
        CREATE INDEX ON ranged USING brin (id);
        CREATE INDEX by_id ON clustered (id); ALTER TABLE clustered CLUSTER ON by_id";
    // Every page of a logged table has the position of its last record.
    const PAGES: &str =
        "SELECT count(*) FILTER (WHERE (page_header(get_raw_page(:'t', page::int))).lsn <> '0/0')
        FROM generate_series(0, pg_relation_size(:'t') / 8192 - 1) page";
    const FROZEN: &str = "SELECT relallvisible > 0.9 * relpages, (SELECT count(*) FROM :t) FROM pg_class WHERE oid = :'t'::regclass";
    let admin = importing.source.admin();
    admin.sql("postgres", SHOP_AND_OWNER).await?;
    let table =
        format!("SET ROLE shop; CREATE TABLE t AS SELECT repeat('x', 1000) FROM generate_series(1, {ROWS})");
    admin.sql("shop", &table).await?;
    admin.sql("shop", ORDERED).await?;
    request_import(&importing.cluster, &importing.source, "shop", "shop");
    importing.import().await?;

    let copy = importing.target()?;
    copy.sql("shop", "CREATE EXTENSION pageinspect SCHEMA pg_catalog").await?;
    for (table, rows) in [("t", ROWS), ("ranged", 9000), ("clustered", 9000)] {
        let logged = copy.sql("shop", &format!("\\set t public.{table}\n{PAGES}")).await?;
        ensure!(logged == "0", "{logged} pages of {table} were written to the WAL");
        let frozen = copy.sql("shop", &format!("\\set t public.{table}\n{FROZEN}")).await?;
        ensure!(frozen == format!("t|{rows}"), "{table}: {frozen}");
    }
    Ok(())
}
