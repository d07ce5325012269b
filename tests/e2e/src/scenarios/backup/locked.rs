//! Follows `docs/immutable-backups.md`: all files of a locked bucket are deleted, and restored from their versions.

use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use api::health::Kind;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

use super::{archive_all, expect_condition, expect_rows, sql, store, wait_for_backup};
use crate::cluster::{Cluster, FORM_TIMEOUT, HANG_LIMIT, merge};
use crate::steps::set_secret;
use crate::wait;
use crate::walkthrough::ManualWalkthrough;
use crate::world::{E2eWorld, rig_directory};

const PAGE: &str = include_str!("../../../../../docs/immutable-backups.md");
const SERVER: &str = "minio";
const PASSWORD: &str = "only-for-tests";
/// A listing of versions has at most 1000 entries, and pgBackRest must follow it to the next page.
const EXTRA_FILES: u32 = 1100;

/// Fails if the member's credentials can remove a version, if an archived row is missing after the restore, or if a
/// time that cannot be restored gets no explanation.
pub(crate) async fn restore_deleted_backups(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("locked").await?;
    let mut manual = ManualWalkthrough::new(world, &[PAGE]).await?;
    let store = LockedStore::start(world, &namespace).await?;
    manual.run_after(&store.prelude(), &namespace, "--with-lock").await?;
    store.create_member(manual.take_block("s3:ListBucketVersions")?).await?;
    let keys = json!({"AWS_ACCESS_KEY_ID": "member", "AWS_SECRET_ACCESS_KEY": PASSWORD});
    set_secret(world, &namespace, "pg-s3", &keys).await?;
    let key = "pg-backup-key";
    set_secret(world, &namespace, key, &json!({"passphrase": "only-for-tests"})).await?;

    let mut rescue = manual.yaml("repositoryAsOf")?;
    let on_the_rig = json!({"endpoint": format!("{SERVER}:7070"), "region": "us-east-1", "pathStyle": true, "plainHttp": true});
    merge(&mut rescue["spec"]["backup"]["repositories"][0]["s3"], &on_the_rig);
    rescue["spec"]["instances"] = json!(1);
    let s3 = &rescue["spec"]["backup"]["repositories"][0]["s3"];
    let mut unversioned = s3.clone();
    merge(&mut unversioned, &json!({"bucket": "plain", "credentialsSecret": SERVER}));
    let repositories = json!([
        {"name": "main", "encryptionSecret": key, "s3": s3},
        {"name": "plain", "encryptionSecret": key, "s3": unversioned},
    ]);
    let too_early = Timestamp::now();
    let manifest = json!({"spec": {"instances": 1, "backup": {"repositories": repositories}}});
    let original = Cluster::minimal(world, &namespace, &manifest).await?;
    original.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    let directory = wait_for_backup(world, &original).await?.cluster_uid;
    sql(world, &original, "CREATE TABLE kept AS SELECT 1 AS a").await?;
    archive_all(world, &original).await?;
    sql(world, &original, "INSERT INTO kept VALUES (2)").await?;
    archive_all(world, &original).await?;
    original.delete_and_wait(world).await?;
    store.add_many_versions(&directory).await?;

    let intact = Timestamp::now();
    wait_for_next_second(intact).await?;
    store.shell("mc rm --recursive --force member/locked").await?;
    let left = store.shell("mc rm --recursive --force --versions member/locked >/dev/null 2>&1 || true; mc ls --recursive admin/locked").await?;
    ensure!(left.trim().is_empty(), "the bucket still has {left}");
    world.say(manual.run_after(&store.prelude(), &namespace, "--versions").await?);
    let too_late = wait_for_next_second(Timestamp::now()).await?;

    let with_time = |time: Timestamp, s3: &Value| {
        let mut manifest = rescue.clone();
        manifest["spec"]["bootstrap"]["restore"]["repositoryAsOf"] = json!(time.to_string());
        manifest["spec"]["backup"]["repositories"][0]["s3"] = s3.clone();
        manifest
    };
    let expect_refusal = async |time, s3, words| {
        let rescued = Cluster::apply(world, &namespace, with_time(time, s3)).await?;
        expect_condition(world, &rescued, Kind::Ready, "False", words).await
    };
    expect_refusal(too_early, &unversioned, "the bucket keeps no versions, so its earlier state").await?;
    expect_refusal(too_early, s3, "before its first backup had ended").await?;
    store.shell("mc rm --recursive --force admin/plain").await?;
    expect_refusal(intact, &unversioned, "no trace of a backup at any time, so the bucket keeps no versions")
        .await?;
    expect_refusal(too_late, s3, "had already been deleted").await?;

    let rescued =
        Cluster::apply(world, &namespace, with_time(intact + SignedDuration::from_secs(1), s3)).await?;
    world.say(manual.run(&namespace, "condition=BackupHealthy").await?);
    expect_rows(world, &rescued, "1,2").await?;
    ensure!(
        wait_for_backup(world, &rescued).await?.cluster_uid != directory,
        "the old directory is written to"
    );
    ensure!(manual.unread.is_empty(), "no step runs these blocks: {:?}", manual.unread);
    world.remove_namespace(&namespace).await
}

/// The store dates versions, and pgBackRest compares them, in whole seconds. Returns the time after the wait.
async fn wait_for_next_second(after: Timestamp) -> Result<Timestamp> {
    let has_passed = async || wait::when(Timestamp::now().as_second() > after.as_second() + 1, String::new);
    wait::until("the next second", HANG_LIMIT, has_passed).await?;
    Ok(Timestamp::now())
}

/// The server `minio` in a pod, and a local port through which `mc` reaches it.
struct LockedStore {
    _forward: Child,
    address: String,
    home: tempfile::TempDir,
}

impl LockedStore {
    async fn start(world: &E2eWorld, namespace: &str) -> Result<Self> {
        let settings = [
            ("MINIO_ROOT_USER", "admin"),
            ("MINIO_ROOT_PASSWORD", PASSWORD),
            ("MINIO_UPDATE", "off"),
            ("MINIO_BROWSER", "off"),
            ("HOME", "/data"),
        ];
        let container = json!({
            "args": ["server", "--quiet", "--address", ":7070", "/data/store"],
            "env": settings.map(|(name, value)| json!({"name": name, "value": value})),
        });
        let keys = json!({"AWS_ACCESS_KEY_ID": "admin", "AWS_SECRET_ACCESS_KEY": PASSWORD});
        store::start_server(world, namespace, SERVER, keys, container).await?;
        let mut forward = Command::new(rig_directory()?.join("bin/kubectl"));
        forward.args(["port-forward", "--address=127.0.0.1", "-n", namespace, SERVER, ":7070"]);
        forward.env("KUBECONFIG", &world.kubeconfig).stdout(Stdio::piped()).kill_on_drop(true);
        let mut forward = forward.spawn()?;
        let mut lines = BufReader::new(forward.stdout.take().context("kubectl has no output")?).lines();
        let first = lines.next_line().await?.unwrap_or_default();
        let address = first.split(' ').nth(2).with_context(|| format!("no port in {first:?}"))?.to_owned();
        // kubectl prints a line for each connection, and would block on a full pipe.
        tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
        let store = Self { _forward: forward, address, home: tempfile::tempdir()? };
        let creates = async || store.shell("mc mb --ignore-existing admin/plain").await.map(Ok);
        wait::until("MinIO creates a bucket", HANG_LIMIT, creates).await?;
        Ok(store)
    }

    /// Shell commands that define `mc` with the aliases `admin` and `member`.
    fn prelude(&self) -> String {
        let alias = |user: &str| format!("export MC_HOST_{user}=http://{user}:{PASSWORD}@{}", self.address);
        let mc =
            format!(r#"mc() {{ "$MATRIARCH_MC" --config-dir '{}/mc' "$@"; }}"#, self.home.path().display());
        [alias("admin"), alias("member"), mc].join("\n")
    }

    async fn shell(&self, script: &str) -> Result<String> {
        let mut shell = Command::new("bash");
        shell
            .args(["-euc", &format!("{}\n{script}", self.prelude())])
            .current_dir(&self.home)
            .stdin(Stdio::null());
        let output = shell.output().await?;
        ensure!(output.status.success(), "{script}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    async fn create_member(&self, policy: &str) -> Result<()> {
        std::fs::write(self.home.path().join("policy.json"), policy)?;
        let script = format!(
            "mc admin user add admin member {PASSWORD}; mc admin policy create admin member policy.json
            mc admin policy attach admin member --user member"
        );
        self.shell(&script).await.map(drop)
    }

    /// Gives a directory that every restore lists more versions than one page holds.
    async fn add_many_versions(&self, directory: &str) -> Result<()> {
        let script = format!(
            "mkdir many; for n in $(seq {EXTRA_FILES}); do echo > many/0-$n; done
            mc cp --quiet --recursive many/ member/locked/{directory}/backup/postgres/ >/dev/null"
        );
        self.shell(&script).await.map(drop)
    }
}
