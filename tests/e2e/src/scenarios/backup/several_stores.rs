//! One cluster backs up to S3, Azure and GCS at once.
//!
//! The scenario checks that:
//! - an unreachable repository does not delay the other repositories,
//! - WAL is kept until every repository has it, and
//! - a repository that is added later gets the history file of the current timeline.

use anyhow::{Result, ensure};
use api::health::Kind;
use serde_json::{Value, json};

use super::{
    archive_all, begin_restore, expect_condition, expect_rows, sql, start_cluster, store, wait_for_backup,
};
use crate::cluster::HEAL_TIMEOUT;
use crate::steps::set_secret;
use crate::world::E2eWorld;

/// `only-for-tests` in Base64.
const AZURE_KEY: &str = "b25seS1mb3ItdGVzdHM=";
/// A Node.js script. It makes a shared access signature (SAS) for the Azure account, uses the SAS to create
/// the blob container `backups`, and prints the SAS.
const CREATE_CONTAINER: &str = r"
const grant = {sp: 'rwdlac', ss: 'b', srt: 'sco', se: '2099-01-01T00:00:00Z', sv: '2019-12-12'};
const signed = ['matriarch', grant.sp, grant.ss, grant.srt, '', grant.se, '', '', grant.sv, ''].join('\n');
const sig = require('crypto').createHmac('sha256', 'only-for-tests').update(signed).digest('base64');
const token = new URLSearchParams({...grant, sig}).toString();
fetch('https://localhost:7070/matriarch/backups?restype=container&' + token, {method: 'PUT'})
  .then(answer => { require('assert').equal(answer.status, 201); console.log('?' + token); });";

pub(crate) async fn use_three_stores(world: &E2eWorld) -> Result<()> {
    let cluster = start_cluster(world, "backup-stores", 2).await?;
    let namespace = &cluster.namespace;
    let (mut azure, gcs) = tokio::try_join!(start_azure(world, namespace), start_gcs(world, namespace))?;
    // Fail over first, so that the new timeline's history file is archived before Azure and GCS are added.
    let leader = cluster.leader(world).await?;
    cluster.delete_pod(world, &leader, None).await?;
    cluster.wait_until_whole(world, 2, HEAL_TIMEOUT).await?;
    sql(world, &cluster, "CREATE TABLE kept AS SELECT 1 AS a").await?;
    archive_all(world, &cluster).await?;
    cluster.patch(world, &json!({"spec": {"backup": {"repositories": [store::s3(), azure, gcs]}}})).await?;
    expect_condition(world, &cluster, Kind::BackupHealthy, "True", "repository gcs").await?;
    let first = wait_for_backup(world, &cluster).await?.repositories.remove(0).last_backup;

    store::set_reachable(world, namespace, false).await?;
    for row in 2..=6 {
        sql(world, &cluster, &format!("INSERT INTO kept VALUES ({row})")).await?;
        sql(world, &cluster, "SELECT pg_switch_wal(), pg_sleep(1)").await?;
    }
    expect_condition(world, &cluster, Kind::BackupHealthy, "False", "repository main").await?;
    let restore = async |name, repository| {
        let copy = begin_restore(world, &cluster, name, repository, &json!({})).await?;
        expect_rows(world, &copy, "1,2,3,4,5,6").await?;
        world.say(format!("{name} has all rows"));
        copy.delete(world).await
    };
    azure["azure"]["credentialsSecret"] = json!("azure-sas");
    restore("from-azure", azure).await?;
    restore("from-gcs", gcs).await?;

    store::set_reachable(world, namespace, true).await?;
    archive_all(world, &cluster).await?;
    let last = wait_for_backup(world, &cluster).await?.repositories.remove(0).last_backup;
    ensure!(last == first, "the archive had a gap, which another backup closed: {last:?}");
    restore("from-s3", store::s3()).await?;
    world.remove_namespace(namespace).await
}

/// Starts the Azure emulator, and returns a repository that uses the account key. Also writes a shared access
/// signature to the Secret `azure-sas`.
async fn start_azure(world: &E2eWorld, namespace: &str) -> Result<Value> {
    let container = json!({
        "args": [
            "--blobHost", "0.0.0.0", "--blobPort", "7070", "--cert", "/tls/tls.crt", "--key", "/tls/tls.key",
            "--location", "/data", "--disableProductStyleUrl", "--disableTelemetry", "--silent",
        ],
        "env": [
            {"name": "AZURITE_ACCOUNTS", "value": format!("matriarch:{AZURE_KEY}")},
            {"name": "NODE_EXTRA_CA_CERTS", "value": "/tls/ca.crt"},
        ],
    });
    store::start_server(world, namespace, "azure", json!({"AZURE_STORAGE_KEY": AZURE_KEY}), container)
        .await?;
    let token = world
        .rig(&["kubectl", "exec", "-n", namespace, "azure", "--", "node", "-e", CREATE_CONTAINER])
        .await?;
    set_secret(world, namespace, "azure-sas", &json!({"AZURE_STORAGE_SAS_TOKEN": token})).await?;
    Ok(json!({"name": "azure", "encryptionSecret": store::KEY, "azure": {
        "account": "matriarch", "container": "backups", "endpoint": "azure:7070", "pathStyle": true,
        "credentialsSecret": "azure", "caSecret": "azure",
    }}))
}

async fn start_gcs(world: &E2eWorld, namespace: &str) -> Result<Value> {
    // The emulator does not check signatures, so any private key will do.
    let now = jiff::Timestamp::now();
    let signer =
        pki::Authority::create("gcs", now)?.issue(&pki::Leaf::server(vec!["gcs".to_owned()]), now)?;
    let key = json!({
        "type": "service_account", "client_email": "backups@rig.test", "private_key": signer.key_pem(),
        "token_uri": "https://gcs:7070/token",
    });
    store::start_server(world, namespace, "gcs", json!({"key.json": format!("{key:#}")}), json!({})).await?;
    Ok(json!({"name": "gcs", "encryptionSecret": store::KEY, "gcs": {
        "bucket": "backups", "endpoint": "gcs:7070", "credentialsSecret": "gcs", "caSecret": "gcs",
    }}))
}
