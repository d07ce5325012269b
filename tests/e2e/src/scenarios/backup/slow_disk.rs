//! A backup begins while the primary has more dirty pages than its disk can write in a minute.

use std::time::Duration;

use anyhow::{Result, ensure};
use api::PostgresBackup;
use api::names::paths;
use kube::api::PostParams;
use serde_json::json;

use super::wait_for_backup;
use crate::client::{ClientOptions, ClientPod, gaps};
use crate::cluster::{Cluster, FORM_TIMEOUT, report_duration};
use crate::faults::{self, MemberDisk, Victim, exec};
use crate::steps::sql;
use crate::wait;
use crate::world::{E2eWorld, now};

/// 310 MB at this rate stand for 8 GB at 125 MB/s.
const MIB_PER_SECOND: u32 = 5;
const DIRTY_PAGES: &str = "CREATE TABLE dirty (g int, x text) WITH (fillfactor = 10);
    INSERT INTO dirty SELECT g, repeat('x', 500) FROM generate_series(1, 40000) g";
const TARGET_GAP: Duration = Duration::from_secs(3);
/// A checkpoint at full speed stops commits for a minute.
const MAX_GAP: Duration = Duration::from_secs(15);
const SLOW_BACKUP_TIMEOUT: Duration = Duration::from_secs(480);

pub(crate) async fn back_up_slow_disk(world: &E2eWorld) -> Result<()> {
    let parameters = json!({"shared_buffers": "512MB", "max_wal_size": "1GB", "checkpoint_timeout": "30min",
        "bgwriter_lru_maxpages": "0", "autovacuum": "off"});
    let change = json!({"spec": {
        "storage": {"size": "1500Mi", "storageClass": MemberDisk::CLASS},
        "resources": {"limits": {"memory": "1Gi"}},
        "backup": {"repositories": [{"name": "local", "volume": {"size": "2Gi"}}]},
        "postgres": {"parameters": parameters},
    }});
    let cluster = Cluster::minimal(world, &world.namespace("backup-slow-disk").await?, &change).await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    wait_for_backup(world, &cluster).await?;
    // Only these volumes of the rig are file systems of their own.
    let method = sql(world, &cluster, "SHOW recovery_init_sync_method").await?;
    ensure!(method == "syncfs", "a start after a crash would flush with {method}");
    let leader = Victim::of(&cluster, before.leader_pod()?)?;
    let client =
        ClientPod::start(world, &cluster, &ClientOptions { only_kept: true, ..ClientOptions::default() })
            .await?;
    sql(world, &cluster, DIRTY_PAGES).await?;
    exec(world, &leader.namespace, &leader.pod, &["sync", "--file-system", paths::PGDATA]).await?;
    MemberDisk::of(world, &leader).await?.slow_down(world, MIB_PER_SECOND).await?;

    let since = now();
    let backups = world.api::<PostgresBackup>(&cluster.namespace);
    let spec = serde_json::from_value(json!({"cluster": {"name": cluster.name}, "type": "full"}))?;
    backups.create(&PostParams::default(), &PostgresBackup::new("slow", spec)).await?;
    wait::until("the backup is complete", SLOW_BACKUP_TIMEOUT, async || {
        let status = json!(backups.get("slow").await?.status);
        wait::when(status["phase"] == "Completed", || status.to_string())
    })
    .await?;
    let (_, longest) = gaps(&client.between(world, since, now()).await?);
    report_duration(world, "longest gap", longest, TARGET_GAP, MAX_GAP)?;
    faults::end_all(world).await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?.ensure_untouched_since(&before)?;
    client.finish(world, &cluster).await?;
    world.remove_namespace(&cluster.namespace).await
}
