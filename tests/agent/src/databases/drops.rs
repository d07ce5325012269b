//! Tests that the leader drops a database only if that is still wanted at that moment, and that a stuck drop
//! does not delay new roles.

use anyhow::{Result, ensure};
use api::databases::{FIRST_FORMAT, WantedDatabase, WantedObjects};
use postgres::Session;
use serde_json::json;

use super::{mark, reported, reports, request_objects, role};
use crate::objects;
use crate::test_cluster::{POLL_INTERVAL, TestCluster, WAIT_TIMEOUT, until};

pub(crate) async fn scenario(cluster: &TestCluster) -> Result<()> {
    cluster.writer.stop();
    let member = cluster.member("pg-0");
    member.start_with(&[("RUST_LOG", "info,tokio_postgres=debug".to_owned())]);
    cluster.wait_for_roles("the first leader", "pg-0", None).await?;
    let databases = ["unused", "used"].map(|name| WantedDatabase {
        mark: mark(name),
        name: name.to_owned(),
        owner: "shop".to_owned(),
        ..WantedDatabase::default()
    });
    let mut wanted = WantedObjects {
        format: FIRST_FORMAT,
        roles: vec![role("r", "shop")],
        databases: databases.into(),
        ..WantedObjects::default()
    };
    request(cluster, &mut wanted, "create");
    await_attempt(cluster, "create").await?;
    let observer = Session::open(&member.layout, WAIT_TIMEOUT).await?;
    ensure!(count_databases(&observer).await? == 2, "the databases were not made");
    let mut faults = Vec::new();
    if member.log(true).contains("SCRAM-SHA-256$4096") {
        faults.push("a verifier is in the debug log");
    }

    let client = Session::open_database(&member.layout, "used", WAIT_TIMEOUT).await?;
    cluster.change_settings(&json!({"paused": true}));
    for database in &mut wanted.databases {
        database.mark.drop = true;
    }
    request(cluster, &mut wanted, "paused");
    await_attempt(cluster, "paused").await?;
    if count_databases(&observer).await? < 2 {
        faults.push("a paused cluster has dropped a database");
    }

    // Once `unused` is gone, the leader works on a list that still has the drop of `used`.
    request(cluster, &mut wanted, "resumed");
    cluster.change_settings(&json!({"paused": false}));
    let first_drop = async {
        while count_databases(&observer).await? == 2 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(WAIT_TIMEOUT, first_drop).await??;
    wanted.databases.clear();
    objects::put_databases_secret(&cluster.api, &serde_json::to_string(&wanted)?);
    drop(client);
    // The databases leave the report only after the attempt that had their drops.
    let only_role = json!([{"uid": "r", "digest": "resumed"}]);
    until("the next attempt", || reports(cluster, "pg-0", &only_role)).await?;
    if count_databases(&observer).await? == 0 {
        faults.push("a withdrawn drop was carried out");
    }
    ensure!(faults.is_empty(), "{faults:?}");
    Box::pin(add_role_beside_stuck_drop(cluster, wanted)).await
}

/// The leader tries a refused drop again after each change of the list. The next change must end that wait.
async fn add_role_beside_stuck_drop(cluster: &TestCluster, mut wanted: WantedObjects) -> Result<()> {
    const IS_WAITING: &str = "SELECT EXISTS (SELECT FROM pg_stat_activity
                               WHERE pid <> pg_backend_pid() AND query LIKE '%AND backend_type = _client backend_)')";
    // A wait that runs to its end is logged as a refusal.
    let count_refusals = || cluster.member("pg-0").log(true).matches(r#""resource":"stuck""#).count();
    let (name, owner) = ("stuck".to_owned(), "shop".to_owned());
    wanted.databases.push(WantedDatabase { mark: mark("stuck"), name, owner, ..WantedDatabase::default() });
    request(cluster, &mut wanted, "one more");
    await_attempt(cluster, "one more").await?;
    let _client = Session::open_database(&cluster.member("pg-0").layout, "stuck", WAIT_TIMEOUT).await?;
    wanted.databases[0].mark.drop = true;
    request(cluster, &mut wanted, "refused");
    await_attempt(cluster, "refused").await?;

    request(cluster, &mut wanted, "again");
    await_attempt(cluster, "again").await?;
    let before = count_refusals();
    ensure!(before > 0, "the first refusal is not in the log");
    let observer = Session::open(&cluster.member("pg-0").layout, WAIT_TIMEOUT).await?;
    let second_wait = async {
        while !observer.value::<bool>("find the leader's wait", IS_WAITING, &[]).await? {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(WAIT_TIMEOUT, second_wait).await??;
    wanted.roles.push(role("s", "new"));
    request(cluster, &mut wanted, "new role");
    await_attempt(cluster, "new role").await?;
    ensure!(count_refusals() == before, "the new role has waited until the drop was refused again");
    Ok(())
}

/// The role's digest shows in the report which version the leader has worked on.
fn request(cluster: &TestCluster, wanted: &mut WantedObjects, version: &str) {
    version.clone_into(&mut wanted.roles[0].mark.digest);
    request_objects(cluster, wanted, version);
}

async fn await_attempt(cluster: &TestCluster, version: &str) -> Result<()> {
    until(version, || {
        let report = reported(cluster, "pg-0")?;
        if report[0]["digest"] == version { Ok(()) } else { Err(report.to_string()) }
    })
    .await
}

async fn count_databases(session: &Session) -> Result<i64> {
    const QUERY: &str = "SELECT count(*) FROM pg_database WHERE datname IN ('unused', 'used')";
    Ok(session.value("count the databases", QUERY, &[]).await?)
}
