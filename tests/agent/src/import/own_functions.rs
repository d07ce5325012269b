//! Imports databases whose indexes and constraints call functions that only a plain restore can run.

use anyhow::Result;
use libtest_mimic::Trial;
use serde_json::json;

use super::comparison::Expected;
use super::fixture::{ImportingCluster, SHOP_AND_OWNER, on_import, request_import, trust};

/// No parallel worker may set a parameter. The table's option asks for workers although it is small.
const NOT_PARALLEL_SAFE: &str = "SET ROLE shop;
    CREATE FUNCTION marked(id int) RETURNS int IMMUTABLE PARALLEL SAFE LANGUAGE plpgsql
        AS $$BEGIN PERFORM set_config('work_mem', '1MB', true); RETURN id; END$$;
    CREATE TABLE t AS SELECT generate_series(1, 1000) id;
    CREATE INDEX ON t (marked(id));
    ALTER TABLE t SET (parallel_workers = 2)";

/// Each table has 70 MiB. Its first row waits until the other load has begun too.
const CHECKING_EACH_OTHER: &str = "SET ROLE shop;
    CREATE FUNCTION reads(other text) RETURNS bool LANGUAGE plpgsql
        AS $$BEGIN PERFORM pg_sleep(1); EXECUTE format('SELECT FROM public.%I LIMIT 1', other); RETURN true; END$$;
    CREATE TABLE a WITH (fillfactor = 10) AS SELECT id, repeat('x', 500) FROM generate_series(1, 9000) id;
    CREATE TABLE b WITH (fillfactor = 10) AS TABLE a;
    ALTER TABLE a ADD CHECK (id > 1 OR reads('b'));
    ALTER TABLE b ADD CHECK (id > 1 OR reads('a'))";

pub(super) fn trials() -> Vec<Trial> {
    vec![
        on_import("wrongly-parallel-safe", async |it| import_with(it, NOT_PARALLEL_SAFE).await),
        on_import("checks-read-each-other", async |it| import_with(it, CHECKING_EACH_OTHER).await)
            .with_kind("long"),
    ]
}

async fn import_with(importing: &ImportingCluster, objects: &str) -> Result<()> {
    let admin = importing.source.admin();
    admin.sql("postgres", SHOP_AND_OWNER).await?;
    admin.sql("shop", objects).await?;
    request_import(&importing.cluster, &importing.source, "shop", "shop");
    trust(&importing.cluster, "shop");
    // With more jobs, the large tables would be split.
    importing.cluster.change_settings(&json!({"import": {"jobs": 2}}));
    importing.import().await?;
    importing.compare(&Expected::database("shop")).await
}
