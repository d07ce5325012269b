//! Follows `docs/backup.md`: runs each block of commands as it stands, and applies each block of YAML.
//!
//! Only the address of the store, the number of members and the time of the drill differ from the page.
//! Turned red by: a command that fails or prints nothing, a field that the API lacks, a block that no step here uses.

use anyhow::{Context, Result, ensure};
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use super::{RESTORE, archive_all, expect_rows, sql, store};
use crate::cluster::{Cluster, FORM, clusters, merge};
use crate::steps::set_secret;
use crate::world::World;

const PAGE: &str = include_str!("../../../../../docs/backup.md");

pub(crate) async fn follow_manual(world: &World) -> Result<()> {
    let storage = world.namespace("backup-store").await?;
    let authority = json!({"ca.crt": store::start(world, &storage).await?});
    let endpoint = format!("s3.{storage}.svc:7070");
    let address = json!({"endpoint": endpoint, "region": null, "pathStyle": true, "caSecret": "ca"});
    let on_the_rig = |mut manifest: Value| {
        merge(&mut manifest["spec"]["backup"]["repositories"][0]["s3"], &address);
        manifest["spec"]["instances"] = json!(1);
        manifest
    };
    let mut reader = Reader::new(world).await?;

    let home = world.namespace("backup-manual").await?;
    set_secret(world, &home, "ca", &authority).await?;
    reader.run(&home, "create secret generic pg-s3").await?;
    let change = on_the_rig(reader.yaml("credentialsSecret: pg-s3")?);
    let cluster = Cluster::from_example(world, &home, "minimal.yaml", &change).await?;
    cluster.whole(world, 1, FORM).await?;
    reader.run(&home, "condition=BackupHealthy").await?;
    reader.run(&home, "> pg-backup-key.txt").await?;
    let tables = "SET ROLE app; CREATE TABLE kept AS SELECT 1 AS a; CREATE VIEW orders AS TABLE kept";
    sql(world, &cluster, tables).await?;
    let request: api::PostgresBackup = serde_json::from_value(reader.yaml("kind: PostgresBackup")?)?;
    world.api(&home).create(&PostParams::default(), &request).await?;
    let list = reader.run(&home, "get pgbackup").await?;
    ensure!(list.matches("Completed").count() >= 2, "the list lacks a backup: {list}");

    let mut drill = reader.yaml("restoreDrill:")?;
    drill["spec"]["backup"]["restoreDrill"]["cron"] = json!("* * * * *");
    cluster.patch(world, &drill).await?;
    reader.run(&home, "condition=RestoreDrillPassed").await?;
    sql(world, &cluster, "INSERT INTO kept VALUES (2)").await?;
    archive_all(world, &cluster).await?;
    world.remove_namespace(&home).await?;

    // Nothing of the first namespace is left but the bucket and the file with the key.
    let empty = world.namespace("backup-recovery").await?;
    set_secret(world, &empty, "ca", &authority).await?;
    reader.run(&empty, "--from-file=passphrase").await?;
    let manifest = on_the_rig(reader.yaml("name: pg2")?);
    let copy = Cluster::apply(world, &empty, manifest.clone()).await?;
    reader.run(&empty, "status.restored").await?;
    expect_rows(world, &copy, "1,2").await?;

    // The other blocks are options of that manifest, which the API server checks in a dry run.
    for block in reader.unread {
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

/// Somebody with a shell who works through the page.
struct Reader {
    /// The blocks that were not used yet, each with its language in the first line.
    unread: Vec<&'static str>,
    /// Shell commands that point kubectl to the rig.
    environment: String,
    directory: tempfile::TempDir,
}

impl Reader {
    async fn new(world: &World) -> Result<Self> {
        let unread = PAGE.split("```").skip(1).step_by(2).collect();
        Ok(Self { unread, environment: world.rig(&["env"]).await?, directory: tempfile::tempdir()? })
    }

    /// Takes the first unread block that contains these words.
    fn take_block(&mut self, words: &str) -> Result<&'static str> {
        let index = self.unread.iter().position(|block| block.contains(words));
        let block = self.unread.remove(index.with_context(|| format!("the page has no block with {words}"))?);
        Ok(block.split_once('\n').unwrap_or_default().1)
    }

    fn yaml(&mut self, words: &str) -> Result<Value> {
        Ok(serde_yaml::from_str(self.take_block(words)?)?)
    }

    /// Runs a block in this namespace, and returns what it has printed.
    async fn run(&mut self, namespace: &str, words: &str) -> Result<String> {
        let block = self.take_block(words)?;
        // grep fails without output, which is what a wrong JSONPath gives.
        let kubectl =
            format!(r#"kubectl() {{ timeout {} kubectl -n {namespace} "$@" | grep .; }}"#, RESTORE.as_secs());
        let mut shell = tokio::process::Command::new("bash");
        shell.args(["-euo", "pipefail", "-c", &format!("{}\n{kubectl}\n{block}", self.environment)]);
        let output = shell.envs(store::CREDENTIALS).current_dir(&self.directory).output().await?;
        ensure!(
            output.status.success(),
            "{block}{}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}
