//! What an agent's driver knows of an upgrade, and shows to `ha::decide`.

use ha::{Postgres, Stopped, Timeline, Upgrade, UpgradeOffer, UpgradeProgress, UpgradeView};

use super::acts::{Act, Step};
use super::major_of;
use crate::member::{Member, PostgresState};
use crate::world::World;

/// All of this is lost with the agent.
#[derive(Debug, Default)]
pub struct UpgradeDriver {
    wanted: Option<u16>,
    offer: Option<UpgradeOffer>,
    pub(super) progress: Option<UpgradeProgress>,
    pub(crate) needs_revert: bool,
    pub(super) act: Option<Act>,
}

impl Member {
    pub(super) fn upgrade_driver(&mut self) -> Option<&mut UpgradeDriver> {
        Some(&mut self.pod.as_mut()?.agent.as_mut()?.upgrade)
    }

    /// Lets a new agent find out whether its predecessor may have run `pg_upgrade`.
    pub(crate) fn look_for_interrupted_conversion(&mut self) {
        let stored = self.promise.last_record.as_ref();
        let was_converting = stored
            .is_some_and(|record| record.upgrade.is_some() && record.names(&self.id()))
            && self.pod.as_ref().is_some_and(|pod| matches!(pod.state, PostgresState::Down));
        let needs_revert = was_converting || self.data.as_ref().is_some_and(|data| data.disabled);
        if let Some(driver) = self.upgrade_driver() {
            driver.needs_revert = needs_revert;
        }
    }

    /// The view of a directory that an upgrade is using, or that this container's programs cannot read.
    pub(crate) fn postgres_in_upgrade(&self) -> Option<Postgres> {
        let pod = self.pod.as_ref()?;
        let step = pod.agent.as_ref()?.upgrade.act.as_ref().map(|act| act.step);
        if step.is_some_and(Step::occupies_directory) {
            return Some(Postgres::Busy { with: "upgrade".to_owned() });
        }
        let unreadable = Stopped { timeline: Timeline(0), was_standby: false, clean: false, end: None };
        let data = self.data.as_ref()?;
        let stored = self.promise.last_record.as_ref().map(major_of);
        if data.disabled || (data.major < pod.major && stored == Some(pod.major)) {
            return Some(Postgres::Stopped(unreadable));
        }
        (data.major != pod.major).then(|| Postgres::Unknown { why: "unsuitable image".to_owned() })
    }
}

impl World {
    pub(crate) fn upgrade_view(&self, member: &Member) -> Option<UpgradeView> {
        self.upgrades.as_ref()?;
        let driver = &member.agent()?.upgrade;
        Some(UpgradeView {
            major: Some(member.pod.as_ref()?.major),
            next_major: driver.wanted,
            wanted: driver.wanted,
            offer: driver.offer.clone(),
            progress: driver.progress,
            converted: member.conversion.as_ref().map(|conversion| conversion.copy),
            needs_revert: driver.needs_revert,
        })
    }

    /// Does what the driver does between two decisions.
    pub(crate) fn drive_upgrade(&mut self, m: usize) {
        if self.upgrades.is_some() {
            self.store_record_again(m);
            self.check_for_upgrade(m);
            self.advance_upgrade_act(m);
        }
    }

    /// The steps of an upgrade wait for the stored record, so the driver's retry after a full disk matters.
    fn store_record_again(&mut self, m: usize) -> Option<()> {
        let member = self.members.get_mut(m).filter(|member| member.can_write(self.now))?;
        let agent = member.agent().filter(|agent| !agent.keeping && agent.hidden.is_none())?;
        let known = &agent.known.as_ref()?.record;
        if member.promise.last_record.as_ref().is_none_or(|stored| stored.is_older_than(known)) {
            member.keep_record(&known.clone());
        }
        Some(())
    }

    /// Makes room for a clone exactly as the driver does: the promise stays that of a member of the copy's
    /// system. Worlds without upgrades just empty the volume.
    pub(crate) fn remove_copy(&mut self, m: usize) {
        self.judge_wiped(m);
        if self.data(m).is_some_and(|data| data.major < major_of(self.newest())) {
            self.count_upgrade(|counts| &mut counts.former_copies_replaced);
        }
        if let Some(member) = self.members.get_mut(m) {
            (member.data, member.promise.rewinding) = (None, true);
        }
    }

    /// Reads the settings, and lets a serving leader offer an attempt with a new system identifier.
    fn check_for_upgrade(&mut self, m: usize) -> Option<()> {
        let (upgrades, member) = (self.upgrades.as_mut()?, self.members.get_mut(m)?);
        let (serves, major) = (member.has_open_gate(), member.pod.as_ref()?.major + 1);
        let is_under_way = member.known_record()?.upgrade.is_some();
        let driver = member.upgrade_driver()?;
        if self.net.reaches_api(m) && !self.api.down {
            driver.wanted = upgrades.wanted;
        }
        if !serves || is_under_way || driver.wanted != Some(major) {
            driver.offer = None;
            return None;
        }
        let digest = upgrades.edits.to_string();
        if driver.offer.as_ref().is_none_or(|offer| offer.digest != digest) && upgrades.dice.permille(200) {
            let (system_identifier, max_pause_millis) = (upgrades.dice.number(), upgrades.max_pause_millis);
            let upgrade = Upgrade { major, system_identifier, max_pause_millis, run: None };
            driver.offer = Some(UpgradeOffer { digest, upgrade });
        }
        Some(())
    }
}
