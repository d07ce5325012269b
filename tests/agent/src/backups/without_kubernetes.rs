//! Runs the commands of `docs/restore-without-kubernetes.md` on the repository of a cluster that is gone.

use std::fs;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use api::names;
use ha::{Epoch, Timeline};
use kubernetes::record::RECORD_ANNOTATION;
use postgres::Session;

use super::fixture::{BackedUpCluster, PREFIX};
use crate::objects::{CLUSTER, CLUSTER_UID, LONG_TIMEOUT, NAMESPACE};
use crate::test_cluster::{WAIT_TIMEOUT, postgres_binaries};

const PAGE: &str = include_str!("../../../../docs/restore-without-kubernetes.md");
/// Adds the lines that the page's table names for `pathStyle` and `caSecret`.
const ADAPT_TO_THE_STORE: &str =
    r#"printf '%s\n' repo1-s3-uri-style=path "repo1-storage-ca-file=$PWD/ca.crt" >> pgbackrest.conf"#;
/// Without this option, PostgreSQL searches for the latest timeline itself.
const NAME_THE_TIMELINE: &str = " --target-timeline=$((timeline))";
const PRINT_DUMPED_TABLE: &str = "pg_restore --data-only --table=kept --file=- app.dump";

pub(super) async fn page_brings_the_data_back(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    cluster.start(2).await?;
    write(cluster, "pg-0", "CREATE TABLE public.kept AS SELECT 'row 1' AS a").await?;
    skip_a_timeline(cluster)?;
    cluster.switch_over("pg-0", "pg-1").await?;
    write(cluster, "pg-1", "INSERT INTO public.kept VALUES ('row 2')").await?;
    // pgBackRest needs a target in a later second than the end of the backup.
    let time = cluster.query("pg-1", "SELECT clock_timestamp()::text FROM pg_sleep(1)").await?;
    write(cluster, "pg-1", "INSERT INTO public.kept VALUES ('row 3')").await?;
    let last = cluster.archive_all("pg-1").await?;
    cluster.kill_all();
    ensure!(last.starts_with("00000004"), "no timeline was skipped before {last}");

    let before = cluster.store.files(PREFIX);
    let plain = PAGE.replace(NAME_THE_TIMELINE, "");
    ensure!(plain != PAGE, "the page names the timeline in another way");
    let (all, earlier) =
        tokio::try_join!(follow_page(cluster, "all", &plain, ""), follow_page(cluster, "time", PAGE, &time))?;
    ensure!(all == ["row 1", "row 2", "row 3"], "the end of the archive has {all:?}");
    ensure!(earlier == ["row 1", "row 2"], "{time} has {earlier:?}");
    ensure!(cluster.store.files(PREFIX) == before, "the commands have changed the repository");

    // Earlier releases left this gap, which the page's own commands must pass to reach the damaged segment.
    fs::remove_file(cluster.store.find(PREFIX, "00000002.history").map_err(anyhow::Error::msg)?)?;
    fs::write(cluster.store.find(PREFIX, &format!("{last}-")).map_err(anyhow::Error::msg)?, [0x55; 64])?;
    let damaged = follow_page(cluster, "damaged", PAGE, "").await;
    let has_stopped =
        damaged.as_ref().is_err_and(|error| error.to_string().contains("could not restore file"));
    ensure!(has_stopped, "an unreadable segment was taken for the end of the archive: {damaged:?}");
    Ok(())
}

async fn write(cluster: &BackedUpCluster, leader: &str, sql: &str) -> anyhow::Result<()> {
    let session = Session::open_database(&cluster.member(leader).layout, "app", LONG_TIMEOUT).await?;
    Ok(session.batch("write", sql).await?)
}

/// Records a term on timeline 3 whose winner never became primary, so that the next leader takes timeline 4.
/// Its promotion may pass through timeline 3, but never through 2, which is therefore no ancestor.
fn skip_a_timeline(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    let mut lease = cluster.api.get("leases", &names::lease(CLUSTER)).context("there is no Lease")?;
    let mut record = crate::state::record(lease.clone()).context("there is no record")?;
    let mut unused = record.history.first().context("the record has no history")?.clone();
    (unused.epoch, unused.timeline) = (Epoch(0), Timeline(3));
    record.history.insert(0, unused);
    record.generation += 1;
    lease["metadata"]["annotations"][RECORD_ANNOTATION] = serde_json::to_string(&record)?.into();
    cluster.api.put("leases", lease);
    Ok(())
}

/// Runs the page's `sh` blocks in one shell and a new directory. Returns the rows of the dump that they take.
async fn follow_page(
    cluster: &BackedUpCluster,
    name: &str,
    page: &str,
    time: &str,
) -> anyhow::Result<Vec<String>> {
    let mut blocks: Vec<&str> =
        page.split("\n```sh\n").skip(1).filter_map(|rest| Some(rest.split_once("\n```")?.0)).collect();
    blocks.insert(1, ADAPT_TO_THE_STORE);
    blocks.push(PRINT_DUMPED_TABLE);

    let repository = cluster.store.repository(PREFIX);
    let field = |name: &str| repository["s3"][name].as_str().context("the repository lacks a field");
    let secret = cluster.api.get("secrets", field("credentialsSecret")?).context("there is no Secret")?;
    let key = |key: &str| {
        let bytes: k8s_openapi::ByteString = serde_json::from_value(secret["data"][key].clone())?;
        anyhow::Ok(String::from_utf8(bytes.0)?)
    };
    let directory = cluster.root().join(name);
    fs::create_dir(&directory)?;
    fs::write(directory.join("pg-backup-key.txt"), key("passphrase")?)?;
    fs::write(directory.join("ca.crt"), key("ca.crt")?)?;
    let (pgbackrest, postgres) = (std::env::var("MATRIARCH_PGBACKREST")?, postgres_binaries());
    let run = tokio::process::Command::new("/bin/sh")
        .args(["-euc", &blocks.join("\n")])
        .current_dir(&directory)
        .env_clear()
        .env("PATH", format!("{pgbackrest}:{}:/usr/bin:/bin", postgres.directory().display()))
        .env("AWS_ACCESS_KEY_ID", key("AWS_ACCESS_KEY_ID")?)
        .env("AWS_SECRET_ACCESS_KEY", key("AWS_SECRET_ACCESS_KEY")?)
        .envs([("BUCKET", field("bucket")?), ("ENDPOINT", field("endpoint")?), ("REGION", "us-east-1")])
        .envs([("PREFIX", PREFIX), ("DIRECTORY", CLUSTER_UID), ("TIME", time)])
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(WAIT_TIMEOUT, run).await.context("the commands do not end")??;
    let (printed, errors) = (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
    let log = fs::read_to_string(directory.join("postgres.log")).unwrap_or_default();
    ensure!(output.status.success() && errors.is_empty(), "{}: {errors}\n{printed}\n{log}", output.status);
    let is_listed = |line: &str| line.starts_with(CLUSTER_UID) && line.contains(NAMESPACE);
    ensure!(printed.lines().any(is_listed), "the directory is not listed with its name: {printed}");
    Ok(printed.lines().filter(|line| line.starts_with("row ")).map(str::to_owned).collect())
}
