//! Tests that the leader reports one more role and database before it looks at the others, and that it still
//! looks at them afterwards.

use anyhow::{Result, ensure};
use api::databases::{FORMAT, WantedDatabase, WantedObjects};
use postgres::Session;
use serde_json::Value;

use super::{mark, reported, request_objects, role};
use crate::objects::{CLUSTER, LONG_TIMEOUT};
use crate::test_cluster::{TestCluster, until};

const NEIGHBOURS: usize = 20;

pub(crate) async fn scenario(cluster: &TestCluster) -> Result<()> {
    cluster.writer.stop();
    cluster.start_first().await?;
    let names: Vec<String> = (0..NEIGHBOURS).map(|number| format!("n{number}")).collect();
    let roles = names.iter().map(|name| role(name, name)).collect();
    let mut wanted = WantedObjects { format: FORMAT, roles, ..WantedObjects::default() };
    request_objects(cluster, &wanted, "neighbours");
    await_report(cluster, (NEIGHBOURS, 0)).await?;

    // From now on, the report shows which neighbours the leader has applied again.
    let session = Session::open(&cluster.member("pg-0").layout, LONG_TIMEOUT).await?;
    for name in &names {
        session.batch("as a user", &format!("ALTER ROLE {name} PASSWORD NULL")).await?;
    }
    wanted.roles.push(role("r", "shop"));
    let (name, owner) = ("shop".to_owned(), "shop".to_owned());
    wanted.databases.push(WantedDatabase { mark: mark("d"), name, owner, ..WantedDatabase::default() });
    request_objects(cluster, &wanted, "one more");
    await_report(cluster, (NEIGHBOURS + 2, NEIGHBOURS)).await?;

    let versions = cluster.api.versions("postgresclusters", CLUSTER);
    let mut counts = versions.iter().map(|version| count(&version["status"]["databases"]));
    let first = counts.find(|(applied, _)| *applied == NEIGHBOURS + 2);
    ensure!(
        first == Some((NEIGHBOURS + 2, 0)),
        "the new objects have waited for their neighbours: {first:?}"
    );
    Ok(())
}

/// The number of objects without an error, and of roles whose password SQL has changed.
fn count(report: &Value) -> (usize, usize) {
    let all = || report.as_array().into_iter().flatten();
    let applied = all().filter(|it| it["error"].is_null()).count();
    (applied, all().filter(|it| it["otherPassword"] == true).count())
}

async fn await_report(cluster: &TestCluster, counts: (usize, usize)) -> Result<()> {
    until("the report", || {
        let report = reported(cluster, "pg-0")?;
        if count(&report) == counts { Ok(()) } else { Err(report.to_string()) }
    })
    .await
}
