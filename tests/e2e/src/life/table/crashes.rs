//! Faults that end the processes of one member, or of two in a row.

use std::time::Duration;

use anyhow::Result;

use crate::cluster::Cluster;
use crate::faults::{self, Fault, Victim};
use crate::life::Life;
use crate::life::dice::Dice;
use crate::life::entry::{Effect, Entry, EntryKind};
use crate::snapshot::MemberPod;
use crate::wait;

pub(super) const ENTRIES: &[Entry] = &[
    Entry {
        name: "primary-crashes",
        kind: EntryKind::Fault,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[],
        run: |life, mut dice| Box::pin(hit_primary(life, draw_crash(&mut dice))),
    },
    Entry {
        name: "unstreamed-crash",
        kind: EntryKind::Fault,
        may_be_drawn: |expected| expected.site().electable() > 1,
        allows: &[],
        shows: &[],
        run: |life, _| Box::pin(crash_with_cancelled_commits(life)),
    },
    Entry {
        name: "standby-crashes",
        kind: EntryKind::Fault,
        may_be_drawn: |expected| expected.site().members() > 1,
        allows: &[],
        shows: &[],
        run: |life, dice| Box::pin(crash_standby(life, dice)),
    },
    Entry {
        name: "successor-crashes",
        kind: EntryKind::Fault,
        may_be_drawn: |expected| expected.site().electable() > 1,
        allows: &[],
        shows: &[],
        run: |life, dice| Box::pin(crash_primary_and_successor(life, dice)),
    },
    Entry {
        name: "pod-deleted",
        kind: EntryKind::Fault,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[],
        run: |life, dice| Box::pin(delete_pod(life, dice)),
    },
];

fn draw_crash(dice: &mut Dice) -> Fault {
    if dice.one_in(3) { Fault::Container } else { Fault::Postmaster }
}

/// The round's operation may just have stopped the victim, so a fault that finds none is no failure.
pub(super) async fn hit(life: &Life<'_>, fault: Fault, victim: Option<&MemberPod>) -> Effect {
    hit_in(life, &life.cluster(), fault, victim).await
}

/// Like [`hit`], at either site.
pub(super) async fn hit_in(
    life: &Life<'_>,
    cluster: &Cluster,
    fault: Fault,
    victim: Option<&MemberPod>,
) -> Effect {
    let Some(victim) = victim else { return Effect::Missed("there is no such member".to_owned()) };
    life.say(format!("fault {} on {}", fault.name(), victim.name));
    match Box::pin(fault.inject(life.world, cluster, victim)).await {
        Ok(()) => Effect::Taken,
        Err(error) => Effect::Missed(format!("{error:#}")),
    }
}

async fn hit_primary(life: &Life<'_>, fault: Fault) -> Result<Effect> {
    let seen = life.snapshot().await?;
    Ok(hit(life, fault, seen.leader_pod().ok()).await)
}

/// The primary's WAL stops reaching its standbys, the clients cancel their commits, and then it crashes.
async fn crash_with_cancelled_commits(life: &Life<'_>) -> Result<Effect> {
    let seen = life.snapshot().await?;
    let stop =
        async { faults::stop_streaming(life.world, &Victim::of(&life.cluster(), seen.leader_pod()?)?).await };
    if let Err(error) = stop.await {
        return Ok(Effect::Missed(format!("{error:#}")));
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    Ok(hit(life, Fault::Container, seen.leader_pod().ok()).await)
}

async fn crash_standby(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    let seen = life.snapshot().await?;
    let victim = dice.pick(seen.standbys().chain(&seen.passive).filter(|pod| pod.container.is_some()));
    Ok(hit(life, draw_crash(&mut dice), victim).await)
}

/// The successor crashes either as soon as it is elected, or as soon as it takes writes.
async fn crash_primary_and_successor(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    let before = life.snapshot().await?;
    let first = hit(life, draw_crash(&mut dice), before.leader_pod().ok()).await;
    if first != Effect::Taken {
        return Ok(first);
    }
    let awaits_writes = !dice.one_in(3);
    let has_successor = async || {
        let seen = life.snapshot().await?;
        let takes_writes = seen.write.epoch == seen.epoch();
        let is_due = seen.epoch() > before.epoch() && (takes_writes || !awaits_writes);
        Ok(seen.leader_pod().ok().filter(|_| is_due).cloned().ok_or_else(String::new))
    };
    let successor = wait::until("a successor", Duration::from_secs(30), has_successor).await.ok();
    Ok(hit(life, draw_crash(&mut dice), successor.as_ref()).await)
}

async fn delete_pod(life: &Life<'_>, mut dice: Dice) -> Result<Effect> {
    let seen = life.snapshot().await?;
    let victim = if dice.one_in(2) { seen.leader_pod().ok() } else { dice.pick(seen.pods()) };
    Ok(hit(life, Fault::Delete, victim).await)
}
