//! Two namespaces stand for two sites. Each has its own CA, so they can only talk through the store.

use anyhow::{Context as _, Result, ensure};
use api::health::Kind;
use api::names::ports;
use api::requests::Request as _;
use api::site::SiteSwitchover;
use k8s_openapi::api::core::v1::Secret;
use serde_json::{Value, json};

use super::store;
use crate::cluster::{Cluster, FORM_TIMEOUT, merge};
use crate::faults::exec;
use crate::policies::Denial;
use crate::scenarios::{control, major_upgrade, network_policy};
use crate::steps::{connect_verified, expect_condition, set_secret, sql, sql_on};
use crate::wait;
use crate::walkthrough::ManualWalkthrough;
use crate::world::E2eWorld;

const PAGE: &str = include_str!("../../../../../docs/standby-sites.md");
const NOTES: &str = "SELECT string_agg(note, ' ' ORDER BY note) FROM notes";

/// The page's sites and repositories. Each bucket becomes a prefix in the store of the namespace `home`.
fn manifest_for_rig(manual: &mut ManualWalkthrough, home: &str, instances: usize) -> Result<Value> {
    let mut spec = manual.yaml("partner: west")?["spec"].take();
    use_store_of(home, &mut spec)?;
    Ok(json!({"spec": {"instances": instances, "durability": {"whenShort": "block"},
        "site": spec["site"], "backup": spec["backup"],
        "appPasswordSecret": spec["appPasswordSecret"], "superuserPasswordSecret": spec["superuserPasswordSecret"]}}))
}

fn use_store_of(home: &str, spec: &mut Value) -> Result<()> {
    for repository in spec["backup"]["repositories"].as_array_mut().context("the page has no repositories")? {
        let mut s3 = store::s3()["s3"].take();
        s3["endpoint"] = json!(format!("s3.{home}.svc:7070"));
        s3["prefix"] = repository["s3"]["bucket"].take();
        repository["s3"] = s3;
    }
    Ok(())
}

/// Restores the commits that west has left behind. `abandoned` is what the page's commands have printed.
async fn rescue(
    world: &E2eWorld,
    manual: &mut ManualWalkthrough,
    [east, west]: [&Cluster; 2],
    abandoned: &str,
) -> Result<()> {
    let mut manifest = manual.yaml("name: rescue")?;
    use_store_of(&east.namespace, &mut manifest["spec"])?;
    manifest["spec"]["bootstrap"]["restore"] =
        serde_json::from_str(abandoned.lines().last().unwrap_or_default())?;
    let copy = Cluster::apply(world, &west.namespace, manifest).await?;
    expect_condition(world, &copy, Kind::Ready, "True", "").await?;
    expect_notes(world, &copy, "rescue-0", "before extra").await?;
    copy.delete_and_wait(world).await
}

/// Follows the page up to its first switchover. `more` is merged into the spec of west.
async fn set_up(
    world: &E2eWorld,
    manual: &mut ManualWalkthrough,
    instances: usize,
    more: &Value,
) -> Result<[Cluster; 2]> {
    let home = world.namespace("east").await?;
    let away = world.namespace("west").await?;
    let mut credentials: Value = store::CREDENTIALS.into_iter().collect();
    credentials["ca.crt"] = store::start(world, &home).await?.into();
    set_secret(world, &away, "s3", &credentials).await?;
    let mut manifest = manifest_for_rig(manual, &home, instances)?;
    // The reader's cluster has one repository, and its key.
    set_secret(world, &home, "pg-backup-key", &json!({"passphrase": "only-for-tests"})).await?;
    let main = manifest["spec"]["backup"]["repositories"][0].clone();
    let before = json!({"spec": {"instances": instances, "durability": {"whenShort": "block"},
        "backup": {"repositories": [main]}}});
    let east = Cluster::minimal(world, &home, &before).await?;
    east.wait_until_whole(world, instances, FORM_TIMEOUT).await?;
    sql(world, &east, "CREATE TABLE notes AS SELECT 'before' AS note").await?;

    manual.run(&home, "umask").await?;
    manual.run(&away, "create secret").await?;
    east.patch(world, &manifest).await?;
    merge(&mut manifest["spec"], &json!({"site": {"name": "west", "partner": "east"}}));
    ensure!(east.patch(world, &manifest).await.is_err(), "east accepts the manifest of west");
    merge(&mut manifest["spec"], more);
    let west = Cluster::minimal(world, &away, &manifest).await?;
    let status = manual.run(&away, "condition=StandbySiteCurrent").await?;
    for words in ["west, the standby site", "east, last report", "Site lag"] {
        ensure!(status.contains(words), "the status lacks `{words}`: {status}");
    }
    expect_condition(world, &west, Kind::Degraded, "False", "").await?;
    west.wait_until_cleared(world, Kind::Reconciling).await?;
    Ok([east, west])
}

async fn expect_notes(world: &E2eWorld, cluster: &Cluster, pod: &str, wanted: &str) -> Result<()> {
    wait::until(&format!("{pod} in {} has {wanted}", cluster.namespace), FORM_TIMEOUT, async || {
        let found = sql_on(world, cluster, pod, NOTES).await?;
        wait::when(found == wanted, || found.clone())
    })
    .await
}

async fn is_standby_at(world: &E2eWorld, cluster: &Cluster, host: &str) -> Result<bool> {
    let login = async || connect_verified(world, cluster, &format!("host={host}")).await.map(Ok);
    wait::until(&format!("a login at {host}"), FORM_TIMEOUT, login).await
}

pub(crate) async fn follow_manual(world: &E2eWorld) -> Result<()> {
    let mut manual = ManualWalkthrough::new(world, &[PAGE]).await?;
    let [east, west] = &Box::pin(set_up(world, &mut manual, 2, &json!({}))).await?;
    ensure!(is_standby_at(world, west, &west.read_host()).await?, "west has a primary");
    let password = async |site: &Cluster| {
        world.api::<Secret>(&site.namespace).get("pg-app").await.map(|it| it.data?.remove("password"))
    };
    ensure!(password(east).await? == password(west).await?, "the sites have different passwords");

    west.patch(world, &json!({"spec": {"site": null}})).await?;
    expect_condition(world, west, Kind::SpecValid, "False", "can only be removed").await?;
    west.patch(world, &json!({"spec": {"site": {"name": "west", "partner": "east"}}})).await?;
    expect_condition(world, west, Kind::SpecValid, "False", "in the group shop").await?;
    west.patch(world, &json!({"spec": {"site": {"name": "west", "partner": "east", "group": "shop"}}}))
        .await?;
    expect_condition(world, west, Kind::SpecValid, "True", "").await?;
    let restart = format!("\"$MATRIARCH_PLUGIN\" restart -n {} --timeout=4m", west.namespace);
    manual.run_after(&restart, &east.namespace, "site switchover").await?;
    west.wait_until_whole(world, 2, FORM_TIMEOUT).await?;
    let both = format!(
        "{},{} target_session_attrs=read-write connect_timeout=3",
        east.write_host(),
        west.write_host()
    );
    ensure!(!is_standby_at(world, west, &both).await?, "clients do not find the primary");
    expect_condition(world, west, Kind::BackupHealthy, "True", "").await?;

    store::set_reachable(world, &east.namespace, false).await?;
    expect_condition(world, west, Kind::StandbySiteCurrent, "False", "repository main").await?;
    sql(world, west, "INSERT INTO notes VALUES ('extra')").await?;
    west.patch(world, &json!({"spec": {"instances": 0}})).await?;
    expect_condition(world, west, Kind::Ready, "False", "no member runs").await?;
    store::set_reachable(world, &east.namespace, true).await?;
    manual.run(&east.namespace, "site promote").await?;
    sql(world, east, "INSERT INTO notes VALUES ('later')").await?;
    west.patch(world, &json!({"spec": {"instances": 2}})).await?;
    let abandoned = manual.run(&west.namespace, "site.abandoned").await?;
    ensure!(abandoned.contains("-t02"), "{abandoned}");
    for pod in ["pg-0", "pg-1"] {
        expect_notes(world, west, pod, "before later").await?;
    }
    Box::pin(rescue(world, &mut manual, [east, west], &abandoned)).await?;

    expect_condition(world, east, Kind::BackupHealthy, "True", "").await?;
    west.delete_and_wait(world).await?;
    manual.run(&east.namespace, r#""site":null"#).await?;
    east.wait_until_cleared(world, Kind::StandbySiteCurrent).await?;
    ensure!(manual.unread.is_empty(), "not run: {:?}", manual.unread);
    east.wait_until_whole(world, 2, FORM_TIMEOUT).await.map(drop)
}

pub(crate) async fn upgrade_one(world: &E2eWorld) -> Result<()> {
    let mut manual = ManualWalkthrough::new(world, &[PAGE]).await?;
    let more = json!({
        "proxy": {"replicas": 1},
        "pools": [{"name": "shadow", "role": "delayed", "delay": "1m", "instances": 1}],
    });
    let [east, west] = &Box::pin(set_up(world, &mut manual, 1, &more)).await?;
    manual.run(&east.namespace, "site switchover").await?;
    ensure!(
        !is_standby_at(world, west, &format!("pg-pgproxy.{}.svc", west.namespace)).await?,
        "the proxy finds no primary"
    );
    expect_notes(world, west, "pg--shadow-0", "before").await?;

    sql(world, west, "INSERT INTO notes VALUES ('old')").await?;
    major_upgrade::request(world, west, 18, &json!({})).await?;
    wait::until("the upgrade", 2 * FORM_TIMEOUT, async || {
        let version = sql(world, west, "SHOW server_version_num").await?;
        wait::when(version.starts_with("18"), || version.clone())
    })
    .await?;
    expect_condition(world, west, Kind::StandbySiteCurrent, "False", "version is").await?;
    sql(world, west, "INSERT INTO notes VALUES ('upgraded')").await?;
    manual.run(&east.namespace, "site promote").await?;
    expect_notes(world, east, "pg-0", "before old").await?;
    expect_condition(world, west, Kind::Ready, "False", "this is the standby site").await
}

/// Fails if a switchover needs a network between the sites, or an operator once it has begun.
pub(crate) async fn switch_while_cut_off(world: &E2eWorld) -> Result<()> {
    world.policy_denial.set(Some(Denial::Drop));
    let mut manual = ManualWalkthrough::new(world, &[PAGE]).await?;
    let [east, west] = &Box::pin(set_up(world, &mut manual, 1, &json!({}))).await?;
    for (site, partner) in [(east, west), (west, east)] {
        let others =
            json!({"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": [partner.namespace]});
        let rules = [
            json!({"from": [{"namespaceSelector": {"matchExpressions": [others]}}]}),
            json!({"ports": [{"port": ports::HTTP}]}),
        ];
        network_policy::replace_policy(world, site, &rules).await?;
        let address = site
            .snapshot(world)
            .await?
            .members
            .pop()
            .and_then(|it| it.ip)
            .context("no member has an address")?;
        for port in [ports::POSTGRES, ports::PEER] {
            network_policy::expect_answer(&address, port, Some(Denial::Drop), async |command| {
                exec(world, &partner.namespace, "pg-0", command).await
            })
            .await?;
        }
    }
    // The switchover cannot end while the partner replays nothing.
    sql_on(world, west, "pg-0", "SELECT pg_wal_replay_pause()").await?;
    sql(world, east, "INSERT INTO notes VALUES ('cut')").await?;
    let record = east.snapshot(world).await?.record.context("east has no record")?;
    let request = SiteSwitchover { cluster_uid: record.cluster_uid, epoch: record.epoch.0 };
    east.patch(world, &json!({"metadata": {"annotations": {SiteSwitchover::ANNOTATION: request.write()}}}))
        .await?;
    east.wait_until(world, "the operator passes the request on", FORM_TIMEOUT, |seen| {
        seen.cluster.as_ref().and_then(SiteSwitchover::status).is_some()
    })
    .await?;
    let operator = control::find_operator(world).await?;
    control::scale(world, &operator, 0).await?;
    let outcome = async {
        ensure!(!is_standby_at(world, east, &east.write_host()).await?, "east has stopped too early");
        sql_on(world, west, "pg-0", "SELECT pg_wal_replay_resume()").await?;
        west.wait_until(world, "west takes over", FORM_TIMEOUT, |seen| seen.leader_pod().is_ok()).await?;
        ensure!(!is_standby_at(world, west, &west.write_host()).await?, "west has no primary");
        sql_on(world, west, "pg-0", "INSERT INTO notes VALUES ('later')").await?;
        expect_notes(world, east, "pg-0", "before cut later").await
    }
    .await;
    control::scale(world, &operator, operator.spec.replicas.unwrap_or(2)).await?;
    outcome?;
    expect_condition(world, east, Kind::Ready, "True", "this is the standby site").await?;
    west.wait_until_whole(world, 1, FORM_TIMEOUT).await.map(drop)
}
