//! A write in a simple Query gives the same answers through the proxy as on a direct connection.

use anyhow::{Result, ensure};

use super::commits::wait_for_waits;
use super::fixture::ProxiedCluster;
use super::raw_client::{RawClient, Security, query};

/// Each of these queries but the definitions would notice the extended protocol.
const SCRIPT: [&str; 16] = [
    "CREATE TABLE ruled (x int); CREATE TABLE audited (x int); CREATE TABLE audit (query text NOT NULL)",
    "CREATE RULE echo AS ON INSERT TO ruled DO ALSO SELECT NEW.x",
    "INSERT INTO ruled VALUES (1)",
    "CREATE VIEW above AS TABLE ruled",
    "INSERT INTO above VALUES (2)",
    "CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN INSERT INTO audit VALUES (current_query()); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER note AFTER INSERT ON audited INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION note()",
    "INSERT INTO audited VALUES (3)",
    "TABLE audit",
    "UPDATE pg_settings SET setting = '9000' WHERE name = 'work_mem'",
    "SELECT count(*), random() < 2 FROM pg_cursors",
    "SELECT count(*), random() < 2 FROM pg_prepared_statements",
    "PREPARE fourth AS INSERT INTO ruled VALUES (4)",
    "EXECUTE fourth",
    "ALTER TABLE ruled RENAME TO renamed",
    "INSERT INTO renamed VALUES (5)",
    "DROP TABLE renamed, audited, audit CASCADE; DROP FUNCTION note",
];

pub(super) async fn a_write_gives_what_it_gives_directly(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start().await?;
    let mut direct = RawClient::logged_in(cluster, cluster.direct()?, Security::Tls).await?;
    let mut expected = Vec::new();
    for sql in SCRIPT {
        expected.push(direct.run(sql).await?.rows());
    }
    let mut proxied = cluster.session(0, &[]).await?;
    for (sql, expected) in SCRIPT.into_iter().zip(expected) {
        let rows = proxied.run(sql).await?.rows();
        ensure!(rows == expected, "{sql}: {rows:?} instead of {expected:?}");
    }

    proxied.run(SCRIPT[0]).await?;
    proxied.run(SCRIPT[1]).await?;
    proxied.run("SELECT 1").await?;
    Box::pin(execute_after_many_names(cluster)).await?;

    // Such a write has no ticket, so it must not run again on the next primary.
    direct.run("BEGIN; LOCK ruled").await?;
    let admin = cluster.admin().await?;
    let kill = async {
        wait_for_waits(&admin, "relation", 1).await?;
        cluster.kill_leader();
        Ok(())
    };
    proxied.send(&query(SCRIPT[2])).await?;
    let (last, ()) = tokio::try_join!(proxied.read_to_end(), kill)?;
    ensure!(last.sqlstate() == "08007", "{last:?}");
    Ok(())
}

/// A session notes 4096 names, and forgets none while it has a prepared statement. `ruled` comes too late for that.
async fn execute_after_many_names(cluster: &ProxiedCluster) -> Result<()> {
    let mut proxied = cluster.session(0, &[]).await?;
    proxied.run("PREPARE early AS SELECT 1").await?;
    for batch in 0..3 {
        let columns: Vec<_> = (0..1500).map(|column| format!("1 AS c{batch}_{column}")).collect();
        proxied.run(&format!("SELECT {}", columns.join(", "))).await?;
    }
    proxied.run("PREPARE late AS INSERT INTO ruled VALUES (6)").await?;
    let answers = proxied.run("EXECUTE late").await?;
    ensure!(answers.body(b'D').is_some(), "the rule's row is missing: {answers:?}");
    Ok(())
}
