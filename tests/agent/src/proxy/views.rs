//! Views that call `set_config` and `pg_notify` themselves, in a pool and through a failover.

use anyhow::{Result, ensure};

use super::clients::{SqlClient, sqlstate};
use super::commits::wait_for_waits;
use super::fixture::{ProxiedCluster, eventually};

const TENANT: &str = "SELECT concat(current_setting('app.tenant', true))";
const ENTERING: &str = "CREATE VIEW entering AS SELECT set_config('app.tenant', 'a', false)";
const LATE: &str = "CREATE VIEW late AS SELECT set_config('app.tenant', 'late', false)";
const VISITING: &str = "CREATE TABLE visits (x int);
    CREATE FUNCTION visit() RETURNS int LANGUAGE sql AS 'INSERT INTO visits VALUES (1) RETURNING x';
    CREATE VIEW visiting AS SELECT visit()";
const HERALD: &str =
    "CREATE TABLE gate (); CREATE VIEW herald AS SELECT pg_notify('news', '')::text FROM gate";

pub(super) async fn their_effects_are_neither_lost_nor_shared(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start().await?;
    cluster.start_proxy(1, &["--pool-size=1"]).await?;
    let (mut first, mut second) = (cluster.session(1, &[]).await?, cluster.session(1, &[]).await?);
    let (admin, owner) = (cluster.admin().await?, SqlClient::connect(cluster.direct()?, "app").await?);

    // The first client reads a view before any scan has found it. A definition through the other proxy brings one.
    owner.batch_execute(LATE).await?;
    first.run("TABLE late").await?;
    let carried = cluster.client().await?;
    carried.batch_execute(ENTERING).await?;
    let reader = tokio::sync::Mutex::new(&mut second);
    eventually("a reset after the scan", async || Ok(reader.lock().await.text(TENANT).await?.is_empty()))
        .await?;

    first.run("TABLE entering").await?;
    ensure!(second.text(TENANT).await?.is_empty(), "the setting has reached another client");
    ensure!(first.text(TENANT).await? == "a", "the setting is lost in the pool");
    carried.batch_execute("TABLE entering").await?;
    carried.batch_execute("SELECT 1").await?;

    // No scan has found that this view writes, so the guard stops the first `COMMIT`, and the second waits for its ticket.
    let (mut simple, mut extended) = (cluster.session(0, &[]).await?, cluster.session(0, &[]).await?);
    owner.batch_execute(VISITING).await?;
    for sql in ["BEGIN", "TABLE visiting", "COMMIT"] {
        simple.run(sql).await?;
        extended.bind(sql, &[]).await?;
    }
    ensure!(owner.text("SELECT count(*) FROM visits").await? == "2", "a write by a view is lost");

    // Only the scan on the next primary finds this view, so the proxy cannot know whether its read has notified.
    let herald = cluster.client().await?;
    owner.batch_execute(HERALD).await?;
    owner.batch_execute("BEGIN; LOCK gate").await?;
    let kill = async {
        wait_for_waits(&admin, "relation", 1).await?;
        cluster.kill_leader();
        Ok(())
    };
    let read = async { sqlstate(herald.batch_execute("TABLE herald").await.map_err(Into::into)) };
    let (error, ()) = tokio::try_join!(read, kill)?;
    ensure!(error == "08007", "{error} for a read that may have notified");
    ensure!(
        carried.text(TENANT).await? == "a" && first.text(TENANT).await? == "a",
        "the setting is not carried"
    );
    ensure!(second.text(TENANT).await?.is_empty());
    Ok(())
}
