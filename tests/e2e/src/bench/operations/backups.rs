//! Backs up a cluster of one member, restores it beside itself, and restores it in place.
//!
//! The peer is pgBackRest by hand. It runs in the member's pod with the agent's configuration, so compression,
//! encryption, the number of processes and the memory limit are the same. It neither starts a pod nor verifies.

use std::future::ready;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use api::PostgresBackup;
use api::backups::BackupPhase;
use api::names::{self, paths};
use kube::api::PostParams;
use serde_json::{Value, json};

use super::catalog::{BACKUP, BACKUP_BY_HAND, CREATE_ONE, Group, IN_PLACE, RESTORE, RESTORE_BY_HAND};
use super::data::{CHECKSUM, FIRST_WRITE, Input, Rows, psql, run_in};
use super::lifecycle::{create, spec_with};
use super::plugin::{self, Plugin};
use super::round::Round;
use crate::cluster::Cluster;
use crate::scenarios::backup::distant::{delay_store, pgbackrest};
use crate::scenarios::backup::{archive_all, begin_copy, store, wait_for_backup};
use crate::snapshot::ClusterSnapshot;
use crate::steps::{leader_time, peak_of_agent_kib, sql};
use crate::world::{kib_to_mib, now};

/// Half of the large input.
const MEMORY_LIMIT: &str = "768Mi";
/// A restore in place cannot be told its processes. Within [`MEMORY_LIMIT`], it takes all processors up to this number.
const MAX_PROCESSES: usize = 6;
/// A backup covers times from the first full second after its end.
const UNTIL_BACKUP_COUNTS: Duration = Duration::from_secs(2);

pub(super) async fn measure(round: &Round<'_>) -> Result<()> {
    let world = round.world;
    let namespace = world.namespace("operations-backups").await?;
    Box::pin(store::start(world, &namespace)).await?;
    // A restore in place refuses a cluster whose Secrets would be deleted with it.
    let mut change = json!({"resources": resources(), "backup": store::backup(), "deletionPolicy": "Retain"});
    change["backup"]["processes"] = json!(processes());
    let cluster = create(round, CREATE_ONE, &namespace, 1, &change).await?;
    if round.pending_of(Group::Backups).is_empty() {
        return Ok(());
    }
    wait_for_backup(world, &cluster).await?;
    let rows = Input::whole(round).load(round, &cluster, "app").await?;
    archive_all(world, &cluster).await?;
    if let Some(round_trip) = round.conditions.round_trip_ms {
        Box::pin(delay_store(world, &cluster, round_trip)).await?;
    }
    for operation in round.in_turn(BACKUP, BACKUP_BY_HAND) {
        if operation == BACKUP {
            round.measure(BACKUP, &namespace, back_up(round, &cluster), ready(Ok(()))).await?;
        } else if round.wants(operation) {
            round.measure(operation, &namespace, back_up_by_hand(round, &cluster), ready(Ok(()))).await?;
        }
    }
    Box::pin(plugin::measure_readings(round, &namespace, Group::Backups)).await?;
    archive_all(world, &cluster).await?;
    for operation in round.in_turn(RESTORE, RESTORE_BY_HAND).into_iter().filter(|it| round.wants(*it)) {
        if operation == RESTORE {
            round.record(operation, &namespace, restore(round, &cluster, &rows)).await?;
        } else {
            round.record(operation, &namespace, restore_by_hand(round, &cluster, &rows)).await?;
        }
    }
    if round.wants(IN_PLACE) {
        round.record(IN_PLACE, &namespace, restore_in_place(round, &cluster, &rows)).await?;
    }
    Ok(())
}

fn resources() -> Value {
    json!({"requests": {"cpu": "100m", "memory": "256Mi"}, "limits": {"memory": MEMORY_LIMIT}})
}

fn processes() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from).min(MAX_PROCESSES)
}

/// Lasts until the PostgresBackup is `Completed`, so it includes the delays of the operator and the API server.
async fn back_up(round: &Round<'_>, cluster: &Cluster) -> Result<()> {
    const NAME: &str = "full";
    let objects = round.world.api::<PostgresBackup>(&cluster.namespace);
    let spec = serde_json::from_value(json!({"cluster": {"name": cluster.name}, "type": "full"}))?;
    objects.create(&PostParams::default(), &PostgresBackup::new(NAME, spec)).await?;
    let has_ended = async || {
        let status = objects.get(NAME).await?.status.unwrap_or_default();
        let is_over = matches!(status.phase, Some(BackupPhase::Completed | BackupPhase::Failed));
        anyhow::Ok(if is_over { Ok(status) } else { Err(format!("{status:?}")) })
    };
    let status = round.until("the backup ends", has_ended).await?;
    // The sizes of the small tables are drawn, so the input may be a little smaller than planned.
    let least = i64::from(round.conditions.size.megabytes()) * 800_000;
    ensure!(status.backup.as_ref().is_some_and(|it| it.size >= least), "the backup lacks data: {status:?}");
    Ok(())
}

async fn back_up_by_hand(round: &Round<'_>, cluster: &Cluster) -> Result<()> {
    let program = format!("{}/pgbackrest", paths::PGBACKREST);
    let configuration = format!("--config={}/pgbackrest/backup-main/pgbackrest.conf", paths::TLS);
    let mut command = vec![program.as_str(), configuration.as_str()];
    command.extend(["--stanza=postgres", "--type=full", "--no-expire-auto", "--start-fast", "backup"]);
    run_in(round, cluster, &names::pod(&cluster.name, 0), &command).await.map(drop)
}

/// Returns the period from the new cluster's manifest to its first write.
async fn restore(round: &Round<'_>, original: &Cluster, rows: &Rows) -> Result<Range<u64>> {
    let world = round.world;
    let change = json!({"resources": resources(), "bootstrap": {"restore": {"processes": processes()}}});
    let began = now();
    let copy = begin_copy(world, original, "copy", &spec_with(&change)).await?;
    round.wait_until_whole(&copy, 1).await?;
    sql(world, &copy, FIRST_WRITE).await?;
    let period = began..now();
    rows.expect_on(round, &copy, 0).await?;
    if let Ok(peak) = peak_of_agent_kib(world, &copy.namespace, &names::pod(&copy.name, 0)).await {
        world.say(format!("the restoring agent had at most {:.0} MiB", kib_to_mib(peak)));
    }
    copy.delete_and_wait(world).await?;
    Ok(period)
}

/// Returns the period from the start of pgBackRest to the first write.
async fn restore_by_hand(round: &Round<'_>, cluster: &Cluster, rows: &Rows) -> Result<Range<u64>> {
    let (data, run, processes) = (format!("{}/by-hand", paths::VOLUME), pgbackrest(), processes());
    let script = format!(
        r#"began=$(date +%s%6N); mkdir -m 700 {data}
        {run} restore --pg1-path={data} --process-max={processes} --lock-path=/tmp/lock; cd {data}
        grep ^restore_command postgresql.auto.conf | tail -1 > postgresql.conf; : > postgresql.auto.conf
        echo 'local all all trust' > pg_hba.conf
        postgres -D {data} -k /tmp -p 5433 -h '' -c hot_standby=off &> /tmp/by-hand.log &
        export PGHOST=/tmp PGPORT=5433
        until psql -qU postgres app -c '{FIRST_WRITE}' 2> /dev/null; do kill -0 $!; [ $SECONDS -lt 900 ]; sleep 0.1; done
        ended=$(date +%s%6N); echo $began $ended $("$@")
        kill -QUIT $!; wait; cd /; rm -r {data}"#
    );
    let mut command = vec!["bash", "-ec", script.as_str(), "bash"];
    command.extend(psql("app", &CHECKSUM));
    let output = run_in(round, cluster, &names::pod(&cluster.name, 0), &command).await?;
    match output.split_whitespace().collect::<Vec<_>>()[..] {
        [began, ended, checksum] if checksum == rows.checksum => {
            Ok(began.parse::<u64>()?..ended.parse::<u64>()?)
        }
        _ => bail!("the restore by hand has other rows than the original: {output}"),
    }
}

/// Goes back to before a dropped table. Returns the period from the stop, which follows the rehearsal, to the first write.
async fn restore_in_place(round: &Round<'_>, cluster: &Cluster, rows: &Rows) -> Result<Range<u64>> {
    let world = round.world;
    let plugin = Plugin::new(round, &cluster.namespace).await?;
    tokio::time::sleep(UNTIL_BACKUP_COUNTS).await;
    let moment = leader_time(world, cluster).await?;
    sql(world, cluster, "DROP TABLE data2").await?;
    archive_all(world, cluster).await?;
    let before = cluster.snapshot(world).await?;
    let old_pod = &before.leader_pod()?.uid;
    let is_stopping = |seen: &ClusterSnapshot| {
        let is_wanted = seen.cluster.as_ref().is_some_and(|it| it.spec.instances > 0);
        !(is_wanted && seen.pods().any(|pod| pod.uid == *old_pod && !pod.terminating))
    };
    let downtime = async {
        round.wait_until(cluster, "the cluster stops", is_stopping).await?;
        let began = now();
        round.wait_until_replaced(cluster, &before).await?;
        sql(world, cluster, FIRST_WRITE).await.context("write after the restore")?;
        anyhow::Ok(began..now())
    };
    let arguments = ["restore", cluster.name.as_str(), "--in-place", "--yes", "--to", moment.as_str()];
    let (_, period) = Box::pin(futures::future::try_join(plugin.run(round, &arguments), downtime)).await?;
    rows.expect_on(round, cluster, 0).await?;
    Ok(period)
}
