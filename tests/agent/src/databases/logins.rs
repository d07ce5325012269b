//! Tests that every member keeps teams out of other databases, and that deleted roles cannot log in.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use api::databases::{FORMAT, Namespaces, WantedDatabase, WantedObjects, WantedRole};
use api::names::ports;
use postgres::Session;
use serde_json::json;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, NoTls};

use super::{mark, reports, request_objects, role};
use crate::objects::{LONG_TIMEOUT, NAMESPACE};
use crate::test_cluster::{TestCluster, WAIT_TIMEOUT, until};

const MEMBERS: [&str; 2] = ["pg-0", "pg-1"];

/// Each team has a role of its name, whose resource has that name as its UID.
pub(crate) fn list_of(teams: &[&str]) -> WantedObjects {
    let namespaces = Namespaces {
        cluster: NAMESPACE.to_owned(),
        allowed: ["a", "b"].map(str::to_owned).into(),
        of_resources: teams.iter().map(|team| ((*team).to_owned(), (*team).to_owned())).collect(),
        ..Namespaces::default()
    };
    let roles = teams.iter().map(|team| WantedRole { connection_limit: None, ..role(team, team) }).collect();
    WantedObjects { format: FORMAT, roles, namespaces: Some(namespaces), ..WantedObjects::default() }
}

pub(crate) async fn login(
    cluster: &TestCluster,
    member: &str,
    (role, password): (&str, &str),
    database: &str,
) -> Result<Client, tokio_postgres::Error> {
    let mut config = Config::new();
    config
        .host(cluster.member(member).address.to_string())
        .port(ports::POSTGRES)
        .connect_timeout(LONG_TIMEOUT);
    let (client, connection) = config.user(role).password(password).dbname(database).connect(NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// Waits until the role gets in, or until the server refuses it for who it is.
async fn expect(
    cluster: &TestCluster,
    member: &str,
    (role, database): (&str, &str),
    enters: bool,
) -> Result<()> {
    let began = Instant::now();
    loop {
        match login(cluster, member, (role, ""), database).await {
            Ok(_) if enters => return Ok(()),
            Err(error) if !enters && error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION) => {
                return Ok(());
            }
            other => ensure!(began.elapsed() < WAIT_TIMEOUT, "{role} in {database} on {member}: {other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

pub(crate) async fn scenario(cluster: &TestCluster) -> Result<()> {
    let access = json!({"hba": ["hostnossl all all 127.0.0.0/8 trust"]});
    cluster.change_settings(&json!({"postgres": access}));
    cluster.start_both().await?;
    let mut wanted = list_of(&["a", "b"]);
    let (name, owner) = ("cards".to_owned(), "a".to_owned());
    wanted.databases.push(WantedDatabase { mark: mark("cards"), name, owner, ..WantedDatabase::default() });
    wanted.namespaces.get_or_insert_default().of_resources.insert("cards".to_owned(), "a".to_owned());
    request_objects(cluster, &wanted, "first");
    let made = json!(["a", "b", "cards"].map(|uid| json!({"uid": uid, "digest": "1"})));
    until("the report", || reports(cluster, "pg-0", &made)).await?;
    login(cluster, "pg-0", ("a", ""), "cards").await?;
    ensure!(
        login(cluster, "pg-0", ("b", ""), "cards").await.is_err(),
        "team b enters the database of team a"
    );
    expect(cluster, "pg-1", ("a", "cards"), true).await?;
    for member in MEMBERS {
        expect(cluster, member, ("b", "cards"), false).await?;
        expect(cluster, member, ("b", "app"), false).await?;
    }
    let session = Session::open(&cluster.member("pg-0").layout, LONG_TIMEOUT).await?;
    session.batch("grant by SQL", "GRANT CONNECT ON DATABASE app TO b").await?;
    let mut sessions = Vec::new();
    for member in MEMBERS {
        expect(cluster, member, ("b", "app"), true).await?;
        sessions.push(login(cluster, member, ("b", ""), "app").await?);
    }

    request_objects(cluster, &list_of(&["a"]), "second");
    for member in MEMBERS {
        expect(cluster, member, ("b", "app"), false).await?;
    }
    until("the end of the deleted role's sessions", || {
        sessions.iter().all(Client::is_closed).then_some(()).ok_or_else(|| "one is open".to_owned())
    })
    .await?;

    // The next leader gets a list that lacks the other role, but is not complete.
    let mut incomplete = list_of(&[]);
    incomplete.namespaces.get_or_insert_default().incomplete = true;
    cluster.wait_for_roles("a standby that can take over", "pg-0", Some("pg-1")).await?;
    cluster.member("pg-0").kill();
    request_objects(cluster, &incomplete, "third");
    cluster.change_settings(&json!({"failover": {"detectionMs": 2000}}));
    cluster.wait_for_roles("the failover", "pg-1", None).await?;
    expect(cluster, "pg-1", ("app", "app"), true).await?;
    ensure!(login(cluster, "pg-1", ("a", ""), "app").await.is_err(), "the new leader lets team a in");
    // A complete list would have closed the role by then.
    tokio::time::sleep(Duration::from_secs(7)).await;
    login(cluster, "pg-1", ("a", ""), "cards").await?;
    request_objects(cluster, &list_of(&[]), "fourth");
    expect(cluster, "pg-1", ("a", "cards"), false).await
}
