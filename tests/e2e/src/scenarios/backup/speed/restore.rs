//! Times a restore up to its first write, beside plain pgBackRest and a start of PostgreSQL in a running pod.

use anyhow::Result;
use api::names::paths;
use serde_json::json;

use super::super::distant::{delay_store, pgbackrest, time_script};
use super::super::{RESTORE_TIMEOUT, archive_all, backup, begin_copy, sql, store, wait_for_backup};
use super::{Arguments, INSERT_ROWS, compare, run_in_member};
use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::world::E2eWorld;

const FIRST_WRITE: &str = "INSERT INTO data VALUES (NULL)";

pub(super) async fn measure(world: &E2eWorld, arguments: &Arguments, processes: u16) -> Result<()> {
    let namespace = world.namespace("restore-speed").await?;
    store::start(world, &namespace).await?;
    let mut spec = json!({"instances": 1, "storage": {"size": "50Gi"}, "deletionPolicy": "Delete"});
    let original = Cluster::minimal(world, &namespace, &json!({"spec": spec})).await?;
    original.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    // Each process copies whole files. Rows are repeated only further apart than compression looks.
    let psql = async |statement: &str| {
        run_in_member(world, &original, &["psql", "--username=postgres", "-c", statement, "app"]).await
    };
    psql(&format!("CREATE TABLE data (a text); {INSERT_ROWS}")).await?;
    for table in 1..arguments.megabytes / 100 {
        psql(&format!("CREATE TABLE data{table} AS TABLE data")).await?;
    }
    // Otherwise autovacuum writes all tables into the WAL after the backup, and each round replays more.
    psql("VACUUM (FREEZE, ANALYZE)").await?;
    psql("CHECKPOINT").await?;
    let mut backup = backup();
    backup["processes"] = json!(processes);
    original.patch(world, &json!({"spec": {"backup": backup}})).await?;
    wait_for_backup(world, &original).await?;
    archive_all(world, &original).await?;
    delay_store(world, &original, arguments.round_trip).await?;

    spec["bootstrap"] = json!({"restore": {"processes": processes}});
    let ours = async |rep| {
        let copy = begin_copy(world, &original, &format!("copy{rep}"), &spec).await?;
        copy.wait_until_whole(world, 1, RESTORE_TIMEOUT).await?;
        sql(world, &copy, FIRST_WRITE).await?;
        let seconds = copy.applied.elapsed().as_secs_f64();
        copy.delete_and_wait(world).await.map(|()| seconds)
    };
    let cells = compare(arguments.reps, async |rep| {
        let peer = restore_by_hand(world, &original, processes);
        if rep % 2 == 0 {
            return Ok((ours(rep).await?, peer.await?));
        }
        let peer = peer.await?;
        Ok((ours(rep).await?, peer))
    })
    .await?;
    println!(
        "| repetitions | Matriarch s | pgBackRest s | share of peer % |\n|---|---|---|---|\n| {cells} |"
    );
    world.remove_namespace(&namespace).await
}

async fn restore_by_hand(world: &E2eWorld, cluster: &Cluster, processes: u16) -> Result<f64> {
    let data = format!("{}/by-hand", paths::VOLUME);
    let script = format!(
        "mkdir -m 700 {data}; {} restore --pg1-path={data} --process-max={processes} --lock-path=/tmp/lock; cd {data}
         grep ^restore_command postgresql.auto.conf | tail -1 > postgresql.conf; : > postgresql.auto.conf
         echo 'local all all trust' > pg_hba.conf
         postgres -D {data} -k /tmp -p 5433 -h '' -c hot_standby=off &> /tmp/by-hand.log &
         until psql -qh /tmp -p 5433 -U postgres app -c '{FIRST_WRITE}' 2> /dev/null; do kill -0 $!; [ $SECONDS -lt 300 ]; sleep 0.2; done
         kill -QUIT $!; wait",
        pgbackrest()
    );
    let seconds = time_script(world, cluster, &script).await?;
    run_in_member(world, cluster, &["rm", "-r", &data]).await.map(|_| seconds)
}
