//! Tests a join, a failover, a rewind, a backup and a restore on a server where users have set everything
//! that could disturb the sessions of the agent, `pg_rewind` or pgBackRest.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use api::names::ports;
use postgres::Session;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, NoTls};

use super::chain::Recreated;
use super::fixture::BackedUpCluster;
use crate::member::LocalMember;
use crate::objects::LONG_TIMEOUT;
use crate::test_cluster::{WAIT_TIMEOUT, until};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The login trigger waits for standbys on a primary, and fails on a standby.
const IN_POSTGRES: &str = "
    REVOKE CONNECT ON DATABASE postgres FROM PUBLIC;
    CREATE TABLE public.logins (who name);
    CREATE FUNCTION public.note() RETURNS event_trigger LANGUAGE plpgsql SECURITY DEFINER
        AS 'BEGIN INSERT INTO public.logins VALUES (session_user); END';
    CREATE EVENT TRIGGER note ON login EXECUTE FUNCTION public.note();
    ALTER DATABASE postgres SET role = app;
    ALTER DATABASE postgres SET default_transaction_read_only = on;
    ALTER DATABASE postgres SET statement_timeout = 1;
    ALTER DATABASE postgres SET transaction_timeout = 1;
    ALTER DATABASE postgres SET idle_session_timeout = 1;
    ALTER DATABASE postgres SET local_preload_libraries = missing;
    ALTER DATABASE postgres SET session_preload_libraries = missing";

/// Locks the members out, and takes away what releases before agent revision 5 did not give them.
const LOCK_OUT: &str = "
    REVOKE CONNECT ON DATABASE postgres FROM matriarch_replication;
    REVOKE pg_use_reserved_connections FROM matriarch_replication;
    DO $$ DECLARE it name; BEGIN FOR it IN SELECT rolname FROM pg_roles WHERE rolname ~ '^m_' LOOP
        EXECUTE format('ALTER ROLE %1$I NOLOGIN NOREPLICATION; ALTER ROLE %1$I RESET ALL', it);
    END LOOP; END $$";

pub(super) async fn disturb_nothing(cluster: &BackedUpCluster) -> Result<()> {
    let recreated = Recreated::prepare(cluster).await?;
    cluster.change_settings(&json!({
        "postgres": {"parameters": {"default_transaction_isolation": "serializable", "reserved_connections": "5"}},
        "restore": {"checks": [], "skipVerification": false},
    }));
    let first = cluster.member("pg-0");
    let second = cluster.member("pg-1");
    first.start();
    cluster.wait_for_backups(1).await?;
    let session = Session::open(&first.layout, LONG_TIMEOUT).await?;
    let odd = "CREATE DATABASE odd TEMPLATE template0 LOCALE 'C' ENCODING MULE_INTERNAL";
    session.batch("create a database", odd).await?;
    session.batch("change the settings", IN_POSTGRES).await?;

    let mut superuser = Config::new();
    superuser.host_path(first.layout.socket_directory()).user("postgres");
    join_full_server(cluster, first, second, superuser).await?;

    session.batch("lock the members out", LOCK_OUT).await?;
    wait_for_repair(&session).await?;
    cluster.change_settings(&json!({"failover": {"detectionMs": 2000}}));
    wait_for_writes(cluster).await?;
    diverge(&session).await?;
    first.kill();
    cluster.wait_for_roles("the failover", "pg-1", None).await?;
    wait_for_writes(cluster).await?;

    let mut application = Config::new();
    application.host(second.address.to_string()).user("app");
    join_full_server(cluster, second, first, application).await?;
    ensure!(first.log(true).contains("\"rewound\""), "the former primary was cloned instead of rewound");

    cluster.request_backup("second", "incremental");
    cluster.wait_for_backups(2).await?;
    cluster.writer.stop();
    cluster.archive_all("pg-1").await?;
    recreated.lose("restored")?;
    first.start();
    until("the restore", || cluster.status_from("pg-0").map(drop)).await?;
    cluster.wait_for_roles("the restored leader", "pg-0", None).await?;
    cluster.writer.verify_rows(&first.layout, None).await?;
    let session = Session::open(&first.layout, LONG_TIMEOUT).await?;
    let logins: i64 = session.value("count logins", "SELECT count(*) FROM public.logins", &[]).await?;
    ensure!(logins == 0, "the login trigger has run {logins} times");
    Ok(())
}

/// Starts `standby` while a pool takes every connection of `leader` that it can get.
async fn join_full_server(
    cluster: &BackedUpCluster,
    leader: &LocalMember,
    standby: &LocalMember,
    mut pool: Config,
) -> Result<()> {
    pool.port(ports::POSTGRES).dbname("app");
    let mut held = take_free_connections(&pool).await?;
    standby.start();
    let mut joined = std::pin::pin!(async {
        cluster.wait_for_roles("the standby of a full server", &leader.name, Some(&standby.name)).await?;
        wait_for_writes(cluster).await
    });
    loop {
        match tokio::time::timeout(POLL_INTERVAL * 5, &mut joined).await {
            Ok(result) => return result,
            Err(_) => held.extend(take_free_connections(&pool).await?),
        }
    }
}

async fn take_free_connections(pool: &Config) -> Result<Vec<Client>> {
    let mut held = Vec::new();
    loop {
        let (client, connection) = match pool.connect(NoTls).await {
            Err(error) if error.code() == Some(&SqlState::TOO_MANY_CONNECTIONS) => return Ok(held),
            other => other?,
        };
        tokio::spawn(connection);
        held.push(client);
    }
}

async fn wait_for_writes(cluster: &BackedUpCluster) -> Result<()> {
    let wanted = cluster.writer.acknowledged() + 3;
    until("more commits", || {
        (cluster.writer.acknowledged() >= wanted).then_some(()).ok_or_else(|| "they wait".to_owned())
    })
    .await
}

async fn wait_for_repair(session: &Session) -> Result<()> {
    const REPAIRED: &str = "SELECT bool_and(rolcanlogin AND rolreplication AND rolconfig IS NOT NULL)
        AND has_database_privilege('matriarch_replication', 'postgres', 'CONNECT') FROM pg_roles WHERE rolname ~ '^m_'";
    let began = Instant::now();
    while !session.value::<bool>("read the members' roles", REPAIRED, &[]).await? {
        ensure!(began.elapsed() < WAIT_TIMEOUT, "the members' roles are not repaired");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn diverge(session: &Session) -> Result<()> {
    let rows = session.rows("find the walsender", "SELECT pid FROM pg_stat_replication", &[]).await?;
    for pid in rows.iter().filter_map(|row| Pid::from_raw(row.get(0))) {
        kill_process(pid, Signal::STOP)?;
    }
    Ok(session.batch("diverge", "SELECT pg_logical_emit_message(true, 'lost', 'x')").await?)
}
