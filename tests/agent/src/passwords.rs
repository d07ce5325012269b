//! Tests that a password changed by SQL survives a failover, and that a new leader applies a changed Secret.
//!
//! The test fails if:
//! - a new leader applies an unchanged Secret again;
//! - the Secret changes while there is no leader, and the change is never applied;
//! - the status does not report that a password differs from its Secret.

use std::time::Duration;

use api::names::ports;
use serde_json::json;
use tokio_postgres::{Client, Config, NoTls};

use crate::objects;
use crate::test_cluster::{TestCluster, until};

const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn scenario(cluster: &TestCluster) -> anyhow::Result<()> {
    let access = json!({"hba": ["hostnossl app app 127.0.0.0/8 scram-sha-256"]});
    cluster.change_settings(&json!({"postgres": access, "failover": {"detectionMs": 2000}}));
    cluster.start_both().await?;
    let client = login(cluster, "pg-0", "secret").await?;
    client.batch_execute("ALTER ROLE app PASSWORD 'changed by SQL'").await?;

    cluster.member("pg-0").kill();
    cluster.wait_for_roles("the failover", "pg-1", None).await?;
    until("the check of the passwords", || has_logged(cluster, "pg-1", r#""act":"passwords""#)).await?;
    login(cluster, "pg-1", "changed by SQL").await?;
    anyhow::ensure!(login(cluster, "pg-1", "secret").await.is_err(), "the Secret's password works again");
    until("the report of the difference", || match passwords_differ(cluster, "pg-1")? {
        Some(text) if text.contains("\"app\"") => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await?;

    // Bring back the standby, kill the leader, and change the Secret while there is no leader.
    cluster.member("pg-0").start();
    cluster.wait_for_roles("the standby's return", "pg-1", Some("pg-0")).await?;
    cluster.member("pg-1").kill();
    objects::put_app_secret(&cluster.api, "changed in the Secret");
    cluster.wait_for_roles("the second failover", "pg-0", None).await?;
    until("the new password", || has_logged(cluster, "pg-0", "a Secret was applied")).await?;
    until("the end of the difference", || passwords_differ(cluster, "pg-0")?.map_or(Ok(()), Err)).await?;
    login(cluster, "pg-0", "changed in the Secret").await?;
    anyhow::ensure!(
        login(cluster, "pg-0", "changed by SQL").await.is_err(),
        "the former password still works"
    );
    for member in &cluster.members {
        let log = member.log(true);
        anyhow::ensure!(
            !log.contains("changed in the Secret"),
            "a password is in the log of {}",
            member.name
        );
    }
    Ok(())
}

fn has_logged(cluster: &TestCluster, member: &str, text: &str) -> Result<(), String> {
    if cluster.member(member).log(true).contains(text) {
        Ok(())
    } else {
        Err(format!("{text:?} is not in its log"))
    }
}

/// The first `passwordsDiffer` of any member in the status. Fails while the status does not name `leader`.
fn passwords_differ(cluster: &TestCluster, leader: &str) -> Result<Option<String>, String> {
    let status = cluster.status_from(leader)?;
    let mut members = status["members"].as_array().into_iter().flatten();
    Ok(members.find_map(|it| it["passwordsDiffer"].as_str()).map(str::to_owned))
}

async fn login(cluster: &TestCluster, member: &str, password: &str) -> anyhow::Result<Client> {
    let mut config = Config::new();
    config
        .host(cluster.member(member).address.to_string())
        .port(ports::POSTGRES)
        .connect_timeout(LOGIN_TIMEOUT);
    config.user("app").dbname("app").password(password);
    let (client, connection) = config.connect(NoTls).await?;
    tokio::spawn(async move { drop(connection.await) });
    Ok(client)
}
