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
    // Every page of a logged table has the position of its last record.
    const PAGES: &str = "CREATE EXTENSION pageinspect SCHEMA pg_catalog;
        SELECT count(*) FILTER (WHERE (page_header(get_raw_page('public.t', page::int))).lsn <> '0/0')
          FROM generate_series(0, pg_relation_size('public.t') / 8192 - 1) page";
    const FROZEN: &str = "SELECT relallvisible > 0.9 * relpages, (SELECT count(*) FROM public.t)
        FROM pg_class WHERE oid = 'public.t'::regclass";
    let admin = importing.source.admin();
    admin.sql("postgres", SHOP_AND_OWNER).await?;
    let table =
        format!("SET ROLE shop; CREATE TABLE t AS SELECT repeat('x', 1000) FROM generate_series(1, {ROWS})");
    admin.sql("shop", &table).await?;
    request_import(&importing.cluster, &importing.source, "shop", "shop");
    importing.import().await?;

    let copy = importing.target()?;
    let logged = copy.sql("shop", PAGES).await?;
    ensure!(logged == "0", "{logged} pages were written to the WAL");
    let frozen = copy.sql("shop", FROZEN).await?;
    ensure!(frozen == format!("t|{ROWS}"), "{frozen}");
    Ok(())
}
