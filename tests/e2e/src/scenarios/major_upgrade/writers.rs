//! Runs pgbench through an upgrade. Each row notes when it was written, and by which version.

use std::time::Duration;

use anyhow::Result;

use crate::cluster::{Cluster, HANG_LIMIT, HEAL_TIMEOUT};
use crate::scenarios::proxy::{WRITES, ensure_rows};
use crate::steps::sql;
use crate::wait;
use crate::workbench::{Pgbench, Workbench};
use crate::world::E2eWorld;

const NOTE_VERSION: &str = "ALTER TABLE pgbench_history ADD at timestamptz DEFAULT clock_timestamp(),
    ADD major int DEFAULT current_setting('server_version_num')::int / 10000";
const INSERT: &str = "INSERT INTO pgbench_history DEFAULT VALUES;\n\\sleep 200 ms\n";

#[derive(Clone, Copy)]
pub(crate) enum Workload {
    Standard,
    /// 20 single statements a second. Unlike open transactions, they also outlive a crash.
    Inserts,
}

pub(crate) struct Writers<'a>(Pgbench<'a>);

impl<'a> Writers<'a> {
    pub(crate) async fn start(bench: &'a Workbench<'_>, uri: &str, workload: Workload) -> Result<Self> {
        let option = match workload {
            Workload::Standard => {
                bench.create_tables(uri).await?;
                WRITES
            }
            Workload::Inserts => {
                bench.run(&["pgbench", "--initialize", "--init-steps=dt", uri]).await?;
                bench.run(&["sh", "-c", r#"printf %s "$1" > /tmp/insert.sql"#, "sh", INSERT]).await?;
                "--file=/tmp/insert.sql"
            }
        };
        bench.run(&["psql", "-Xc", NOTE_VERSION, uri]).await?;
        Ok(Self(bench.start_pgbench(uri, option, "prepared").await?))
    }

    /// Fails unless every client has stayed, and the table has exactly the acknowledged rows.
    pub(crate) async fn finish(self, world: &E2eWorld, cluster: &Cluster) -> Result<()> {
        let acknowledged = self.0.finish().await?;
        // A roll-out may change the leader meanwhile.
        let compare = async || ensure_rows(world, cluster, acknowledged).await.map(Ok);
        wait::until("the rows are counted", HANG_LIMIT, compare).await
    }
}

/// Waits for the first row of the version `to`, and returns the time since the last row of the older one.
pub(crate) async fn measure_pause(world: &E2eWorld, cluster: &Cluster, to: i32) -> Result<Duration> {
    let query = format!(
        "SELECT extract(epoch FROM min(at) FILTER (WHERE major = {to}) - max(at) FILTER (WHERE major < {to}))
        FROM pgbench_history"
    );
    let pause = wait::until(&format!("pgbench writes to PostgreSQL {to}"), HEAL_TIMEOUT, async || {
        Ok(Ok(Duration::try_from_secs_f64(sql(world, cluster, &query).await?.parse()?)?))
    })
    .await?;
    world.say(format!("pgbench paused for {pause:.1?} on the way to {to}"));
    Ok(pause)
}
