//! Steps the wall clock of one member's PostgreSQL. All nodes of the rig share one clock, so the member must
//! run an image that fakes the time.

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;

use super::Victim;
use super::processes::exec;
use crate::world::E2eWorld;

/// The image `rig.test/pg-clock` reads its clock offset in seconds from this file.
const OFFSET_FILE: &str = "/dev/shm/clock";

pub(super) async fn step(world: &E2eWorld, victim: &Victim, seconds: i64) -> Result<()> {
    let script = format!("echo {seconds} > {OFFSET_FILE} && date +%s");
    let printed = exec(world, &victim.namespace, &victim.pod, &["sh", "-c", &script]).await?;
    let printed: i64 = printed.trim().parse().context("read what `date` says")?;
    let moved = printed - Timestamp::now().as_second();
    ensure!(
        (moved - seconds).abs() < 60,
        "the clock of {} does not step: run it with --settings '{{\"spec\":{{\"image\":\"rig.test/pg-clock:17\"}}}}'",
        victim.pod
    );
    Ok(())
}

pub(super) async fn reset(world: &E2eWorld, namespace: &str, pod: &str) -> Result<()> {
    exec(world, namespace, pod, &["rm", "-f", OFFSET_FILE]).await.map(drop)
}
