//! Faults that take something away at one stroke: pods, a volume, or the operator's processes.

use anyhow::Result;
use futures::future::join_all;

use super::crashes::hit;
use crate::faults::{self, Fault};
use crate::life::Life;
use crate::life::dice::Dice;
use crate::life::entry::{Effect, Entry, EntryKind};

pub(super) const ENTRIES: &[Entry] = &[
    Entry {
        name: "pod-deleted-by-force",
        kind: EntryKind::Fault,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[],
        run: |life, dice| Box::pin(delete_by_force(life, dice)),
    },
    Entry {
        name: "all-pods-deleted",
        kind: EntryKind::Fault,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[],
        run: |life, dice| Box::pin(delete_all_pods(life, dice)),
    },
    Entry {
        name: "volume-lost",
        kind: EntryKind::Fault,
        may_be_drawn: |expected| expected.site().electable() > 1,
        allows: &[],
        shows: &[],
        run: |life, dice| Box::pin(erase_volume_of_standby(life, dice)),
    },
    Entry {
        name: "operator-killed",
        kind: EntryKind::Fault,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[],
        run: |life, _| {
            Box::pin(async move { faults::crash_operator(life.world).await.map(|()| Effect::Taken) })
        },
    },
];

async fn delete_by_force(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    let seen = life.snapshot().await?;
    let victim = seen.leader_pod().ok().filter(|_| dice.one_in(2)).or_else(|| dice.pick(seen.pods()));
    Ok(hit(life, Fault::DeleteByForce, victim).await)
}

async fn delete_all_pods(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    let seen = life.snapshot().await?;
    let fault = if dice.one_in(3) { Fault::DeleteByForce } else { Fault::Delete };
    let effects = join_all(seen.pods().map(|pod| hit(life, fault, Some(pod)))).await;
    Ok(if effects.contains(&Effect::Taken) { Effect::Taken } else { Effect::Missed(seen.to_string()) })
}

async fn erase_volume_of_standby(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    let seen = life.snapshot().await?;
    // While nobody leads, any member may have the only copy.
    let has_leader = seen.leader_pod().is_ok();
    let standbys = seen.standbys().chain(&seen.passive).filter(|pod| has_leader && pod.container.is_some());
    Ok(hit(life, Fault::VolumeLost, dice.pick(standbys)).await)
}
