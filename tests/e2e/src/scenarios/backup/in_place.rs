//! `kubectl matriarch restore --in-place`, run by a user with the role `edit`.

pub(crate) mod worst_day;

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use api::health::Kind;
use api::{PostgresCluster, names};
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use kube::ResourceExt as _;
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::{Value, json};

use super::{
    archive_all, ensure_rows, expect_condition, leader_time, sql, start_cluster, store, wait_for_backup,
};
use crate::cluster::{Cluster, FORM_TIMEOUT, HANG_LIMIT, HEAL_TIMEOUT, clusters};
use crate::plugin::PluginUser;
use crate::scenarios::teams::Teams;
use crate::steps::read_secret;
use crate::wait;
use crate::walkthrough::ManualWalkthrough;
use crate::workbench::Workbench;
use crate::world::E2eWorld;

const MAX_KILLS: usize = 200;
const ROWS: &str = "SELECT string_agg(a::text, ',' ORDER BY a) FROM kept";

/// Goes back before a dropped table while the plugin is killed after each step, and then returns to the present.
///
/// Fails if the application needs another password or port, if a team loses its database, if a row of the present is
/// missing in the end, or if the manifest can no longer be applied.
pub(crate) async fn go_back_and_return(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("in-place").await?;
    let manifest = json!({"spec": {
        "instances": 2, "durability": {"whenShort": "block"}, "services": {"write": {"type": "NodePort"}},
        "backup": {"repositories": [{"name": "local", "volume": {"size": "1Gi"}}]},
    }});
    let cluster = Cluster::minimal(world, &namespace, &manifest).await?;
    cluster.wait_until_whole(world, 2, FORM_TIMEOUT).await?;
    wait_for_backup(world, &cluster).await?;
    let teams = Teams::install(world, &cluster).await?;
    let objects = teams.grant_by_namespace(world, &cluster).await?;
    teams.ask_for_drops(world).await?;
    let bench = Workbench::start(world, &cluster, None).await?;
    let uri = uri_of_node_port(world, &cluster).await?;
    let as_application = async |statement: &str| {
        let run = async || bench.run(&["psql", "-XqAtc", statement, &uri]).await.map(Ok);
        anyhow::Ok(wait::until("the application's statement", HANG_LIMIT, run).await?.trim().to_owned())
    };
    as_application("CREATE TABLE kept AS SELECT generate_series(1, 2) AS a").await?;
    let moment = leader_time(world, &cluster).await?;
    as_application("DROP TABLE kept").await?;
    as_application("CREATE TABLE kept AS SELECT 3 AS a").await?;
    teams.drop_former_role(world).await?;
    let before = identities(world, &cluster).await?;

    let user = PluginUser::new(world, &namespace, "edit").await?;
    let mut manual = ManualWalkthrough::new(world, &[super::go_back::page().0]).await?;
    let command = manual.take_block("--in-place")?.split('\'').next().unwrap_or_default();
    let arguments: Vec<&str> = command.split_whitespace().skip(2).chain([moment.as_str(), "--yes"]).collect();
    // No segment with this row is finished, so only the stop archives it.
    as_application("INSERT INTO kept VALUES (4)").await?;
    let printed = kill_after_each_step(&user, &arguments).await?;
    world.say(&printed);
    ensure!(printed.contains("(app, postgres, shop)"), "the databases are not named");
    ensure!(as_application(ROWS).await? == "1,2", "the dropped table is not back");
    cluster.wait_until_whole(world, 2, HEAL_TIMEOUT).await?;
    teams.expect_kept(world, &cluster, &objects).await?;
    Teams::expect_former_role_closed(world, &cluster).await?;
    let after = identities(world, &cluster).await?;
    ensure!(after == before, "{before} became {after}");
    ensure_manifest_applies(world, &cluster).await?;

    let way_back = printed.rsplit("run: kubectl matriarch ").next().unwrap_or_default();
    world.say(user.expect_words(0, &format!("{} --yes", way_back.trim()), "the target was reached").await?);
    ensure!(as_application(ROWS).await? == "3,4", "the present is not back");
    teams.expect_kept(world, &cluster, &objects).await?;
    ensure!(identities(world, &cluster).await? == before);
    teams.remove(world).await?;
    world.remove_namespace(&namespace).await
}

/// Returns each line that any run has printed.
async fn kill_after_each_step(user: &PluginUser, arguments: &[&str]) -> Result<String> {
    let mut known = Vec::new();
    for _ in 0..MAX_KILLS {
        if let Some(code) = user.start(arguments)?.kill_after_new_line(&mut known).await? {
            ensure!(code == 0, "exit code {code}: {}", known.join("\n"));
            return Ok(known.join("\n"));
        }
    }
    bail!("the restore does not end: {}", known.join("\n"))
}

async fn uri_of_node_port(world: &E2eWorld, cluster: &Cluster) -> Result<String> {
    let service = json!(world.api::<Service>(&cluster.namespace).get(&cluster.write_service).await?);
    let pod = world.api::<Pod>(&cluster.namespace).get(&names::pod(&cluster.name, 0)).await?;
    let node = pod.status.and_then(|status| status.host_ip).context("the pod has no node")?;
    let password =
        read_secret(world, &cluster.namespace, &names::app_secret(&cluster.name), "password").await?;
    Ok(format!(
        "host={node} port={} user=app dbname=app password={password} connect_timeout=2",
        service["spec"]["ports"][0]["nodePort"]
    ))
}

/// What a restore in place must leave as it was.
async fn identities(world: &E2eWorld, cluster: &Cluster) -> Result<Value> {
    let all = ListParams::default();
    let services = world.api::<Service>(&cluster.namespace).list(&all).await?;
    let maps = world.api::<ConfigMap>(&cluster.namespace).list(&all).await?;
    let object = clusters(world, &cluster.namespace).get(&cluster.name).await?;
    Ok(json!({
        "services": services.iter().filter(|it| !it.name_any().contains("drill")).map(|it| (it.uid(), it.owner_references().len())).collect::<Vec<_>>(),
        "hasJournal": maps.iter().any(|it| it.name_any().ends_with("-restore")),
        "spec": object.data["spec"], "annotations": object.annotations(), "finalizers": object.finalizers(),
    }))
}

/// The API server refuses an apply without force if another manager has taken over the field.
async fn ensure_manifest_applies(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    let object = clusters(world, &cluster.namespace).get(&cluster.name).await?;
    let manager = object
        .managed_fields()
        .iter()
        .find(|it| it.operation.as_deref() == Some("Apply") && it.subresource.is_none());
    let manager = manager.and_then(|it| it.manager.clone()).context("nobody has applied the spec")?;
    let mut edited = json!({"apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster", "spec": object.data["spec"]});
    edited["spec"]["instances"] = json!(3);
    let applied = PatchParams::apply(&manager).dry_run();
    clusters(world, &cluster.namespace).patch(&cluster.name, &applied, &Patch::Apply(edited)).await?;
    Ok(())
}

/// Fails if a restore that cannot succeed, or that would leave no way back, deletes a volume or leaves the cluster
/// stopped.
pub(crate) async fn keep_data(world: &E2eWorld) -> Result<()> {
    let cluster = start_cluster(world, "in-place-refusals", 1).await?;
    let namespace = &cluster.namespace;
    let user = PluginUser::new(world, namespace, "edit").await?;
    sql(world, &cluster, "CREATE TABLE kept AS SELECT 1 AS a").await?;
    let moment = leader_time(world, &cluster).await?;
    sql(world, &cluster, "INSERT INTO kept VALUES (2)").await?;
    archive_all(world, &cluster).await?;
    let claims = world.api::<PersistentVolumeClaim>(namespace);
    let volume = claims.get("pgdata-pg-0").await?.uid();
    let before = identities(world, &cluster).await?;
    let expect_unharmed = async |code, flags: &str, words: &[&str]| {
        let printed = user.expect_words(code, &format!("restore pg --in-place --yes {flags}"), "").await?;
        ensure!(words.iter().all(|it| printed.contains(it)), "{words:?} are missing in {printed}");
        world.say(printed);
        cluster.wait_until_whole(world, 1, HEAL_TIMEOUT).await?;
        // The next command refuses a cluster that is not Ready, and the operator writes that a moment later.
        expect_condition(world, &cluster, Kind::Ready, "True", "").await?;
        ensure!(claims.get("pgdata-pg-0").await?.uid() == volume, "the volume was replaced");
        let after = identities(world, &cluster).await?;
        ensure!(after == before, "{before} became {after}");
        ensure_rows(world, &cluster, "1,2").await
    };
    let unrehearsed = format!("--to {moment} --no-rehearsal");
    expect_unharmed(1, "--to 2020-01-01T00:00:00Z", &["can be restored only from"]).await?;
    let directory = wait_for_backup(world, &cluster).await?.cluster_uid;
    let beyond = format!("--from-directory {directory} --to-lsn 0/1");
    expect_unharmed(1, &beyond, &["the rehearsal has failed", "Nothing was deleted"]).await?;

    let mut stopping =
        user.start(&["restore", "pg", "--in-place", "--yes", "--no-rehearsal", "--to", &moment])?;
    stopping.wait_for("stopping pg").await?;
    ensure!(stopping.interrupt().await? == Some(130));
    user.expect_words(1, "restore pg --in-place --yes --to 2020-01-01T00:00:00Z", "is under way").await?;
    cluster.wait_until(world, "pg has stopped", HEAL_TIMEOUT, |seen| seen.pods().next().is_none()).await?;
    expect_unharmed(0, "--cancel", &["starting pg again", "keeps its data"]).await?;

    // The files of the only backup vanish, as by a lifecycle rule, and the status does not show that yet.
    let label =
        wait_for_backup(world, &cluster).await?.repositories.remove(0).last_backup.context("no backup")?.name;
    let removal =
        format!("find /var/lib/kubelet/pods -path '*{directory}*/{label}/*' -type f -print -delete | grep .");
    world.shell(&store::node(world, namespace).await?, &removal).await?;
    expect_unharmed(1, &unrehearsed, &["no repository has a backup and all WAL", "starting pg again"])
        .await?;
    user.expect_words(0, "backup --type full", "is complete").await?;
    let moment = wait_for_window(world, &cluster).await?;
    let unrehearsed = format!("--to {moment} --no-rehearsal");

    // Nobody looks at the store of a stopped cluster, so its report may be outdated.
    user.expect(0, &["stop"]).await?;
    user.expect_words(1, &format!("restore pg --in-place --yes {unrehearsed}"), "start it").await?;
    user.expect(0, &["start"]).await?;
    // An interrupted command's consent does not cover what the cluster has written after another start.
    let mut stopping =
        user.start(&["restore", "pg", "--in-place", "--yes", "--no-rehearsal", "--to", &moment])?;
    stopping.wait_for("stopping pg").await?;
    stopping.interrupt().await?;
    user.expect(0, &["start"]).await?;
    expect_unharmed(1, &unrehearsed, &["somebody has", "Nothing was deleted"]).await?;

    wait_for_backup(world, &cluster).await?;
    let managers = field_managers(world, &cluster).await?;
    let mut deleting =
        user.start(&["restore", "pg", "--in-place", "--yes", "--no-rehearsal", "--to", &moment])?;
    deleting.wait_for("deleting the PostgresCluster").await?;
    deleting.interrupt().await?;
    age_check_of_archive(world, namespace).await?;
    expect_unharmed(1, &unrehearsed, &["too long ago", "No volume was deleted"]).await?;
    let managers_now = field_managers(world, &cluster).await?;
    ensure!(managers_now == managers, "{managers:?} became {managers_now:?}");

    wait_for_backup(world, &cluster).await?;
    store::set_reachable(world, namespace, false).await?;
    // The status may show the failure before the stop does.
    expect_unharmed(1, &unrehearsed, &["no repository has a backup and all WAL"]).await?;
    store::set_reachable(world, namespace, true).await?;
    expect_condition(world, &cluster, Kind::BackupHealthy, "True", "").await?;

    // A leader checks its archive five seconds after its start, and then daily. So only the stop can find this gap.
    wait::until("the leader has checked its archive", HANG_LIMIT, async || {
        let is_old = sql(world, &cluster, "SELECT now() - pg_postmaster_start_time() > '20 s'").await?;
        wait::when(is_old == "t", String::new)
    })
    .await?;
    let lost = archive_all(world, &cluster).await?;
    let object = world.api::<PostgresCluster>(namespace).get(&cluster.name).await?;
    ensure!(object.status.and_then(|it| it.leader.backup).is_some_and(|it| it.repositories[0].gap.is_none()));
    archive_all(world, &cluster).await?;
    let removal =
        format!("find /var/lib/kubelet/pods -path '*{directory}*' -name '{lost}-*' -print -delete | grep .");
    world.shell(&store::node(world, namespace).await?, &removal).await?;
    expect_unharmed(1, &unrehearsed, &["starting pg again", "Nothing was deleted"]).await?;
    Box::pin(turn_back_after_deletion(world, &cluster, &user)).await?;
    world.remove_namespace(namespace).await
}

/// Who has written which field of the spec.
async fn field_managers(world: &E2eWorld, cluster: &Cluster) -> Result<BTreeSet<String>> {
    let object = clusters(world, &cluster.namespace).get(&cluster.name).await?;
    let of_spec = |entry: &ManagedFieldsEntry| {
        Some(format!("{:?}: {}", entry.manager, entry.fields_v1.as_ref()?.0.get("f:spec")?))
    };
    Ok(object.managed_fields().iter().filter_map(of_spec).collect())
}

/// Makes the journal look as after an interruption of a day.
async fn age_check_of_archive(world: &E2eWorld, namespace: &str) -> Result<()> {
    let maps = world.api::<ConfigMap>(namespace);
    let journal = json!(maps.get("pg-restore").await?.data);
    let mut state: Value = serde_json::from_str(journal["restore.json"].as_str().context("no journal")?)?;
    state["present"]["checkedAt"] = json!(jiff::Timestamp::now() - jiff::SignedDuration::from_hours(24));
    let patch = Patch::Merge(json!({"data": {"restore.json": state.to_string()}}));
    Ok(maps.patch("pg-restore", &PatchParams::default(), &patch).await.map(drop)?)
}

/// The store fails when the volumes are gone, and the user then asks for the present instead of the first target.
async fn turn_back_after_deletion(world: &E2eWorld, cluster: &Cluster, user: &PluginUser) -> Result<()> {
    user.expect_words(0, "backup --type full", "is complete").await?;
    let moment = wait_for_window(world, cluster).await?;
    sql(world, cluster, "INSERT INTO kept VALUES (3)").await?;
    let mut first =
        user.start(&["restore", "pg", "--in-place", "--yes", "--no-rehearsal", "--to", &moment])?;
    let printed = first.wait_for("reserving the name").await?;
    store::set_reachable(world, &cluster.namespace, false).await?;
    first.wait_for("restoring pg to").await?;
    first.interrupt().await?;

    let way_back = printed.lines().find_map(|line| Some(line.split_once("run: kubectl matriarch ")?.1));
    let way_back = format!("{} --yes", way_back.context("no way back is printed")?);
    let mut second = user.start(&way_back.split(' ').collect::<Vec<_>>())?;
    second.wait_for("changing the target").await?;
    second.interrupt().await?;
    store::set_reachable(world, &cluster.namespace, true).await?;
    world.say(user.expect_words(0, &way_back, "the target was reached").await?);
    ensure_rows(world, cluster, "1,2,3").await
}

/// Returns a moment that the backups cover.
async fn wait_for_window(world: &E2eWorld, cluster: &Cluster) -> Result<String> {
    wait::until("the window has begun", HANG_LIMIT, async || {
        let from = wait_for_backup(world, cluster).await?.repositories.remove(0).restorable_from;
        let now = leader_time(world, cluster).await?;
        let has_begun =
            from.is_some_and(|from| now.parse::<jiff::Timestamp>().is_ok_and(|now| from.0 <= now));
        Ok(if has_begun { Ok(now) } else { Err(now) })
    })
    .await
}
