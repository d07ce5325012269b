//! A password that was changed by SQL survives a failover, and a changed Secret is applied by the next leader.
//!
//! Fails if a new leader applies an unchanged Secret again, if a Secret that changed while there was no leader is never
//! applied, or if the status does not report a differing password.

use std::path::Path;
use std::time::Duration;

use api::names::ports;
use serde_json::{Value, json};
use tokio_postgres::{Client, Config, NoTls};

use crate::corrections::{change, until};
use crate::crash_scenarios::is;
use crate::objects::{self, CLUSTER};
use crate::test_cluster::TestCluster;

/// Timeout of a login.
const BOUND: Duration = Duration::from_secs(10);
/// The network of this cluster on the loopback.
const NETWORK: u8 = 220;

/// Runs this cluster; returns whether it succeeded.
pub(crate) async fn run(binaries: &Path, major: u16) -> bool {
    let cluster = TestCluster::new(NETWORK, binaries, major).await;
    let outcome = scenario(&cluster).await;
    cluster.report("passwords", "kept and applied", &outcome)
}

async fn scenario(cluster: &TestCluster) -> anyhow::Result<()> {
    let access = json!({"hba": ["hostnossl app app 127.0.0.0/8 scram-sha-256"]});
    change(cluster, &json!({"postgres": access, "failover": {"detectionMs": 2000}}));
    cluster.member("pg-0").start();
    until("the first leader", || leads(cluster, "pg-0", None)).await?;
    cluster.member("pg-1").start();
    until("its standby", || leads(cluster, "pg-0", Some("pg-1"))).await?;
    // The application changes its password itself, and the commit is acknowledged.
    let client = login(cluster, "pg-0", "secret").await?;
    client.batch_execute("ALTER ROLE app PASSWORD 'changed by SQL'").await?;

    cluster.member("pg-0").kill();
    until("the failover", || leads(cluster, "pg-1", None)).await?;
    until("a look at the passwords", || says(cluster, "pg-1", r#""act":"passwords""#)).await?;
    login(cluster, "pg-1", "changed by SQL").await?;
    anyhow::ensure!(login(cluster, "pg-1", "secret").await.is_err(), "the Secret's password works again");
    until("the user is told", || match told(cluster, "pg-1") {
        Some(text) if text.contains("\"app\"") => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await?;

    // Nobody leads while the Secret changes.
    cluster.member("pg-0").start();
    until("the standby's return", || leads(cluster, "pg-1", Some("pg-0"))).await?;
    cluster.member("pg-1").kill();
    objects::put_app_secret(&cluster.api, "changed in the Secret");
    until("the second failover", || leads(cluster, "pg-0", None)).await?;
    until("the new password", || says(cluster, "pg-0", "a Secret was applied")).await?;
    until("the end of the difference", || match told(cluster, "pg-0") {
        None => Ok(()),
        Some(text) => Err(text),
    })
    .await?;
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

/// Whether the record has this leader and this standby.
pub(crate) fn leads(cluster: &TestCluster, leader: &str, standby: Option<&str>) -> Result<(), String> {
    match cluster.record() {
        Some(record) if is(&record, leader, standby) => Ok(()),
        record => Err(format!("{record:?}")),
    }
}

fn says(cluster: &TestCluster, member: &str, text: &str) -> Result<(), String> {
    if cluster.member(member).log(true).contains(text) {
        Ok(())
    } else {
        Err(format!("{text:?} is not in its log"))
    }
}

/// The status's `passwordsDiffer`, if any. While the status names another leader, returns a message that says so.
fn told(cluster: &TestCluster, leader: &str) -> Option<String> {
    let resource = cluster.api.get("postgresclusters", CLUSTER).unwrap_or_default();
    let status = &resource["status"];
    if status["master"] != leader {
        return Some(format!("{} leads", status["master"]));
    }
    let members = status["members"].as_array().into_iter().flatten();
    members.filter_map(|it: &Value| it["passwordsDiffer"].as_str()).map(str::to_owned).next()
}

async fn login(cluster: &TestCluster, member: &str, password: &str) -> anyhow::Result<Client> {
    let mut config = Config::new();
    config.host(cluster.member(member).address.to_string()).port(ports::POSTGRES).connect_timeout(BOUND);
    config.user("app").dbname("app").password(password);
    let (client, connection) = config.connect(NoTls).await?;
    tokio::spawn(async move { drop(connection.await) });
    Ok(client)
}
