//! One manifest imports a database through a fault, and after a loss restores its backups instead.

use anyhow::{Context, Result, ensure};
use api::health::{Kind, Reason};
use k8s_openapi::api::core::v1::{ConfigMap, Event, Pod};
use kube::ResourceExt as _;
use kube::api::{ListParams, LogParams};
use serde_json::json;

use super::{archive_all, expect_condition, sql, store, wait_for_backup};
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT, clusters};
use crate::faults::OperatorDeployment;
use crate::plugin::PluginUser;
use crate::scenarios::import::{ORDERS, app_secret, wait_for_import};
use crate::snapshot::ClusterSnapshot;
use crate::wait;
use crate::walkthrough::ManualWalkthrough;
use crate::world::E2eWorld;

const REFERENCE: &str = include_str!("../../../../../docs/reference/import.md");
/// The constraint makes the copy take 40 s, which is enough for several reports of progress.
const SLOW_ORDERS: &str = "SET ROLE app; SET test.pause = 0;
    CREATE FUNCTION pause() RETURNS bool LANGUAGE sql
      AS $$ SELECT true FROM pg_sleep(coalesce(current_setting('test.pause', true), '0.01')::float) $$;
    CREATE TABLE orders (id int PRIMARY KEY CHECK (pause()), note text);
    INSERT INTO orders SELECT i, repeat(md5(i::text), 50) FROM generate_series(1, 4000) i";

/// This scenario fails if:
/// - the plugin's bar stands still, or the import does not finish after its pod is deleted,
/// - a write after the snapshot does not keep the copy closed until it is accepted, or the source's password shows anywhere,
/// - a standby or the backup lacks imported rows, or
/// - the same manifest imports stale data although there are backups.
pub(crate) async fn import_and_recover(world: &E2eWorld) -> Result<()> {
    let home = world.namespace("import-recovery").await?;
    let old = json!({"metadata": {"name": "old"}, "spec": {"instances": 1}});
    let old = Cluster::minimal(world, &home, &old).await?;
    store::start(world, &home).await?;
    let user = PluginUser::new(world, &home, "edit").await?;
    old.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    sql(world, &old, SLOW_ORDERS).await?;
    let password = app_secret(world, &old, "password").await?;

    let restore = json!({"repository": "main", "optional": true});
    let bootstrap = json!({"restore": restore, "import": {"trustRoles": ["app"]}});
    let change = json!({"spec": {"backup": store::backup(), "bootstrap": bootstrap}});
    let new = Cluster::from_example(world, &home, "import/matriarch.yaml", &change).await?;
    let begun = wait_for_bar(world, &user, |percent| percent < 70).await?;
    let reached = wait_for_bar(world, &user, |percent| percent > begun).await?;
    ensure_hidden(world, &new, &password).await?;
    // Only an attempt that begins anew has this row.
    sql(world, &old, "INSERT INTO orders VALUES (4001)").await?;
    let at_snapshot = sql(world, &old, ORDERS).await?;
    let status = new.snapshot(world).await?.status().and_then(|it| it.import.clone());
    new.delete_pod(world, &status.context("nobody imports")?.member, None).await?;
    wait_for_bar(world, &user, |percent| percent < reached).await?;
    sql(world, &old, "INSERT INTO orders VALUES (4002)").await?;
    let is_held = |it: &ClusterSnapshot| {
        it.status().and_then(|it| it.import.as_ref()).is_some_and(|it| it.awaits_acceptance())
    };
    new.wait_until(world, "the copy is complete and closed", FORM_TIMEOUT, is_held).await?;
    expect_condition(world, &new, Kind::Ready, "False", "app.public.orders").await?;
    new.patch(world, &json!({"spec": {"bootstrap": {"import": {"acceptMissingWrites": true}}}})).await?;
    wait_for_import(world, &new, 3).await?;
    expect_condition(world, &new, Kind::ImportSourceChanged, "True", "app.public.orders").await?;
    world.say(user.expect_words(3, "status pg", Kind::ImportSourceChanged.as_str()).await?);
    ensure_hidden(world, &new, &password).await?;

    let leader = new.leader(world).await?;
    new.delete_pod(world, &leader, Some(0)).await?;
    new.wait_until(world, "a standby leads", HEAL_TIMEOUT, |it| it.leader().is_some_and(|it| it != leader))
        .await?;
    new.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    ensure!(sql(world, &new, ORDERS).await? == at_snapshot, "the new leader lacks the snapshot's rows");
    expect_condition(world, &new, Kind::ImportSourceChanged, "True", "app.public.orders").await?;
    wait_for_backup(world, &new).await?;
    sql(world, &new, "INSERT INTO orders VALUES (5000)").await?;
    let newest = sql(world, &new, ORDERS).await?;
    archive_all(world, &new).await?;

    ManualWalkthrough::new(world, &[REFERENCE]).await?.run(&home, "kubectl delete pvc").await?;
    let again = Cluster::from_example(world, &home, "import/matriarch.yaml", &change).await?;
    wait_for_import(world, &again, 3).await?;
    let skipped = again.wait_for_condition(world, Kind::ImportSkipped, |it| it.status == "True").await?;
    ensure!(skipped.reason == Reason::RestoredInstead, "{skipped:?}");
    ensure!(sql(world, &again, ORDERS).await? == newest, "the cluster lacks the rows of its backups");
    world.remove_namespace(&home).await
}

/// Waits until the plugin shows that rows are copied, and returns the percentage beside its bar.
async fn wait_for_bar(world: &E2eWorld, user: &PluginUser, is_expected: impl Fn(u8) -> bool) -> Result<u8> {
    wait::until("the bar shows the expected progress", FORM_TIMEOUT, async || {
        let text = user.expect_words(3, "status pg", "copying rows").await?;
        let percent = text.split_once("░ ").and_then(|(_, rest)| rest.split_once(" %")?.0.parse().ok());
        Ok(percent.filter(|it| is_expected(*it)).inspect(|_| world.say(&text)).ok_or(text))
    })
    .await
}

/// Searches the status, Events, ConfigMaps and pods, and the logs of the members and the operator.
async fn ensure_hidden(world: &E2eWorld, cluster: &Cluster, password: &str) -> Result<()> {
    let (home, all) = (cluster.namespace.as_str(), ListParams::default());
    let objects = [
        ("the PostgresCluster", json!(clusters(world, home).get(&cluster.name).await?)),
        ("an Event", json!(world.api::<Event>(home).list(&all).await?.items)),
        ("a ConfigMap", json!(world.api::<ConfigMap>(home).list(&all).await?.items)),
        ("a pod", json!(world.api::<Pod>(home).list(&all).await?.items)),
    ];
    for (place, content) in objects {
        ensure!(!content.to_string().contains(password), "the password is in {place}");
    }
    let operator = OperatorDeployment::find(world).await?;
    // The operator logs nothing about a cluster without problems. Its election shows that the log is complete.
    for (namespace, subject) in [(home, "pg-0"), (operator.namespace.as_str(), "Leading")] {
        let (pods, mut logs) = (world.api::<Pod>(namespace), String::new());
        for pod in pods.list(&all).await? {
            for container in pod.spec.iter().flat_map(|spec| &spec.containers) {
                let parameters =
                    LogParams { container: Some(container.name.clone()), ..LogParams::default() };
                logs += &pods.logs(&pod.name_any(), &parameters).await?;
            }
        }
        ensure!(logs.contains(subject), "no log in {namespace} is about {subject}");
        ensure!(!logs.contains(password), "the password is in a log in {namespace}");
    }
    Ok(())
}
