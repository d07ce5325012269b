//! Worlds with major upgrades. This file has the user, the operator and the kubelet.
//!
//! Majors count from 0, and each has one system. The user asks again after every failed attempt, sometimes
//! cancels, and may ask for a second upgrade. No obstacle stops an attempt, because any of them can arise just
//! after the check. These worlds have a random generator of their own, so other worlds stay as they are.

mod acts;
pub mod directories;
pub mod driver;

use std::collections::BTreeSet;

use ha::{Boot, Record};

use crate::dice::{Dice, MS, SECOND};
use crate::event::Event;
use crate::member::PostgresState;
use crate::world::World;

const TURN: u64 = 250 * MS;
/// The chances of a fault at each step of an upgrade. A world has one of them.
const STEP_FAULTS_PER_MILLE: [u64; 4] = [15, 40, 80, 200];

#[derive(Debug)]
pub struct Upgrades {
    pub(crate) dice: Dice,
    /// The user asks for one major after the other, up to this one.
    goal: u16,
    /// `update.major.to`.
    wanted: Option<u16>,
    /// Counts the user's edits, and stands for their digest.
    edits: u64,
    /// The major in the pods' templates.
    image: u16,
    /// The containers that have got SIGTERM for another image.
    signalled: BTreeSet<Boot>,
    max_pause_millis: u64,
    /// A failover comes first, so that the old system has higher timelines than the new one.
    fails_over_first: bool,
    /// One member is not electable and away, so that it misses the upgrade.
    leaves_one_out: bool,
    pub(crate) step_faults_per_mille: u64,
    pub counts: UpgradeCounts,
}

/// How often a run has reached the paths that matter.
#[derive(Debug, Clone, Copy, Default)]
pub struct UpgradeCounts {
    pub committed: u64,
    /// Attempts that a new term of the old system ended.
    pub reverted: u64,
    /// Commits that took effect after their sender had given up or died.
    pub late_commits: u64,
    pub elections_before_commit: u64,
    /// Elections before the new system had its first primary.
    pub elections_after_commit: u64,
    pub conversions_discarded: u64,
    pub former_copies_replaced: u64,
}

pub(crate) fn major_of(record: &Record) -> u16 {
    record.upgraded.as_ref().map_or(0, |upgraded| upgraded.major)
}

impl World {
    pub(crate) fn start_upgrades(&mut self) {
        let mut dice = Dice::new(self.seed ^ 0x0003_A708);
        let step_faults = STEP_FAULTS_PER_MILLE.get(dice.index(STEP_FAULTS_PER_MILLE.len()));
        self.upgrades = Some(Upgrades {
            goal: if dice.permille(250) { 2 } else { 1 },
            wanted: None,
            edits: 0,
            image: 0,
            signalled: BTreeSet::new(),
            max_pause_millis: dice.between(3_000, 12_000),
            fails_over_first: dice.permille(400),
            leaves_one_out: dice.permille(200),
            step_faults_per_mille: step_faults.copied().unwrap_or_default(),
            counts: UpgradeCounts::default(),
            dice,
        });
        self.later(SECOND, Event::UpgradeTurn);
    }

    pub(crate) fn count_upgrade(&mut self, counter: fn(&mut UpgradeCounts) -> &mut u64) {
        if let Some(upgrades) = &mut self.upgrades {
            *counter(&mut upgrades.counts) += 1;
        }
    }

    pub(crate) fn run_upgrade_turn(&mut self) {
        self.later(TURN, Event::UpgradeTurn);
        for m in 0..self.member_count() {
            self.restart_patched_container(m);
        }
        if !self.api.down && self.api.hidden.is_none() && self.api.newest.is_none() {
            self.edit_spec();
        }
    }

    fn edit_spec(&mut self) {
        let voters = self.api.record.electorates.first().map_or(0, |oldest| oldest.members.len() + 1);
        let is_whole = voters >= self.settings.electable.len() || self.api.record.has_lease();
        let (Some(leader), Some(upgrades)) = (self.leader(), &mut self.upgrades) else { return };
        let record = &self.api.record;
        let major = major_of(record);
        // The record was rebuilt without a commit that only the operator had seen. A human sets the images back.
        upgrades.image = upgrades.image.min(major);
        if record.upgrade.is_some() {
            if !self.calm && upgrades.dice.permille(10) {
                upgrades.wanted = None;
                self.say(|| "FAULT the user cancels the upgrade".to_owned());
            }
            return;
        }
        // Mostly the user waits for a full electorate, without which few faults would lead to an election.
        if record.fence_xid.is_none() || !upgrades.dice.permille(if is_whole { 600 } else { 30 }) {
            return;
        }
        if std::mem::take(&mut upgrades.fails_over_first) && !self.calm {
            self.kill_postgres(leader);
        } else if std::mem::take(&mut upgrades.leaves_one_out) && !self.calm {
            let absence = upgrades.dice.millis(4_000, 20_000);
            self.leave_out((leader + 1) % self.member_count(), absence);
        } else if upgrades.image == major {
            upgrades.wanted = (major < upgrades.goal).then_some(major + 1);
            upgrades.edits += u64::from(record.attempted_upgrade == Some(upgrades.edits.to_string()));
        }
    }

    fn leave_out(&mut self, m: usize, absence: u64) {
        let Some(member) = self.members.get(m).filter(|_| self.settings.electable.len() > 1) else { return };
        self.settings.electable.remove(&member.name);
        self.say(|| format!("FAULT pg-{m}: it is not electable, and its pod is killed"));
        self.publish_settings();
        self.kill_pod(m, false);
        self.later(absence, Event::PodStart { m });
    }

    /// The operator's part. `record` comes from its cache.
    pub(crate) fn patch_images(&mut self, record: &Record) {
        if let Some(upgrades) = self.upgrades.as_mut().filter(|it| it.image < major_of(record)) {
            upgrades.image = major_of(record);
            self.say(|| "a copy of the operator patches the images".to_owned());
        }
    }

    /// The major that the container of member `m` should have. A held shadow keeps that of its data.
    fn image_of(&self, m: usize) -> Option<u16> {
        let image = self.upgrades.as_ref()?.image;
        Some(self.data(m).filter(|_| self.is_held(m)).map_or(image, |data| data.major))
    }

    pub(crate) fn choose_image(&mut self, m: usize) {
        if let (Some(image), Some(pod)) = (self.image_of(m), self.pod_mut(m)) {
            pod.major = image;
        }
    }

    /// The kubelet sends SIGTERM to a container with another image, and starts it again when it has exited.
    fn restart_patched_container(&mut self, m: usize) -> Option<()> {
        let image = self.image_of(m)?;
        let sees_patch = self.net.reaches_api(m) && !self.api.down;
        let pod = self.members.get_mut(m)?.pod.as_mut()?;
        let Upgrades { dice, signalled, .. } = self.upgrades.as_mut()?;
        if signalled.contains(&pod.boot) && matches!(pod.state, PostgresState::Down) {
            let is_slow = !self.calm && dice.permille(100);
            let delay = dice.millis(100, if is_slow { 20_000 } else { 2_000 });
            self.say(|| format!("pg-{m}: the kubelet restarts its container with major {image}"));
            self.kill_pod(m, false);
            self.later(delay, Event::PodStart { m });
        } else if pod.major != image && sees_patch && dice.permille(500) && signalled.insert(pod.boot) {
            pod.terminating = true;
            self.wake_agent(m);
            self.on_upgrade_step(m);
        }
        Some(())
    }

    /// What is left of the upgrades in a cluster that has recovered (L1).
    pub(crate) fn upgrade_stall(&self) -> Option<String> {
        let (goal, major) = (self.upgrades.as_ref()?.goal, major_of(&self.api.record));
        if major < goal {
            return Some(format!("L1: the cluster stays at major {major}"));
        }
        let m = self.members.iter().position(|member| {
            let is_former = member.data.as_ref().is_none_or(|data| data.major != major);
            member.pod.is_some() && (is_former || member.conversion.is_some())
        })?;
        Some(format!("L1: pg-{m} has not finished the upgrade"))
    }
}
