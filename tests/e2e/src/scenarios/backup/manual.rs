//! Follows `docs/backup.md` and `docs/restore.md`: runs their commands unchanged, and sends their YAML to the
//! API server.
//!
//! In the YAML, the test adapts the connection to the object store, the number of members and the restore
//! drill's schedule. It fails if a command fails, if kubectl prints nothing, or if the YAML uses a field that
//! the CRD lacks. It also fails if a page has a block that the test does not use.

use anyhow::{Context, Result, ensure};
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use super::{archive_all, expect_rows, sql, store};
use crate::cluster::{Cluster, FORM_TIMEOUT, clusters, merge};
use crate::steps::set_secret;
use crate::walkthrough::ManualWalkthrough;
use crate::world::E2eWorld;

const PAGES: [&str; 2] =
    [include_str!("../../../../../docs/backup.md"), include_str!("../../../../../docs/restore.md")];

pub(crate) async fn follow_manual(world: &E2eWorld) -> Result<()> {
    let storage = world.namespace("backup-store").await?;
    let authority = json!({"ca.crt": store::start(world, &storage).await?});
    let endpoint = format!("s3.{storage}.svc:7070");
    let address = json!({"endpoint": endpoint, "region": null, "pathStyle": true, "caSecret": "ca"});
    let on_the_rig = |mut manifest: Value| {
        merge(&mut manifest["spec"]["backup"]["repositories"][0]["s3"], &address);
        manifest["spec"]["instances"] = json!(1);
        manifest
    };
    let mut manual = ManualWalkthrough::new(world, &PAGES).await?;
    for (variable, value) in store::CREDENTIALS {
        manual.set(variable, value);
    }

    let home = world.namespace("backup-manual").await?;
    set_secret(world, &home, "ca", &authority).await?;
    manual.run(&home, "create secret generic pg-s3").await?;
    manual.run(&home, "> pg-backup-key.txt").await?;
    let change = on_the_rig(manual.yaml("credentialsSecret: pg-s3")?);
    let cluster = Cluster::minimal(world, &home, &change).await?;
    cluster.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    manual.run(&home, "condition=BackupHealthy").await?;
    let tables = "SET ROLE app; CREATE TABLE kept AS SELECT 1 AS a; CREATE VIEW orders AS TABLE kept";
    sql(world, &cluster, tables).await?;
    let request: api::PostgresBackup = serde_json::from_value(manual.yaml("kind: PostgresBackup")?)?;
    world.api(&home).create(&PostParams::default(), &request).await?;
    let list = manual.run(&home, "get pgbackup").await?;
    ensure!(list.matches("Completed").count() >= 2, "the list lacks a backup: {list}");

    let mut drill = manual.yaml("restoreDrill:")?;
    drill["spec"]["backup"]["restoreDrill"]["cron"] = json!("* * * * *");
    cluster.patch(world, &drill).await?;
    manual.run(&home, "condition=RestoreDrillPassed").await?;
    sql(world, &cluster, "INSERT INTO kept VALUES (2)").await?;
    archive_all(world, &cluster).await?;
    world.remove_namespace(&home).await?;

    // The cluster's namespace is gone. Recover from only the bucket and the saved key, `pg-backup-key.txt`.
    let empty = world.namespace("backup-recovery").await?;
    set_secret(world, &empty, "ca", &authority).await?;
    manual.run(&empty, "--from-file=passphrase").await?;
    let manifest = on_the_rig(manual.yaml("name: pg2")?);
    let copy = Cluster::apply(world, &empty, manifest.clone()).await?;
    manual.run(&empty, "status.restored").await?;
    expect_rows(world, &copy, "1,2").await?;

    // The remaining blocks are variants of the restore manifest. Let the API server check them in a dry run.
    for block in manual.unread {
        let text =
            block.strip_prefix("yaml\n").with_context(|| format!("no step runs this block: {block}"))?;
        let mut variant = manifest.clone();
        variant["metadata"]["name"] = json!("variant");
        variant["spec"]["bootstrap"] = json!({});
        merge(&mut variant, &serde_yaml::from_str(text)?);
        let dry_run = PatchParams::apply("manual").dry_run();
        clusters(world, &empty).patch("variant", &dry_run, &Patch::Apply(variant)).await.context(block)?;
    }
    world.remove_namespace(&empty).await?;
    world.remove_namespace(&storage).await
}
