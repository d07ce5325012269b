//! A cluster that uses nearly every feature goes from PostgreSQL 17 to 18.

use anyhow::{Context, Result, ensure};
use api::backups::BackupPhase;
use api::health::Kind;
use api::major_upgrade::UpgradeStep;
use api::{PostgresBackup, names};
use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, join_all};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::ListParams;
use serde_json::json;

use super::{begin_copy, drill, expect_rows, request_backup, store, wait_for_backup};
use crate::cluster::{Cluster, FORM_TIMEOUT, HANG_LIMIT};
use crate::scenarios::major_upgrade::{request, upgrade, wait_for_step, wait_until_settled};
use crate::scenarios::pools::wait_for_answer;
use crate::scenarios::teams::Teams;
use crate::steps::{connect_verified, expect_condition, leader_time, set_secret, sql};
use crate::wait;
use crate::world::E2eWorld;

const ROWS: &str = "SELECT string_agg(a::text, ',' ORDER BY a) FROM kept";
const TABLES: &str = "CREATE TABLE kept (a int PRIMARY KEY); CREATE TABLE received (a int PRIMARY KEY);
    ALTER TABLE kept OWNER TO app;
    CREATE PUBLICATION kept FOR TABLE kept; CREATE PUBLICATION received FOR TABLE received;
    CREATE ROLE feed LOGIN REPLICATION PASSWORD 'only-for-tests' IN ROLE pg_read_all_data";
/// The agent writes all of this anew if it takes the data for another cluster's.
const MARKS: &str =
    "SELECT md5(rolpassword), shobj_description(oid, 'pg_authid')::json -> 'system' FROM pg_authid
    WHERE rolname IN ('matriarch_app_secret', 'matriarch_resources', 'matriarch_slots') ORDER BY rolname";

/// The clusters, and what was noted before the upgrade.
struct Estate<'a> {
    world: &'a E2eWorld,
    cluster: Cluster,
    /// Subscribes to the table `kept`, and publishes the table `received`.
    partner: Cluster,
    teams: Teams,
    team_objects: String,
    marks: String,
    old_directory: String,
    old_time: String,
}

/// The table `kept` gets the row 1 just before the upgrade, and 2 after it. Reports all checks that fail.
pub(crate) async fn go_on_after_upgrade(world: &E2eWorld) -> Result<()> {
    let estate = Box::pin(Estate::create(world)).await?;
    let cluster = &estate.cluster;
    request(world, cluster, 18, &json!({"checkOnly": true})).await?;
    wait_for_step(world, cluster, UpgradeStep::Checked).await?;
    // No switchover follows, so the upgrade's stop must archive this row, unless `archive_timeout` comes first.
    sql(world, cluster, "INSERT INTO kept VALUES (1)").await?;
    upgrade(world, cluster, 18, &json!({})).await?;
    let insert =
        async || sql(world, cluster, "INSERT INTO kept VALUES (2) ON CONFLICT DO NOTHING").await.map(Ok);
    wait::until("the new version takes a row", HANG_LIMIT, insert).await?;

    let settle = wait_until_settled(world, cluster).map(|settled| settled.map(drop));
    let mut failures = estate
        .check(vec![
            ("the last roll-out", settle.boxed_local()),
            ("backups", estate.backups().boxed_local()),
            ("a restore of the old version", estate.restore_old().boxed_local()),
        ])
        .await;
    failures.extend(
        estate
            .check(vec![
                ("passwords", estate.passwords().boxed_local()),
                ("teams", estate.roles_and_databases().boxed_local()),
                ("pools", estate.pools().boxed_local()),
                ("logical replication", estate.logical_replication().boxed_local()),
                ("a restore of the new version, and a drill", estate.restore_new().boxed_local()),
            ])
            .await,
    );
    // The last check deletes the cluster, whose logs explain the other failures.
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Box::pin(estate.restore_optional()).await
}

impl<'a> Estate<'a> {
    async fn create(world: &'a E2eWorld) -> Result<Self> {
        let namespace = world.namespace("major-continuity").await?;
        store::start(world, &namespace).await?;
        let volume = json!({"name": "near", "volume": {"size": "1Gi"}, "encryptionSecret": store::KEY});
        let change = json!({"spec": {
            "version": 17, "instances": 2, "durability": {"whenShort": "block"},
            "storage": {"size": "4Gi"}, "deletionPolicy": "Delete",
            "logicalReplication": {"enabled": true}, "backup": {"repositories": [store::s3(), volume]},
            "pools": [{"name": "reporting", "role": "reporting"}, {"name": "shadow", "role": "delayed", "delay": "1h"}],
        }});
        let cluster = Cluster::minimal(world, &namespace, &change).await?;
        let change = json!({"metadata": {"name": "partner"}, "spec": {"instances": 1, "logicalReplication": {"enabled": true}}});
        let partner = Cluster::minimal(world, &namespace, &change).await?;
        for (side, instances) in [(&partner, 1), (&cluster, 2)] {
            side.wait_until_whole(world, instances, FORM_TIMEOUT).await?;
            sql(world, side, TABLES).await?;
        }
        for (subscriber, publisher, name) in [(&partner, &cluster, "kept"), (&cluster, &partner, "received")]
        {
            let login =
                format!("host={} dbname=app user=feed password=only-for-tests", publisher.write_host());
            sql(
                world,
                subscriber,
                &format!("CREATE SUBSCRIPTION {name} CONNECTION '{login}' PUBLICATION {name}"),
            )
            .await?;
        }
        sql(world, &partner, "INSERT INTO received VALUES (1)").await?;
        let teams = Teams::install(world, &cluster).await?;
        let team_objects = teams.grant_by_namespace(world, &cluster).await?;
        let old_directory = wait_for_backup(world, &cluster).await?.cluster_uid;
        request_backup(world, &cluster, "before").await?;
        let (marks, old_time) = (sql(world, &cluster, MARKS).await?, leader_time(world, &cluster).await?);
        Ok(Self { world, cluster, partner, teams, team_objects, marks, old_directory, old_time })
    }

    /// Runs the checks side by side, and returns their failures.
    async fn check(&self, checks: Vec<(&str, LocalBoxFuture<'_, Result<()>>)>) -> Vec<String> {
        let all = checks.into_iter().map(async |(name, check)| {
            let failure = check.await.err().map(|error| format!("FAILED: {name}: {error:#}"));
            let outcome = failure.clone().unwrap_or_else(|| format!("passed: {name}"));
            self.world.say(format!("{:.1?} {outcome}", self.cluster.applied.elapsed()));
            failure
        });
        join_all(all).await.into_iter().flatten().collect()
    }

    async fn backups(&self) -> Result<()> {
        let Self { world, cluster, old_directory, .. } = self;
        let directory = wait_for_backup(world, cluster).await?.cluster_uid;
        ensure!(directory == format!("{old_directory}-18"), "the cluster writes to {directory}");
        wait::until("the old backup names its directory", HANG_LIMIT, async || {
            let old = world.api::<PostgresBackup>(&cluster.namespace).get("before").await?;
            let status = old.status.context("it has no status")?;
            let names_it = status.message.as_ref().is_some_and(|it| it.contains(old_directory));
            wait::when(names_it && status.phase == Some(BackupPhase::Completed), || format!("{status:?}"))
        })
        .await
    }

    async fn restore_old(&self) -> Result<()> {
        let change = json!({"version": 17, "bootstrap": {"restore": {"clusterUid": self.old_directory}}});
        let copy = self.begin_copy("old", change).await?;
        expect_rows(self.world, &copy, "1").await?;
        copy.delete(self.world).await
    }

    async fn restore_new(&self) -> Result<()> {
        let Self { world, cluster, old_directory, old_time, .. } = self;
        let change = json!({"version": 18, "bootstrap": {"restore": {"target": {"time": old_time}}}});
        let copy = self.begin_copy("new", change).await?;
        let advice = format!("clusterUid to {old_directory} and spec.version to 17");
        expect_condition(world, &copy, Kind::Ready, "False", &advice).await?;
        copy.patch(world, &json!({"spec": {"bootstrap": {"restore": {"target": null}}}})).await?;
        expect_rows(world, &copy, "1,2").await?;
        copy.delete(world).await?;
        drill::drill(world, cluster, &json!(["select count(*) = 2 from kept"]), "True").await.map(drop)
    }

    /// The copy's subscription must not take the rows that are meant for the original.
    async fn begin_copy(&self, name: &str, mut change: serde_json::Value) -> Result<Cluster> {
        change["postgres"] = json!({"parameters": {"max_logical_replication_workers": "0"}});
        begin_copy(self.world, &self.cluster, name, &change).await
    }

    async fn passwords(&self) -> Result<()> {
        let Self { world, cluster, marks, .. } = self;
        let now = sql(world, cluster, MARKS).await?;
        ensure!(now == *marks, "the marks have changed from {marks} to {now}");
        let host = format!("host={}", cluster.write_host());
        connect_verified(world, cluster, &host).await?;
        let changed = json!({"password": "after-the-upgrade"});
        set_secret(world, &cluster.namespace, &names::app_secret(&cluster.name), &changed).await?;
        let login = async || connect_verified(world, cluster, &host).await.map(|_| Ok(()));
        wait::until("the changed password logs in", HANG_LIMIT, login).await
    }

    async fn roles_and_databases(&self) -> Result<()> {
        self.teams.expect_kept(self.world, &self.cluster, &self.team_objects).await?;
        self.teams.expect_reinstall(self.world, &self.cluster).await
    }

    async fn pools(&self) -> Result<()> {
        const MAJOR: &str = "SELECT current_setting('server_version_num')::int / 10000, min(a) FROM kept";
        wait_for_answer(self.world, &self.cluster, "pg--reporting-0", ROWS, "1,2").await?;
        wait_for_answer(self.world, &self.cluster, "pg--shadow-0", MAJOR, "18|1").await
    }

    async fn logical_replication(&self) -> Result<()> {
        let Self { world, cluster, partner, .. } = self;
        sql(world, partner, "INSERT INTO received VALUES (2)").await?;
        wait_for_answer(world, partner, "partner-0", ROWS, "1,2").await?;
        wait_for_answer(world, cluster, "pg-0", "SELECT sum(a) FROM received", "3").await
    }

    /// Loses the cluster, and applies a manifest that still has the old version.
    async fn restore_optional(self) -> Result<()> {
        let Self { world, cluster, teams, .. } = self;
        teams.remove(world).await?;
        cluster.delete_and_wait(world).await?;
        wait::until("its volumes are gone", HANG_LIMIT, async || {
            let own = ListParams::default().labels(&format!("{}={}", names::labels::CLUSTER, cluster.name));
            let left = world.api::<PersistentVolumeClaim>(&cluster.namespace).list(&own).await?.items.len();
            wait::when(left == 0, || format!("{left} are left"))
        })
        .await?;
        let manifest = json!({"spec": {
            "version": 17, "instances": 1, "backup": store::backup(),
            "bootstrap": {"restore": {"repository": "main", "optional": true}},
        }});
        let again = Cluster::minimal(world, &cluster.namespace, &manifest).await?;
        expect_condition(world, &again, Kind::Ready, "False", "set spec.version to 18").await?;
        again.patch(world, &json!({"spec": {"version": 18}})).await?;
        expect_rows(world, &again, "1,2").await?;
        world.remove_namespace(&cluster.namespace).await
    }
}
