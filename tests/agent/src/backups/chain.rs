//! Loses a cluster's volumes and objects, and creates it again with the same settings, as a manifest in Git does.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, anyhow, ensure};
use postgres::Session;
use serde_json::{Value, json};

use super::fixture::{BackedUpCluster, PREFIX};
use super::store::{ACCESS_KEY, KEY};
use crate::objects::{
    CLUSTER, CLUSTER_UID, LONG_TIMEOUT, READ_SLICE, WRITE_SLICE, put_config_map, put_secret,
};
use crate::test_cluster::until;

const OBJECTS: [(&str, &str); 3] =
    [("leases", CLUSTER), ("endpointslices", WRITE_SLICE), ("endpointslices", READ_SLICE)];
const ROWS: &str = "SELECT string_agg(a::text, ',' ORDER BY a) FROM public.kept";
/// The check fails in an empty database, and the SQL fails in a restored one.
const CHECK: &str = "SELECT count(*) > 1 FROM public.kept";
const INIT_SQL: &str = "CREATE TABLE public.kept AS SELECT 0 AS a; GRANT SELECT ON public.kept TO PUBLIC;
    CREATE FUNCTION public.keep() RETURNS text LANGUAGE sql
    AS 'INSERT INTO public.kept SELECT max(a) + 1 FROM public.kept RETURNING a::text';";

/// A cluster with `bootstrap.restore.optional`, and the [`OBJECTS`] as they are before it has data.
pub(super) struct Recreated<'a> {
    cluster: &'a BackedUpCluster,
    objects: Vec<Value>,
}

impl<'a> Recreated<'a> {
    pub(super) async fn prepare(cluster: &'a BackedUpCluster) -> anyhow::Result<Self> {
        cluster.store.start().await?;
        cluster.use_prefix(PREFIX);
        put_config_map(&cluster.api, "kept", &json!({"sql": INIT_SQL}));
        cluster.change_settings(&json!({
            "restore": {"repository": "main", "optional": true, "checks": [CHECK], "skipVerification": true},
            "init": {"sql": [{"configMap": {"name": "kept", "key": "sql"}}]},
        }));
        let objects = OBJECTS.iter().map(|(kind, name)| cluster.api.get(kind, name).context(*name));
        Ok(Self { cluster, objects: objects.collect::<Result<_, _>>()? })
    }

    /// Removes all that a namespace holds. The next cluster gets the directory `uid`.
    pub(super) fn lose(&self, uid: &str) -> anyhow::Result<()> {
        self.cluster.kill_all();
        for member in &self.cluster.members {
            fs::remove_dir_all(member.layout.volume())?;
            fs::create_dir(member.layout.volume())?;
        }
        for ((kind, _), object) in OBJECTS.iter().zip(&self.objects) {
            self.cluster.api.put(kind, object.clone());
        }
        self.cluster.change_settings(&json!({"cluster": {"identity": uid}}));
        Ok(())
    }

    /// Starts `pg-0`, checks its rows, and archives one more row after the first backup.
    pub(super) async fn live(&self, expected: &str) -> anyhow::Result<()> {
        self.cluster.member("pg-0").start();
        self.cluster.wait_for_backups(1).await?;
        let rows = self.cluster.query("pg-0", ROWS).await?;
        ensure!(rows == expected, "the rows are {rows} instead of {expected}");
        self.cluster.query("pg-0", "SELECT public.keep()").await?;
        self.cluster.archive_all("pg-0").await.map(drop)
    }

    /// Starts `pg-0`, and waits until it fails with these words and without data.
    pub(super) async fn expect_refusal(&self, words: &[&str]) -> anyhow::Result<()> {
        let member = self.cluster.member("pg-0");
        let before = member.log(true).lines().count();
        member.start();
        until(&format!("a refusal with {words:?}"), || {
            let log = member.log(true);
            let found = log.lines().skip(before).any(|line| words.iter().all(|it| line.contains(it)));
            if found { Ok(()) } else { Err("the log lacks it".to_owned()) }
        })
        .await?;
        ensure!(!member.layout.has_data(), "a database was created");
        member.kill();
        Ok(())
    }

    pub(super) fn directory(&self, uid: &str) -> PathBuf {
        self.cluster.store.path(PREFIX).with_file_name(uid)
    }

    pub(super) fn name_file(&self, uid: &str) -> PathBuf {
        let major = self.cluster.settings().version;
        self.directory(uid).join(format!("name/archive/postgres/{major}-1/cluster.json"))
    }

    fn name(&self, uid: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_slice(&fs::read(self.name_file(uid))?)?)
    }

    fn expect_restored(&self, uid: &str, later: Option<&str>) -> anyhow::Result<()> {
        let restored = &self.cluster.status()["restored"];
        ensure!(restored["clusterUid"] == uid && restored["laterClusterUid"] == json!(later), "{restored}");
        Ok(())
    }
}

pub(super) async fn newest_rows_return(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    let it = Recreated::prepare(cluster).await?;
    it.live("0").await?;
    let name = it.name(CLUSTER_UID)?;
    ensure!(name == json!({"format": 1, "namespace": "shop", "cluster": "pg"}), "{name}");

    it.lose("second")?;
    put_config_map(&cluster.api, "kept", &json!({}));
    it.live("0,1").await?;
    // A member that was cloned knows the source too, and gives a directory without a name its name.
    cluster.member("pg-1").start();
    cluster.wait_for_roles("the standby", "pg-0", Some("pg-1")).await?;
    fs::remove_dir_all(it.directory("second").join("name"))?;
    cluster.switch_over("pg-0", "pg-1").await?;
    cluster.archive_all("pg-1").await?;
    ensure!(it.name("second")?["restoredFrom"]["clusterUid"] == CLUSTER_UID, "the source is not named");

    it.lose("third")?;
    it.live("0,1,2").await?;
    it.expect_restored("second", None)?;

    // The third cluster is lost before its first backup is complete.
    it.lose("fourth")?;
    fs::remove_file(find_manifest(&it.directory("third"))?)?;
    it.live("0,1,2").await?;
    it.expect_restored("second", Some("third"))
}

pub(super) async fn backups_come_before_an_import(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    let it = Recreated::prepare(cluster).await?;
    let import = json!({"import": {"host": "127.0.0.1", "user": "shop", "passwordSecret": {"name": "gone", "key": "pw"}}});
    cluster.change_settings(&import);
    it.expect_refusal(&["there is no Secret gone"]).await?;
    cluster.change_settings(&json!({"import": null}));
    it.live("0").await?;

    it.lose("second")?;
    cluster.change_settings(&import);
    let (backups, aside) = (it.directory(CLUSTER_UID).join("backup"), cluster.root().join("aside"));
    fs::rename(&backups, &aside)?;
    it.expect_refusal(&["ended before its first backup", CLUSTER_UID]).await?;
    fs::rename(&aside, &backups)?;
    it.live("0,1").await?;
    it.expect_restored(CLUSTER_UID, None)
}

pub(super) async fn logical_slot_is_blocked(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    const CREATE: &str = "SELECT pg_create_logical_replication_slot('feed', 'pgoutput')::text";
    const STORED: &str = "SELECT shobj_description('matriarch_slots'::regrole, 'pg_authid')";
    cluster.writer.stop();
    let it = Recreated::prepare(cluster).await?;
    cluster.enable_logical_replication();
    it.live("0").await?;
    cluster.query("pg-0", CREATE).await?;
    while cluster.query("pg-0", STORED).await.is_err() {
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    cluster.archive_all("pg-0").await?;
    it.lose("second")?;
    it.live("0,1").await?;
    let slots = &cluster.status()["logicalSlots"];
    ensure!(slots[0]["lost"] == "Blocked", "{slots}");
    ensure!(cluster.query("pg-0", CREATE).await.is_err(), "the slot can be made anew");
    Ok(())
}

pub(super) async fn doubts_are_not_none(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    let it = Recreated::prepare(cluster).await?;
    it.live("0").await?;
    it.lose("second")?;

    let use_repository = |change: Value| {
        let mut repository = cluster.store.repository(PREFIX);
        crate::api_server::merge(&mut repository, &change);
        cluster.change_settings(&json!({"backup": {"repositories": [repository]}}));
    };
    let other =
        [("passphrase", "other"), ("AWS_ACCESS_KEY_ID", ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", "other")];
    put_secret(&cluster.api, "other", &other);
    put_secret(&cluster.api, "vault", &[("ID", ACCESS_KEY), ("KEY", KEY)]);
    for (change, words) in [
        (json!({"encryptionSecret": "other"}), "another key"),
        (json!({"encryptionSecret": "lost"}), "there is no Secret lost"),
        (json!({"s3": {"credentialsSecret": "other"}}), "403"),
        (json!({"s3": {"credentialsKeys": {"secret": "KEY"}}}), "the Secret store has no key KEY"),
        (json!({"s3": {"bucket": "missing"}}), "404"),
    ] {
        use_repository(change);
        it.expect_refusal(&[words]).await?;
    }
    // The restores and backups below log in with keys of other names.
    use_repository(
        json!({"s3": {"credentialsSecret": "vault", "credentialsKeys": {"id": "ID", "secret": "KEY"}}}),
    );
    cluster.store.stop();
    it.expect_refusal(&["is not created until", "unable to connect"]).await?;
    cluster.store.start().await?;

    let (file, name) = (it.name_file(CLUSTER_UID), fs::read(it.name_file(CLUSTER_UID))?);
    fs::remove_file(&file)?;
    it.expect_refusal(&["without a name", "uid-of-the-cluster (no name, last backup 20"]).await?;
    fs::create_dir_all(file.parent().context("no parent")?)?;
    fs::write(&file, name)?;

    // A user who insists on the first directory begins a second branch, and is told so.
    it.live("0,1").await?;
    it.lose("third")?;
    cluster.change_settings(&json!({"restore": {"optional": null}}));
    it.expect_refusal(&["set bootstrap.restore.clusterUid", "second (shop/pg, restored from uid-of"]).await?;
    cluster.change_settings(&json!({"restore": {"clusterUid": CLUSTER_UID}}));
    it.expect_refusal(&["was carried out before", "ignore-backups=second"]).await?;
    cluster.change_settings(&json!({"ignoreBackups": "second"}));
    it.live("0,1").await?;
    it.expect_restored(CLUSTER_UID, Some("second"))?;
    it.lose("fourth")?;
    cluster.change_settings(&json!({"restore": {"clusterUid": null, "optional": true}}));
    it.expect_refusal(&["several directories", "second (shop/pg", "third (shop/pg"]).await?;

    // The first cluster has archived a segment after the second one was restored from it.
    fs::rename(it.directory("third"), it.directory("third.abandoned"))?;
    let segment = cluster.store.find(PREFIX, "0000000100000000000000").map_err(|lacks| anyhow!(lacks))?;
    fs::write(segment.with_file_name("0000000100000000000000FF-0.zst"), "")?;
    it.expect_refusal(&["several directories", "second (shop/pg", "uid-of-the-cluster (shop/pg"]).await
}

/// The manifest of the only backup in a cluster's directory.
fn find_manifest(directory: &std::path::Path) -> anyhow::Result<PathBuf> {
    let entries = fs::read_dir(directory.join("backup/postgres"))?.flatten();
    entries.map(|it| it.path().join("backup.manifest")).find(|it| it.exists()).context("there is no backup")
}

/// A copy of a module stands in for an extension that only the original's image has.
pub(super) async fn missing_module_is_reported(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    let it = Recreated::prepare(cluster).await?;
    it.live("0").await?;
    let layout = &cluster.member("pg-0").layout;
    let modules = cluster.query("pg-0", "SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'").await?;
    let module = layout.state_directory().join("own_module");
    fs::copy(format!("{modules}/pg_trgm.so"), module.with_extension("so"))?;
    let sql = format!(
        "CREATE EXTENSION citext SCHEMA public;
         CREATE FUNCTION public.show_trgm(text) RETURNS text[] LANGUAGE c AS '{}';
         CREATE EXTENSION pg_stat_statements SCHEMA public;
         CREATE FUNCTION public.audit() RETURNS int RETURN 1;
         UPDATE pg_proc SET probin = '$libdir/pgaudit' WHERE proname = 'audit'",
        module.display()
    );
    Session::open_database(layout, "app", LONG_TIMEOUT).await?.batch("use modules", &sql).await?;
    cluster.archive_all("pg-0").await?;
    it.lose("second")?;
    cluster.change_settings(&json!({"restore": {"skipVerification": false}}));
    it.live("0,1").await?;
    let restored = &cluster.status()["restored"];
    // The copy preloads nothing, which pgaudit needs. Without pg_stat_statements only its view fails.
    ensure!(restored["missingModules"] == format!("{}, pgaudit", module.display()), "{restored}");
    Ok(())
}

/// Swedish sorts ä after z, so the edit of the catalog stands in for an image that sorts differently.
pub(super) async fn changed_collation_is_rebuilt(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    const FIRST: &str = "SELECT name FROM public.names ORDER BY name LIMIT 1";
    let it = Recreated::prepare(cluster).await?;
    it.live("0").await?;
    let open = async || Session::open_database(&cluster.member("pg-0").layout, "app", LONG_TIMEOUT).await;
    let first_by_index = async || {
        let session = open().await?;
        session.batch("prefer the index", "SET enable_seqscan = off; SET enable_sort = off").await?;
        anyhow::Ok(session.value::<String>("read the index", FIRST, &[]).await?)
    };
    let locale = if cluster.settings().version < 17 { "colliculocale" } else { "colllocale" };
    let sql = format!(
        "CREATE COLLATION public.own (provider = icu, locale = 'de');
         CREATE TABLE public.names (name text COLLATE public.own PRIMARY KEY);
         INSERT INTO public.names VALUES ('ä'), ('z');
         UPDATE pg_collation SET collversion = '1', {locale} = 'sv' WHERE collname = 'own'"
    );
    open().await?.batch("create an index", &sql).await?;
    cluster.archive_all("pg-0").await?;

    it.lose("accepted")?;
    cluster
        .change_settings(&json!({"acceptCollationChangeOf": "new", "restore": {"skipVerification": false}}));
    it.live("0,1").await?;
    let change = cluster.status()["restored"]["collationChange"].to_string();
    ensure!(change.contains("app.public.names_pkey"), "the accepted change is not reported: {change}");
    ensure!(first_by_index().await? == "ä", "the index was rebuilt although the change is accepted");

    it.lose("rebuilt")?;
    cluster.change_settings(&json!({"acceptCollationChangeOf": null}));
    it.live("0,1,2").await?;
    ensure!(first_by_index().await? == "z", "the index still has the old order");
    let restored = &cluster.status()["restored"];
    ensure!(restored["collationChange"].is_null(), "{restored}");
    Ok(())
}

pub(super) async fn rehearsed_data_is_verified_once(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    let verifications = || cluster.member("pg-0").log(true).matches("checked tables and indexes").count();
    let it = Recreated::prepare(cluster).await?;
    it.live("0").await?;
    cluster.query("pg-0", "SELECT pg_create_restore_point('here')::text").await?;
    cluster.query("pg-0", "SELECT public.keep()").await?;
    cluster.archive_all("pg-0").await?;

    it.lose("rehearsal")?;
    cluster.change_settings(&json!({
        "restore": {"optional": false, "clusterUid": CLUSTER_UID, "target": {"name": "here"}, "skipVerification": false},
        "ignoreBackups": api::settings::ALL_BACKUPS,
    }));
    it.live("0,1").await?;
    let proof = cluster.status()["restored"]["proof"].clone();
    ensure!(proof.is_object() && verifications() == 1, "the rehearsal has proved nothing");

    it.lose("repeated")?;
    cluster.change_settings(&json!({"restore": {"rehearsal": proof}}));
    it.live("0,1").await?;
    let restored = &cluster.status()["restored"];
    ensure!(verifications() == 1, "the data was verified again: {restored}");
    ensure!(restored["verifiedInRehearsal"] == true && restored["lsn"] == proof["lsn"], "{restored}");
    Ok(())
}
