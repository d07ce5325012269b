//! What a member shows of an import while it runs, and what stays of it.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Result, ensure};
use libtest_mimic::Trial;
use serde_json::json;

use super::brake::{Brake, wait_for_status};
use super::endpoint::Endpoint;
use super::fixture::{ImportingCluster, PASSWORD_SECRET, on_import};
use crate::objects::put_secret;
use crate::test_cluster::until;

/// Every secret of this test contains this word, which no escaping changes.
const MARK: &str = "hush4711";
const SECRETS: &str = "
    ALTER ROLE shop SUPERUSER PASSWORD 'login-hush4711';
    ALTER ROLE reporter SET app.token = 'setting-hush4711';
    CREATE FOREIGN DATA WRAPPER far;
    CREATE SERVER far FOREIGN DATA WRAPPER far;
    CREATE USER MAPPING FOR shop SERVER far OPTIONS (password 'mapping-hush4711');
    CREATE UNLOGGED TABLE unlogged AS SELECT 1 AS id";
const SETTINGS: &str = "SELECT current_setting('fsync'), current_setting('full_page_writes'),
    current_setting('wal_level'), current_setting('max_worker_processes'), current_setting('autovacuum')";

pub(super) fn trials() -> Vec<Trial> {
    vec![on_import("secrets-and-durability", secrets_and_durability)]
}

async fn secrets_and_durability(importing: &ImportingCluster) -> Result<()> {
    let (cluster, brake) = (&importing.cluster, Brake::in_shop(importing).await?);
    let member = cluster.member("pg-0");
    importing.source.admin().sql("shop", SECRETS).await?;
    put_secret(&cluster.api, PASSWORD_SECRET, &[("password", "login-hush4711")]);
    cluster.change_settings(&json!({"postgres": {"parameters": {"log_statement": "ddl"}}}));
    member.start();
    tokio::select! {
        copying = wait_for_status(cluster, json!({"phase": "Rows"})) => copying?,
        failed = importing.wait_for_import() => failed?,
    }
    let (server, file) = (Endpoint::superuser_of(member), member.tls().join("import/pgpass"));
    ensure!(server.sql("postgres", SETTINGS).await? == "off|off|minimal|4|off");
    ensure!(
        fs::read_to_string(&file)?.contains(MARK) && file.metadata()?.permissions().mode() & 0o777 == 0o600
    );
    let processes = member.arguments_and_environments();
    ensure!(processes.contains("psql") && processes.contains("pgpass"), "{processes}");

    brake.release();
    importing.wait_for_import().await?;
    let (log, status) = (member.log(true), cluster.status().to_string());
    ensure!(!file.exists() && !member.layout.import_work().exists(), "files stay");
    for line in [&processes, &log, &status].into_iter().flat_map(|text| text.lines()) {
        ensure!(!line.contains(MARK) && !line.contains("SCRAM-SHA-256$"), "a secret shows: {line}");
    }
    ensure!(server.sql("postgres", SETTINGS).await? == "on|on|replica|4|on");
    ensure!(
        server.sql("shop", "SELECT id, umoptions FROM public.unlogged, pg_user_mapping").await?
            == "1|{password=mapping-hush4711}"
    );

    // The control case: with the spec's parameters, such a statement is logged.
    server.sql("shop", "ALTER USER MAPPING FOR shop SERVER far OPTIONS (SET password 'hush4711')").await?;
    until("the statement", || member.log(true).contains(MARK).then_some(()).ok_or_else(String::new)).await?;

    let steps = cluster.steps.last(10_000);
    let flush = steps.iter().rposition(|step| step.contains("flushed"));
    let identifier = steps.iter().position(|step| step.ends_with("promised systemIdentifier"));
    ensure!(flush.is_some() && flush < identifier, "{steps:#?}");
    Ok(())
}
