//! Imports every kind of object, very many tables, and from older versions.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use libtest_mimic::Trial;
use serde_json::json;

use super::comparison::Expected;
use super::fixture::{ImportingCluster, on_import, request_import, run_next_migration};
use crate::major_upgrade::REMOVE_NEWER_OPTIONS;
use crate::test_cluster::postgres_binaries;

pub(super) fn trials() -> Vec<Trial> {
    vec![
        on_import("regression-database", regression_database).with_kind("long major=17 regression-tests"),
        on_import("5000-tables", many_tables).with_kind("long"),
        on_import("busy-with-catalog", busy_with_catalog).with_kind("long"),
        on_import("several-databases", several_databases).with_kind("long"),
        on_import("from-version-12", async |it| older_source(it, 12).await).with_kind("long source=12"),
        on_import("from-version-15", async |it| older_source(it, 15).await).with_kind("long source=15"),
    ]
}

async fn older_source(importing: &ImportingCluster, major: u8) -> Result<()> {
    let version = importing.source.admin().sql("postgres", "SHOW server_version").await?;
    ensure!(version.starts_with(&format!("{major}.")), "the source has version {version}");
    importing.prepare_shop().await?;
    if let Err(refusal) = importing.import().await {
        // Debian's 18.6 and 19rc1 refuse a column option of its 15.20. The check must say so, with a remedy.
        let is_explained = ["trial copy", "pg_attver", "newer minor release"]
            .iter()
            .all(|it| refusal.to_string().contains(it));
        ensure!(is_explained && postgres_binaries().major().0 >= 18, refusal);
        importing.source.admin().sql("shop", REMOVE_NEWER_OPTIONS).await?;
        importing.cluster.wait_for_roles("the next attempt", "pg-0", None).await?;
    }
    importing.compare(&Expected::database("shop")).await?;
    run_next_migration(&importing.cluster).await
}

/// Each large table gets a pipe of its own. Read as a pattern, its name would match its neighbour too.
async fn several_databases(importing: &ImportingCluster) -> Result<()> {
    const CREATE: &str = "SET allow_in_place_tablespaces = on;
        CREATE TABLESPACE fast OWNER shop LOCATION '';
        CREATE DATABASE legacy OWNER shop TEMPLATE template0 ENCODING LATIN1 LOCALE 'C' TABLESPACE fast;
        CREATE DATABASE sorted OWNER shop TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'sv-SE'";
    const FILL: &str = r#"SET ROLE shop;
        CREATE TABLE "Grö.ße*" (id serial PRIMARY KEY, note text) WITH (fillfactor = 10) TABLESPACE fast;
        CREATE TABLE "Grö.ßer" (UNIQUE (note)) INHERITS ("Grö.ße*");
        INSERT INTO "Grö.ße*" (note) SELECT repeat('é', 500) FROM generate_series(1, 9000);
        INSERT INTO "Grö.ßer" (note) VALUES ('ä'), ('z');
        SELECT pg_relation_size('"Grö.ße*"') > 64 << 20"#;
    importing.prepare_shop().await?;
    let admin = importing.source.admin();
    admin.sql("postgres", CREATE).await?;
    for database in ["legacy", "sorted"] {
        ensure!(admin.sql(database, FILL).await? == "t", "the table is too small");
    }
    let names = [("legacy", "archive"), ("shop", "shop"), ("sorted", "sorted")];
    let databases = names.map(|(old, new)| json!({"name": old, "as": new}));
    importing.cluster.change_settings(&json!({"import": {"databases": databases}}));
    importing.import().await?;
    for (source_database, database) in names {
        importing.compare(&Expected { source_database, database, ..Expected::database("shop") }).await?;
    }
    Ok(())
}

/// Both servers have PostgreSQL's default room for locks.
async fn many_tables(importing: &ImportingCluster) -> Result<()> {
    const CREATE: &str = r"SET ROLE shop;
        SELECT format('CREATE TABLE t%s (id serial PRIMARY KEY, note text); INSERT INTO t%1$s (note) VALUES (%1$L)', i)
          FROM generate_series(1, 5000) i \gexec";
    importing.prepare_shop().await?;
    importing.cluster.change_settings(&json!({"postgres": {"parameters": {"max_connections": "100"}}}));
    importing.source.admin().sql("shop", CREATE).await?;
    let began = Instant::now();
    importing.import().await?;
    println!("imported in {:.0?}", began.elapsed());
    importing.compare(&Expected::database("shop")).await
}

/// With a large catalog and little processor time, the agent needs seconds to parse one answer of the source.
async fn busy_with_catalog(importing: &ImportingCluster) -> Result<()> {
    const STEP: &str = "sql: export a snapshot";
    importing.prepare_shop().await?;
    importing.cluster.steps.keep_busy_after(STEP);
    importing.import().await?;
    let attempts = importing.cluster.steps.last(usize::MAX).iter().filter(|it| it.ends_with(STEP)).count();
    ensure!(attempts == 1, "the import took {attempts} snapshots");
    importing.compare(&Expected::database("shop")).await
}

/// PostgreSQL's regression tests leave objects of every kind behind, to test `pg_dump` and `pg_upgrade`.
async fn regression_database(importing: &ImportingCluster) -> Result<()> {
    let tests = std::env::var("MATRIARCH_REGRESSION_TESTS").context("the tag `regression-tests`")?;
    let admin = importing.source.admin();
    let mut regress = admin.command(&format!("{tests}/pg_regress"), "postgres");
    regress.args(["--bindir=", "--max-connections=4", "--inputdir", &tests, "--dlpath", &tests]);
    regress.arg(format!("--schedule={tests}/parallel_schedule")).current_dir(importing.source.directory());
    let printed = String::from_utf8(regress.output().await?.stdout)?;
    // A few tests depend on the server's settings, and still leave their objects.
    let passed = printed.lines().filter(|line| line.starts_with("ok ")).count();
    ensure!(passed >= 200, "the regression tests do not work:\n{printed}");
    admin.sql("regression", "ALTER ROLE postgres PASSWORD :'password'").await?;
    // A restore computes materialised views anew, and this one is stale.
    admin.sql("regression", "REFRESH MATERIALIZED VIEW mvtest_bb").await?;
    // This value names the role `postgres`, and so would show its new name.
    admin.sql("regression", "UPDATE tab_core_types SET aclitem = 'pg_monitor=UC/pg_monitor'").await?;

    request_import(&importing.cluster, &importing.source, "postgres", "regression");
    importing.import().await?;
    println!("{passed} regression tests passed; the import: {}", importing.cluster.status()["import"]);
    importing
        .compare(&Expected { owner: "shop", postgres_becomes: "shop", ..Expected::database("regression") })
        .await
}
