//! Judges a cluster after each round of its life, when the faults have ended.
//!
//! 1. `settled`: the cluster is as its manifest says, and every member follows the primary.
//! 2. `rows`: every member and the subscriber have each acknowledged row once. So has the
//!    standby site, which `partner` judges.
//! 3. `judge::status`: the clients never contradicted the status for long.
//! 4. `calm`: a round without a fault had no failover, clone or restart.
//! 5. `backups`: WAL reaches each repository, and a drawn moment can be restored.
//! 6. `piles`: nothing piles up.
//! 7. `durability`: a commit needs a second node, and a spec that must state `whenShort` cannot omit it.

mod backups;
mod calm;
mod durability;
mod logs;
mod partner;
mod patience;
mod piles;
mod rows;
mod settled;
mod watch;

use std::cell::RefCell;
use std::convert::Infallible;

use anyhow::{Context, Result};

use super::Life;
use super::dice::Dice;
use super::entry::Allowance;
use crate::judge::status;
use crate::world::now;
pub(crate) use rows::ensure_members_have_rows;

const ROUNDS_PER_RESTORE: usize = 5;

#[derive(Default)]
pub(crate) struct Judges {
    incidents: RefCell<calm::Incidents>,
    /// As the last round has left them.
    copies: RefCell<calm::Copies>,
    line_counts: logs::LineCounts,
}

impl Judges {
    /// Must run beside the rounds. Keeps the clients writing, and keeps all logs, statuses and Events.
    pub(crate) async fn watch(&self, life: &Life<'_>) -> Result<Infallible> {
        tokio::select! {
            never = Box::pin(life.clients.keep_writing(life)) => match never {},
            never = Box::pin(status::keep_comparing(life.world)) => match never {},
            failure = Box::pin(watch::keep_watching(life.world, self, &life.directory)) => failure,
        }
    }

    /// Waits for the first client, which creates the table that the judges read.
    pub(crate) async fn start(&self, life: &Life<'_>) -> Result<()> {
        rows::wait_for_writes(life.world, &life.cluster(), &life.clients, 0).await
    }

    /// Judges the active site. Round 0 has no entries.
    pub(crate) async fn judge_round(&self, life: &Life<'_>, is_last: bool) -> Result<()> {
        let Life { world, clients, .. } = life;
        let cluster = &life.cluster();
        let round = life.expected().round;
        note_losses(life);
        let seen = Box::pin(settled::wait_until_settled(life)).await?;
        let settled_at = now();
        life.say("the cluster has settled");
        Box::pin(durability::ensure_choice_is_demanded(life)).await?;
        Box::pin(super::rights::ensure_rights(life)).await?;
        Box::pin(backups::ensure_archived(world, cluster, &seen, clients)).await?;
        let idle = piles::IdlePeriod::begin(&self.line_counts);
        Box::pin(rows::wait_for_writes(world, cluster, clients, settled_at)).await?;
        Box::pin(ensure_members_have_rows(world, cluster, clients, settled_at)).await?;
        Box::pin(rows::ensure_subscriber_has_rows(world, clients, settled_at)).await?;
        Box::pin(partner::ensure_follows(life)).await?;
        if is_last || (round.number > 0 && round.number.is_multiple_of(ROUNDS_PER_RESTORE)) {
            let dice = Dice::new(life.seed.rotate_left(32) ^ round.number as u64).below(u64::MAX);
            Box::pin(backups::ensure_restorable(world, cluster, clients, dice)).await?;
        }
        if is_last {
            Box::pin(rows::wait_out_delays(world, cluster, clients, settled_at)).await?;
        }
        let directories = Box::pin(piles::ensure_bounded(world, cluster, &seen)).await?;
        idle.ensure_quiet(&self.line_counts, &seen)?;
        world.status_judge.take_verdict().context("the clients contradict the status")?;

        let copies = calm::Copies::new(&seen, directories);
        let cloned = copies.replaced_since(&self.copies.borrow());
        self.copies.replace(copies);
        self.incidents.borrow_mut().end_round(&round, &cloned)
    }
}

/// Tells the clients which rows and slots the entries of this round have given up.
fn note_losses(life: &Life<'_>) {
    for loss in life.expect(|expected| std::mem::take(&mut expected.losses)) {
        if loss.is_certain {
            life.clients.give_up(loss.period);
        } else {
            life.clients.may_lose(loss.period);
        }
    }
    let round = life.expected().round;
    // The manual gives a slot up in a failover to a standby that lacks it, as a new clone does at first.
    let may_elect_new_clone = round.has_fault && round.allowed.contains(&Allowance::Clone);
    if may_elect_new_clone || round.allowed.contains(&Allowance::LostSlot) {
        life.clients.expect_lost_slot();
    }
}
