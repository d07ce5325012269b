//! Imports a database with the manifest and the commands of `docs/migrate.md`. The source is another cluster.

use anyhow::{Context, Result, bail, ensure};
use api::health::{Kind, Reason};
use api::{ImportPhase, names};
use k8s_openapi::api::core::v1::Secret;
use serde_json::json;

use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::faults::exec;
use crate::plugin::PluginUser;
use crate::snapshot::ClusterSnapshot;
use crate::steps::expect_condition;
use crate::walkthrough::ManualWalkthrough;
use crate::world::E2eWorld;

const PAGE: &str = include_str!("../../../../docs/migrate.md");
const SHOP: &str = "CREATE ROLE clerk LOGIN PASSWORD 'hidden from shop'; SET ROLE shop;
    CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, note text);
    INSERT INTO orders (note) SELECT random() FROM generate_series(1, 1000)";
pub(super) const ORDERS: &str = "SELECT count(*), md5(string_agg(o::text, ',' ORDER BY id)) FROM orders o";
const NEXT_MIGRATION: &str = "ALTER TABLE orders ADD is_paid bool;
    CREATE TABLE refunds (id bigint REFERENCES orders); INSERT INTO orders DEFAULT VALUES RETURNING id";

/// This scenario fails if:
/// - a mistyped database is not reported with its remedy, or an edit does not correct it,
/// - a row or the report is missing, or the application cannot change its schema, or
/// - removing `import` and its Secrets restarts anything.
pub(crate) async fn follow_manual(world: &E2eWorld) -> Result<()> {
    let home = world.namespace("import").await?;
    let mut manual = ManualWalkthrough::new(world, &[PAGE]).await?;
    let mut manifest = manual.yaml("kind: PostgresCluster")?;
    let spec = json!({"instances": 1, "bootstrap": {"init": manifest["spec"]["bootstrap"]["init"]}});
    let old = Cluster::minimal(world, &home, &json!({"metadata": {"name": "old"}, "spec": spec})).await?;
    let user = PluginUser::new(world, &home, "edit").await?;
    old.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    user.sql(&["old"], SHOP).await?;

    manifest["spec"]["instances"] = json!(1);
    manifest["spec"]["bootstrap"]["import"]["host"] = json!(old.write_host());
    let mut mistyped = manifest.clone();
    mistyped["spec"]["bootstrap"]["init"]["database"] = json!("shpo");
    manual.write("pg.yaml", &mistyped.to_string())?;
    manual.write("ca.crt", &app_secret(world, &old, "ca.crt").await?)?;
    manual.set("PASSWORD", &app_secret(world, &old, "password").await?);
    manual.run(&home, "kubectl apply").await?;
    let new = Cluster::apply(world, &home, mistyped).await?;
    new.wait_for_condition(world, Kind::Ready, |it| {
        it.reason == Reason::CannotInitialise && it.message.contains("shpo")
    })
    .await?;
    let remedy = user.expect_words(3, "status pg", "correct bootstrap.import.databases").await?;
    ensure!(remedy.contains(r#""shop""#), "the right name is not offered: {remedy}");
    world.say(remedy);

    // The image has no CAs, and the public ones do not know the source.
    new.patch(world, &json!({"spec": {"bootstrap": {"import": {"tlsSecret": null}}}})).await?;
    new.wait_for_condition(world, Kind::Ready, |it| it.message.contains("certificate verify failed")).await?;

    let new = Cluster::apply(world, &home, manifest).await?;
    let before = wait_for_import(world, &new, 1).await?;
    expect_condition(world, &new, Kind::ImportSourceChanged, "False", "").await?;
    let report = manual.run(&home, "matriarch status").await?;
    world.say(&report);
    ensure!(report.contains("need a new password:\n    - clerk"), "the report lacks the role clerk");
    ensure!(!report.contains(Kind::ImportSkipped.as_str()), "the corrected import counts as skipped");
    let (theirs, ours) = (user.sql(&["old"], ORDERS).await?, user.sql(&["pg"], ORDERS).await?);
    ensure!(theirs == ours, "the orders {theirs} became {ours}");
    let uri = app_secret(world, &new, "uri").await?;
    let next = exec(world, &home, "old-0", &["psql", "-XqAtc", NEXT_MIGRATION, &uri]).await?;
    ensure!(next.trim() == "1001", "the next order is {next}");

    let started = async || user.sql(&["pg"], "SELECT pg_postmaster_start_time()").await;
    let first_start = started().await?;
    manual.run(&home, "kubectl delete secret").await?;
    expect_condition(world, &new, Kind::Progressing, "False", "").await?;
    expect_condition(world, &new, Kind::SpecValid, "True", "").await?;
    let after = new.wait_until_whole(world, 1, HEAL_TIMEOUT).await?;
    after.ensure_untouched_since(&before)?;
    ensure!(after.condition(Kind::ImportSourceChanged).is_none(), "the condition outlives the field");
    ensure!(started().await? == first_start, "PostgreSQL was restarted");
    world.remove_namespace(&home).await
}

/// Waits until the cluster is whole. Fails at once if an attempt with the present spec fails.
pub(super) async fn wait_for_import(
    world: &E2eWorld,
    cluster: &Cluster,
    instances: usize,
) -> Result<ClusterSnapshot> {
    let failure = |seen: &ClusterSnapshot| {
        let object = seen.cluster.as_ref()?;
        let import = object.import_status()?;
        (import.phase == ImportPhase::Failed && import.is_about(object)).then(|| import.join_obstacles())
    };
    let lack = |seen: &ClusterSnapshot| seen.deficiency(instances).filter(|_| failure(seen).is_none());
    let seen = cluster.wait_while(world, "the import ends", FORM_TIMEOUT, lack).await?;
    if let Some(failure) = failure(&seen) {
        bail!("the import has failed: {failure}");
    }
    cluster.wait_for_condition(world, Kind::Ready, |it| it.status == "True").await?;
    Ok(seen)
}

pub(super) async fn app_secret(world: &E2eWorld, cluster: &Cluster, key: &'static str) -> Result<String> {
    let secret = world.api::<Secret>(&cluster.namespace).get(&names::app_secret(&cluster.name)).await?;
    Ok(String::from_utf8(secret.data.unwrap_or_default().remove(key).context(key)?.0)?)
}
