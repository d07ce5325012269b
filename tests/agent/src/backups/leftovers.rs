//! Creates a cluster again with a manifest that would give it less than its backups hold, or that would let it
//! disturb its original.

use std::fs;

use anyhow::ensure;
use postgres::Session;
use serde_json::{Value, json};

use super::chain::Recreated;
use super::fixture::{BackedUpCluster, PREFIX, copy_directory};
use crate::objects::{CLUSTER_UID, LONG_TIMEOUT};
use crate::test_cluster::until;

const WAY_OUT: &str = "matriarch.dev/ignore-backups=";

fn use_restore(cluster: &BackedUpCluster, restore: &Value) {
    cluster.change_settings(&json!({"restore": {"optional": null, "clusterUid": null, "target": null}}));
    cluster.change_settings(&json!({"restore": restore}));
}

pub(super) async fn no_new_database_beside_backups(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    let it = Recreated::prepare(cluster).await?;
    cluster.change_settings(&json!({"restore": null}));
    it.live("0").await?;
    it.lose("second")?;
    let way_out = format!("{WAY_OUT}{CLUSTER_UID}");
    it.expect_refusal(&["would begin empty", "optional: true", &way_out]).await?;
    let import =
        json!({"host": "127.0.0.1", "user": "shop", "passwordSecret": {"name": "gone", "key": "pw"}});
    cluster.change_settings(&json!({"import": import}));
    it.expect_refusal(&["would import", &way_out]).await?;

    let mut repository = cluster.store.repository(PREFIX);
    repository["s3"]["bucket"] = json!("missing");
    cluster.change_settings(
        &json!({"import": null, "ignoreBackups": CLUSTER_UID, "backup": {"repositories": [repository]}}),
    );
    cluster.member("pg-0").start();
    cluster.wait_for_words(&["until the repository main shows", "404"]).await?;
    cluster.use_prefix(PREFIX);
    cluster.wait_for_backups(1).await?;
    let rows = cluster.query("pg-0", "SELECT count(*)::text FROM public.kept").await?;
    ensure!(rows == "1", "the new database has {rows} rows");
    Ok(())
}

pub(super) async fn restore_is_not_repeated_unasked(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    let it = Recreated::prepare(cluster).await?;
    let go_back = |name| use_restore(cluster, &json!({"clusterUid": CLUSTER_UID, "target": {"name": name}}));
    it.live("0").await?;
    cluster.query("pg-0", "SELECT pg_create_restore_point('early')::text").await?;
    cluster.query("pg-0", "SELECT public.keep()").await?;
    cluster.query("pg-0", "SELECT pg_create_restore_point('late')::text").await?;
    cluster.archive_all("pg-0").await?;
    it.lose("second")?;
    go_back("early");
    it.live("0,1").await?;

    it.lose("third")?;
    it.expect_refusal(&["was carried out before", &format!("{WAY_OUT}second")]).await?;
    cluster.change_settings(&json!({"ignoreBackups": "second"}));
    it.live("0,1").await?;

    // The annotation has stayed in the manifest.
    it.lose("fourth")?;
    it.expect_refusal(&[&format!("{WAY_OUT}third")]).await?;
    go_back("late");
    it.live("0,1,2").await?;

    // The user has deleted the directories that showed where the newest one comes from.
    it.lose("fifth")?;
    use_restore(cluster, &json!({"clusterUid": "fourth"}));
    it.live("0,1,2,3").await?;
    it.lose("sixth")?;
    fs::remove_dir_all(it.directory("fourth"))?;
    go_back("late");
    it.expect_refusal(&["may have been carried out before", &format!("{WAY_OUT}fifth")]).await?;

    // The directory to restore can be read, but the repository has too many entries to be searched.
    for number in 0..1000 {
        fs::write(it.directory(&format!("other-{number}")), "")?;
    }
    cluster.member("pg-0").start();
    cluster.wait_for_words(&["until the repository main shows", &format!("{WAY_OUT}all")]).await?;
    // A restore in place gets this value too.
    cluster.change_settings(&json!({"ignoreBackups": "all"}));
    cluster.wait_for_backups(1).await?;
    let rows = cluster.query("pg-0", "SELECT count(*)::text FROM public.kept").await?;
    ensure!(rows == "3", "the restored database has {rows} rows");
    Ok(())
}

pub(super) async fn stale_repository_is_not_complete(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    let it = Recreated::prepare(cluster).await?;
    let mut offsite = cluster.store.repository("offsite");
    offsite["name"] = json!("offsite");
    let use_offsite = |offsite: &Value| {
        let repositories = json!([cluster.store.repository(PREFIX), offsite]);
        cluster.change_settings(&json!({"backup": {"repositories": repositories}}));
    };
    let live = async |rows| {
        it.live(rows).await?;
        until("a backup in offsite", || {
            let report = &cluster.status()["backup"]["repositories"][1];
            if report["backups"][0].is_object() { Ok(()) } else { Err(report.to_string()) }
        })
        .await
    };
    use_offsite(&offsite);
    live("0").await?;
    let earlier = cluster.root().join("earlier");
    copy_directory(&it.directory(CLUSTER_UID), &earlier)?;
    cluster.query("pg-0", "SELECT public.keep()").await?;
    cluster.archive_all("pg-0").await?;
    it.lose("second")?;
    copy_directory(&earlier, &it.directory(CLUSTER_UID))?;

    use_restore(cluster, &json!({"clusterUid": CLUSTER_UID}));
    it.expect_refusal(&["set bootstrap.restore.repository to offsite"]).await?;
    use_restore(cluster, &json!({"optional": true}));
    live("0,1,2").await?;

    // The second cluster has never reached main.
    it.lose("third")?;
    fs::remove_dir_all(it.directory("second"))?;
    live("0,1,2,3").await?;
    ensure!(cluster.status()["restored"]["doubtfulRepository"].is_null(), "a doubt without a reason");

    it.lose("fourth")?;
    crate::api_server::merge(&mut offsite, &json!({"readOnly": true, "s3": {"bucket": "missing"}}));
    use_offsite(&offsite);
    use_restore(cluster, &json!({"clusterUid": "third"}));
    it.live("0,1,2,3,4").await?;
    let restored = &cluster.status()["restored"];
    ensure!(restored["doubtfulRepository"] == "offsite", "{restored}");

    // Offsite has the later segment, but only after a gap.
    it.lose("fifth")?;
    let copy = cluster.store.path("offsite").with_file_name("fourth");
    copy_directory(&it.directory("fourth"), &copy)?;
    let later = copy.join(format!("archive/postgres/{}-1/000000FF00000000", cluster.settings().version));
    fs::create_dir(&later)?;
    fs::write(later.join(format!("000000FF00000000000000FF-{:040}.zst", 0)), "later")?;
    offsite["s3"] = cluster.store.repository("offsite")["s3"].clone();
    use_offsite(&offsite);
    use_restore(cluster, &json!({"clusterUid": "fourth"}));
    it.live("0,1,2,3,4,5").await?;
    let restored = &cluster.status()["restored"];
    ensure!(restored["doubtfulRepository"] == "offsite", "after a gap: {restored}");
    Ok(())
}

/// A renamed extension and a table stand in for `pg_cron`. The trigger fails like its own does without the library.
const JOBS_AND_SUBSCRIPTION: &str = "
    CREATE SUBSCRIPTION feed CONNECTION 'host=/nowhere' PUBLICATION rows WITH (connect = false);
    CREATE EXTENSION citext SCHEMA public;
    UPDATE pg_extension SET extname = 'pg_cron' WHERE extname = 'citext';
    CREATE SCHEMA cron;
    CREATE TABLE cron.job AS SELECT a::bigint AS jobid, a <> 2 AS active FROM generate_series(1, 3) AS a;
    CREATE FUNCTION cron.fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE division_by_zero; END';
    CREATE TRIGGER fail AFTER UPDATE ON cron.job EXECUTE FUNCTION cron.fail()";
const ACTIVE: &str = "SELECT count(*)::text FROM cron.job WHERE active";

async fn run(cluster: &BackedUpCluster, sql: &str) -> anyhow::Result<()> {
    let session = Session::open_database(&cluster.member("pg-0").layout, "app", LONG_TIMEOUT).await?;
    Ok(session.batch("run the test's SQL", sql).await?)
}

/// The test cannot move the cluster, so it makes the data and the directory name another namespace.
pub(super) async fn copied_volumes_leave_the_original_alone(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    const HOME: &str =
        "SELECT coalesce(shobj_description('matriarch_replication'::regrole, 'pg_authid'), '')";
    const SLOTS: &str = "SELECT count(subslotname)::text FROM pg_subscription";
    let expect = async |home: &str, expected: [&str; 2]| {
        let found = [cluster.query("pg-0", SLOTS).await?, cluster.query("pg-0", ACTIVE).await?];
        ensure!(found == expected, "{found:?} slots and jobs, with data from {home}");
        anyhow::Ok(())
    };
    cluster.start(2).await?;
    run(cluster, JOBS_AND_SUBSCRIPTION).await?;
    let home = cluster.query("pg-0", HOME).await?;
    let note =
        async |home: &str| run(cluster, &format!("COMMENT ON ROLE matriarch_replication IS '{home}'")).await;
    let lead_again = async || {
        cluster.switch_over("pg-0", "pg-1").await?;
        cluster.switch_over("pg-1", "pg-0").await?;
        cluster.archive_all("pg-0").await.map(drop)
    };

    // Another site has another identity.
    let of_site = home.replace("shop", "old").replace(CLUSTER_UID, "site");
    note(&of_site).await?;
    lead_again().await?;
    expect(&of_site, ["1", "2"]).await?;

    let of_original = home.replace("shop", "old");
    note(&of_original).await?;
    lead_again().await?;
    expect(&of_original, ["0", "0"]).await?;

    // What the copy's user turns on stays on.
    run(cluster, "ALTER SUBSCRIPTION feed SET (slot_name = 'own')").await?;
    lead_again().await?;
    expect(&home, ["1", "0"]).await?;

    cluster.kill_all();
    let name = cluster.store.find(PREFIX, "cluster.json").map_err(anyhow::Error::msg)?;
    fs::write(name, json!({"format": 1, "namespace": "old", "cluster": "pg"}).to_string())?;
    let files = cluster.store.files(PREFIX);
    for member in ["pg-0", "pg-1"] {
        cluster.member(member).start();
    }
    cluster.wait_for_problem("old/pg").await?;
    cluster.use_prefix("second");
    cluster.wait_for_backups(1).await?;
    ensure!(cluster.store.files(PREFIX) == files, "the original's directory was changed");
    Ok(())
}

pub(super) async fn copy_leaves_the_original_alone(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    let it = Recreated::prepare(cluster).await?;
    it.live("0").await?;
    run(cluster, JOBS_AND_SUBSCRIPTION).await?;
    cluster.archive_all("pg-0").await?;

    it.lose("recovered")?;
    it.live("0,1").await?;
    ensure!(cluster.query("pg-0", ACTIVE).await? == "2", "a recovery has lost its jobs");

    it.lose("by-hand")?;
    use_restore(cluster, &json!({"clusterUid": "recovered"}));
    it.live("0,1,2").await?;
    ensure!(cluster.query("pg-0", ACTIVE).await? == "2", "a recovery by clusterUid has lost its jobs");

    it.lose("of-another")?;
    let name = json!({"format": 1, "namespace": "production", "cluster": "pg"});
    fs::write(it.name_file("by-hand"), name.to_string())?;
    use_restore(cluster, &json!({"clusterUid": "by-hand"}));
    it.live("0,1,2,3").await?;
    ensure!(cluster.query("pg-0", ACTIVE).await? == "0", "a copy by clusterUid runs the original's jobs");

    it.lose("copy")?;
    for uid in ["by-hand", "of-another"] {
        fs::remove_dir_all(it.directory(uid))?;
    }
    use_restore(cluster, &json!({"cluster": "old", "clusterUid": "recovered"}));
    it.live("0,1,2").await?;
    let restored = &cluster.status()["restored"];
    let (active, reported) = (cluster.query("pg-0", ACTIVE).await?, &restored["deactivatedCronJobs"]);
    let is_enabled = run(cluster, "ALTER SUBSCRIPTION feed ENABLE").await.is_ok();
    ensure!(
        (active.as_str(), reported, is_enabled) == ("0", &json!([1, 3]), false),
        "{active} jobs are active, and {reported} reported; the subscription can be enabled: {is_enabled}"
    );
    // This would fail if it connected to the publisher to drop the slot.
    run(cluster, "DROP SUBSCRIPTION feed").await?;
    ensure!(cluster.member("pg-0").log(true).contains(r#""slots":"feed""#), "the slot is not named");

    // The copy has taken the place of its original.
    it.lose("again")?;
    cluster.change_settings(&json!({"original": {"name": "old", "stopped": true}}));
    it.expect_refusal(&["was carried out before", &format!("{WAY_OUT}copy")]).await
}
