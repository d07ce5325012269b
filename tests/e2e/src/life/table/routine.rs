//! The operations of an ordinary week.

use anyhow::{Context, Result};
use serde_json::json;

use crate::life::Life;
use crate::life::dice::Dice;
use crate::life::entry::{Allowance, Effect, Entry, EntryKind, Sign};
use crate::life::expected::{CLUSTER, Expected};
use crate::steps::sql;

pub(super) const ENTRIES: &[Entry] = &[
    Entry {
        name: "switchover",
        kind: EntryKind::Operation,
        may_be_drawn: |expected| expected.site().electable() > 1,
        allows: &[Allowance::Switchover],
        shows: &[Sign::Promotion],
        run: |life, dice| Box::pin(switch_over(life, dice)),
    },
    Entry {
        name: "restart",
        kind: EntryKind::Operation,
        may_be_drawn: |_| true,
        allows: &[Allowance::Switchover],
        shows: &[Sign::PodTerminates, Sign::PodStarts, Sign::Promotion],
        run: |life, _| Box::pin(life.operate(&["restart", CLUSTER])),
    },
    Entry {
        name: "scale",
        kind: EntryKind::Operation,
        may_be_drawn: |expected| expected.site().instances() > 0 && !other_sizes(expected).is_empty(),
        allows: &[],
        shows: &[Sign::Milestone],
        run: |life, dice| Box::pin(scale(life, dice)),
    },
    Entry {
        name: "reclone",
        kind: EntryKind::Operation,
        may_be_drawn: |expected| expected.site().electable() > 2,
        allows: &[Allowance::Clone],
        shows: &[Sign::PodTerminates, Sign::PodStarts],
        run: |life, dice| Box::pin(reclone(life, dice)),
    },
    Entry {
        name: "backup",
        kind: EntryKind::Operation,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[Sign::BackupRuns],
        run: |life, dice| Box::pin(back_up(life, dice)),
    },
    Entry {
        name: "wal-burst",
        kind: EntryKind::Operation,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[Sign::Milestone],
        run: |life, dice| Box::pin(write_burst(life, dice)),
    },
    Entry {
        name: "steady-load",
        kind: EntryKind::Operation,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[Sign::Milestone],
        run: |life, dice| Box::pin(write_steadily(life, dice)),
    },
];

async fn switch_over(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    let seen = life.snapshot().await?;
    match dice.pick(seen.standbys()).filter(|_| dice.one_in(2)) {
        Some(standby) => life.operate(&["switchover", CLUSTER, "--to", &standby.name]).await,
        None => life.operate(&["switchover", CLUSTER]).await,
    }
}

/// The values that `instances` may change to.
fn other_sizes(expected: &Expected) -> Vec<u64> {
    let present = expected.site().instances();
    (1..=(present + expected.room()).min(4)).filter(|size| *size != present).collect()
}

async fn scale(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    let expected = life.expected();
    let size = dice.pick(other_sizes(&expected)).context("no other size is possible")?;
    life.allow(if size > expected.site().instances() { Allowance::Clone } else { Allowance::Switchover });
    let running = async || {
        let seen = life.snapshot().await?;
        anyhow::Ok(seen.pods().filter(|pod| pod.container.is_some() && !pod.terminating).count())
    };
    let before = running().await?;
    life.edit(&json!({"instances": size})).await?;
    // The other entry of the round may take the edit back, so the first step need not come.
    let has_begun = async || crate::wait::when(running().await? != before, String::new);
    if crate::wait::until("scaling begins", std::time::Duration::from_secs(20), has_begun).await.is_ok() {
        life.reach_milestone();
    }
    Ok(Effect::Taken)
}

async fn reclone(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    let seen = life.snapshot().await?;
    let Some(standby) = dice.pick(seen.standbys().chain(&seen.passive)) else {
        return Ok(Effect::Missed("there is no standby".to_owned()));
    };
    life.operate(&["reclone", &standby.name, "--yes"]).await
}

async fn back_up(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    let kind = dice.pick(["full", "full", "differential", "incremental"]).unwrap_or("full");
    let store = dice.pick(life.expected().stores).context("there is no repository")?;
    life.operate(&["backup", CLUSTER, "--type", kind, "--repository", &store.repository]).await
}

/// Writes 32 to 96 MiB of WAL. Messages leave no data behind, so later clones and backups stay quick.
async fn write_burst(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    const SIXTEEN_MIB: &str = "SELECT count(pg_logical_emit_message(false, 'burst', repeat('x', 65536))) \
        FROM generate_series(1, 256)";
    for _ in 0..2 + dice.below(5) {
        let write = async || sql(life.world, &life.cluster(), SIXTEEN_MIB).await.map(Ok);
        life.until("a primary takes the burst", write).await?;
        life.reach_milestone();
    }
    Ok(Effect::Taken)
}

/// Writes about 2 MB of WAL a second, and keeps 16 MB of pages dirty. A failover does not end the load.
async fn write_steadily(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    const CREATE: &str = "CREATE TABLE IF NOT EXISTS steady WITH (fillfactor = 50) AS \
        SELECT k, repeat('x', 992) AS v FROM generate_series(1, 6000) k";
    const FIVE_SECONDS: &str = "DO $$ BEGIN FOR step IN 0..49 LOOP \
        UPDATE steady SET v = repeat(md5(random()::text), 31) WHERE k % 30 = step % 30; \
        COMMIT; PERFORM pg_sleep(0.1); END LOOP; END $$";
    for _ in 0..6 + dice.below(5) {
        // The other entry of the round may have gone back to a time without the table.
        let write = async || {
            sql(life.world, &life.cluster(), CREATE).await?;
            sql(life.world, &life.cluster(), FIVE_SECONDS).await.map(Ok)
        };
        life.until("a primary takes the load", write).await?;
        life.reach_milestone();
    }
    let drop = async || sql(life.world, &life.cluster(), "DROP TABLE IF EXISTS steady").await.map(Ok);
    life.until("the load's table is dropped", drop).await?;
    Ok(Effect::Taken)
}
