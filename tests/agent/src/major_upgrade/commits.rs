//! Commits that the stop of an upgrade interrupts get their true outcome from the new version, through a proxy.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use libtest_mimic::Trial;
use rustix::process::{Pid, test_kill_process};
use serde_json::json;

use super::faults::BEGIN;
use super::fixture::{REMOVE_NEWER_OPTIONS, UpgradingCluster, session};
use crate::member::LocalMember;
use crate::proxy::clients::{SqlClient, sqlstate};
use crate::proxy::commits::wait_for_waits;
use crate::proxy::fixture::{ProxiedCluster, eventually};
use crate::suite::{trial, unless_hanging};

/// On the old version, the commit of a row waits while `gate` lists it. A lock would not do, because the stop may
/// end its holder first.
const TABLES: &str = "
    CREATE TABLE slow (x int);
    CREATE TABLE gate AS SELECT generate_series(1, 4) AS x, current_setting('server_version_num') AS closed_on;
    CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        WHILE EXISTS (SELECT FROM gate WHERE x = NEW.x AND closed_on = current_setting('server_version_num')) LOOP
            PERFORM pg_sleep(0.1);
        END LOOP;
        RETURN NULL;
    END $$;
    CREATE CONSTRAINT TRIGGER pass AFTER INSERT ON slow INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pass()";
const ROWS: &str = "SELECT string_agg(x::text, ',' ORDER BY x) FROM slow";
const MAJOR: &str = "SELECT current_setting('server_version_num')::int / 10000";
const VERDICT: &str = "told a proxy what has become of a commit in flight";

pub(super) fn in_flight() -> Trial {
    let trial = trial("major-upgrade::commits-in-flight", async |binaries| {
        let upgrading = UpgradingCluster::new(binaries, 2).await;
        let proxied = ProxiedCluster::around(Arc::clone(&upgrading.cluster), binaries);
        let test = Box::pin(clients_get_the_true_outcome(&upgrading, &proxied));
        unless_hanging(test).await.inspect_err(|_| proxied.print_logs())
    });
    trial.with_kind("long upgrades")
}

async fn clients_get_the_true_outcome(upgrading: &UpgradingCluster, proxied: &ProxiedCluster) -> Result<()> {
    // Only without the guard does the stop end a session between its commit and its answer every time.
    proxied.members.iter().for_each(LocalMember::remove_commit_guard);
    upgrading.start().await?;
    proxied.members.iter().for_each(LocalMember::install_commit_guard);
    let owner = SqlClient::connect(proxied.direct()?, "app").await?;
    owner.batch_execute(TABLES).await?;
    upgrading.execute(REMOVE_NEWER_OPTIONS).await?;
    proxied.start_proxy(0, &["--hold-timeout-ms=300000"]).await?;

    let wait_for_replay = "SET synchronous_commit = remote_apply";
    let committed_block = client(proxied, &[wait_for_replay, "BEGIN", "INSERT INTO slow VALUES (1)"]).await?;
    let committed_single = client(proxied, &[wait_for_replay]).await?;
    let aborted_block = client(proxied, &["BEGIN", "INSERT INTO slow VALUES (3)"]).await?;
    let aborted_single = client(proxied, &[]).await?;
    let lowered = client(proxied, &["SET synchronous_commit = off", "INSERT INTO slow VALUES (5)"]).await?;

    let (first, second, third, fourth, ()) = tokio::try_join!(
        commit(&committed_block),
        committed_single.text("INSERT INTO slow VALUES (2) RETURNING x"),
        commit(&aborted_block),
        aborted_single.text("INSERT INTO slow VALUES (4) RETURNING x"),
        Box::pin(upgrade_during_commits(upgrading, &owner)),
    )?;
    let outcomes = [first, second, third, fourth];
    ensure!(outcomes == ["00000", "2", "40001", "4"], "{outcomes:?}");
    let verdicts: usize = proxied.members.iter().map(|it| it.log(true).matches(VERDICT).count()).sum();
    ensure!(verdicts >= outcomes.len(), "only {verdicts} commits have needed a verdict");

    let major = upgrading.record().upgraded.context("no upgrade is recorded")?.major.to_string();
    for (row, client) in
        (1..=5).zip([&committed_block, &committed_single, &aborted_block, &aborted_single, &lowered])
    {
        let rows = client.text(ROWS).await.with_context(|| format!("the session of row {row}"))?;
        ensure!(rows == "1,2,4,5", "{rows}");
        ensure!(client.text(MAJOR).await? == major);
    }
    ensure!(lowered.text("SHOW synchronous_commit").await? == "off");
    ensure!(aborted_block.text("INSERT INTO slow VALUES (3) RETURNING x").await? == "3");
    Ok(())
}

/// At the stop, rows 1 and 2 are committed and wait for the standby's replay. Rows 3 and 4 are still at the gate.
async fn upgrade_during_commits(upgrading: &UpgradingCluster, owner: &SqlClient) -> Result<()> {
    let leader = upgrading.leader()?;
    let standby = upgrading.cluster.members.iter().find(|it| it.name != leader.name).context("no standby")?;
    wait_for_waits(owner, "PgSleep", 4).await?;
    let backends = owner.query("SELECT pid FROM pg_locks WHERE relation = 'slow'::regclass", &[]).await?;
    let backends: Vec<_> = backends.iter().filter_map(|row| Pid::from_raw(row.get(0))).collect();

    let begin = BEGIN.hold(upgrading, leader);
    upgrading.request(&json!({}));
    let held = upgrading.wait_for("the pause begins", || begin.try_recv().ok()).await?;
    session(standby).await?.batch("pause", "SELECT pg_wal_replay_pause()").await?;
    owner.batch_execute("DELETE FROM gate WHERE x <= 2").await?;
    let waiting = "SELECT count(DISTINCT pid) FROM pg_stat_activity JOIN pg_locks USING (pid)
        WHERE wait_event = 'SyncRep' AND relation = 'slow'::regclass";
    eventually("two commits wait for replay", async || Ok(owner.text(waiting).await? == "2")).await?;
    drop(held);

    let have_ended = || backends.iter().all(|pid| test_kill_process(*pid).is_err());
    upgrading.until("the stop ends the commits", have_ended).await?;
    session(standby).await?.batch("resume", "SELECT pg_wal_replay_resume()").await?;
    upgrading.verify_on_new_version().await
}

async fn client(proxied: &ProxiedCluster, statements: &[&str]) -> Result<SqlClient> {
    let client = proxied.client().await?;
    for sql in statements {
        client.batch_execute(sql).await?;
    }
    Ok(client)
}

/// Returns the SQLSTATE.
async fn commit(client: &SqlClient) -> Result<String> {
    sqlstate(client.batch_execute("COMMIT").await.map_err(Into::into))
}
