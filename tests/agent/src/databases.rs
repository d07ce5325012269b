//! Roles and databases of resources are created by the current leader, reported in the status, and there after a
//! failover.
//!
//! Fails if a leader never reads the Secret, a report misses the status, or the next leader creates a role again.

use std::path::Path;

use api::databases::{FORMAT, Mark, WantedDatabase, WantedObjects, WantedPassword, WantedRole};
use api::names;
use postgres::Session;
use postgres::scram::Verifier;
use serde_json::{Value, json};

use crate::corrections::{change, until};
use crate::crash_scenarios::is;
use crate::objects::{self, CLUSTER};
use crate::test_cluster::TestCluster;

/// The network of this cluster on the loopback.
const NETWORK: u8 = 221;

/// Runs this cluster; returns whether it succeeded.
pub(crate) async fn run(binaries: &Path, major: u16) -> bool {
    let cluster = TestCluster::new(NETWORK, binaries, major).await;
    let outcome = scenario(&cluster).await;
    cluster.report("databases", "made, told and kept", &outcome)
}

async fn scenario(cluster: &TestCluster) -> anyhow::Result<()> {
    change(cluster, &json!({"failover": {"detectionMs": 2000}}));
    cluster.member("pg-0").start();
    until("the first leader", || leads(cluster, "pg-0", None)).await?;
    cluster.member("pg-1").start();
    until("its standby", || leads(cluster, "pg-0", Some("pg-1"))).await?;

    let database = WantedDatabase {
        mark: mark("d"),
        name: "shop".to_owned(),
        owner: "shop".to_owned(),
        owner_uid: Some("r".to_owned()),
        extensions: Vec::new(),
        grants: Vec::new(),
    };
    let mut wanted =
        WantedObjects { format: FORMAT, roles: vec![role("r", "shop")], databases: vec![database] };
    ask(cluster, &wanted, "first");
    let made = json!([{"uid": "d", "digest": "1"}, {"uid": "r", "digest": "1"}]);
    until("the report", || reports(cluster, "pg-0", &made)).await?;
    let session = Session::open_database(&cluster.member("pg-0").layout, "shop", objects::PATIENT).await?;
    // This commit is acknowledged, and so are all earlier ones of the leader.
    session.batch("as a user", "SET synchronous_commit = on; ALTER ROLE shop PASSWORD NULL").await?;
    drop(session);

    cluster.member("pg-0").kill();
    until("the failover", || leads(cluster, "pg-1", None)).await?;
    let kept = json!([{"uid": "d", "digest": "1"}, {"uid": "r", "digest": "1", "otherPassword": true}]);
    until("the new leader's report", || reports(cluster, "pg-1", &kept)).await?;

    // A role that belongs to somebody else is reported, and the others are created nevertheless.
    wanted.roles.push(role("other", "app"));
    ask(cluster, &wanted, "second");
    until("the refusal", || match told(cluster, "pg-1")? {
        Value::Array(all) if all.len() == 3 && all[1]["error"].to_string().contains("exists already") => {
            Ok(())
        }
        other => Err(other.to_string()),
    })
    .await?;
    let log = cluster.member("pg-1").log(true);
    anyhow::ensure!(!log.contains("SCRAM"), "a verifier is in the log");
    Ok(())
}

fn mark(uid: &str) -> Mark {
    Mark { uid: uid.to_owned(), digest: "1".to_owned(), ..Mark::default() }
}

fn role(uid: &str, name: &str) -> WantedRole {
    let verifier = Verifier::new("secret").as_str().to_owned();
    WantedRole {
        mark: mark(uid),
        name: name.to_owned(),
        login: true,
        password: Some(WantedPassword { verifier, generated: true }),
        member_of: Vec::new(),
    }
}

/// Writes the Secret, then its version into the settings, as the operator does.
fn ask(cluster: &TestCluster, wanted: &WantedObjects, version: &str) {
    objects::put_databases_secret(&cluster.api, &serde_json::to_string(wanted).unwrap());
    let mut map = cluster.api.get("configmaps", &names::settings(CLUSTER)).unwrap();
    map["data"][names::DATABASES_KEY] = version.into();
    cluster.api.put("configmaps", map);
}

fn leads(cluster: &TestCluster, leader: &str, standby: Option<&str>) -> Result<(), String> {
    match cluster.record() {
        Some(record) if is(&record, leader, standby) => Ok(()),
        record => Err(format!("{record:?}")),
    }
}

fn reports(cluster: &TestCluster, leader: &str, wanted: &Value) -> Result<(), String> {
    let told = told(cluster, leader)?;
    if told == *wanted { Ok(()) } else { Err(told.to_string()) }
}

/// Returns `status.databases`, or an error while the status does not name this leader.
fn told(cluster: &TestCluster, leader: &str) -> Result<Value, String> {
    let resource = cluster.api.get("postgresclusters", CLUSTER).unwrap_or_default();
    let status = &resource["status"];
    if status["master"] == leader {
        Ok(status["databases"].clone())
    } else {
        Err(format!("{} leads", status["master"]))
    }
}
