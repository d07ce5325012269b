//! Disasters whose faults last, so that the sites must get on without waiting for their end.

use anyhow::{Result, ensure};
use ha::Instant;
use ha::site::SiteRequestKind;

use super::faults::Fault;
use super::member::SiteMember;
use super::stores::Link;
use super::world::Pair;
use crate::dice::SECOND;

/// No world lasts this long.
const NEVER: Instant = Instant(100_000 * SECOND);
/// With `skipWait`, only the waits for a silent store and for a better peer remain.
const SECONDS_TO_SKIP: u64 = 90;

impl Pair {
    /// Runs one drill on sites that have converged, and then ends its faults.
    pub(super) fn run_drill(&mut self) -> Result<()> {
        let standby = usize::from(self.sites[1].record.is_standby_site());
        self.heal();
        match self.dice.between(0, 6) {
            0 if self.stores.len() > 1 => self.heal_gap_without_one_store(standby)?,
            1 if self.stores.len() > 1 => self.promote_in_split_regions(standby)?,
            2 => self.lose_successor_without_backup(standby)?,
            _ => self.lose_active_site(standby)?,
        }
        self.heal();
        Ok(())
    }

    fn heal(&mut self) {
        self.makes_backups = true;
        self.stores.iter_mut().for_each(|it| it.heals_at = [self.now; 2]);
        (0..2).for_each(|s| self.start_site(s));
    }

    fn start_site(&mut self, s: usize) {
        self.sites[s].members.iter_mut().for_each(|it| it.down_until = self.now);
    }

    /// Stops the members one after another, so that their copies differ, while the active site writes on.
    fn fall_behind(&mut self, standby: usize) -> Result<()> {
        let count = self.sites[standby].members.len();
        let first = self.dice.index(count);
        for m in first..first + count {
            self.inject(Fault::MemberDown, standby, m % count, NEVER);
            let pause = self.dice.between(0, 3);
            self.run_for(pause)?;
        }
        let absence = self.dice.between(0, 30);
        self.run_for(absence)
    }

    fn expire_all_but_last_backups(&mut self) {
        self.trace(0, 0, format_args!("FAULT: the retention keeps one backup"));
        self.stores.iter_mut().flat_map(|it| it.directories.values_mut()).for_each(|it| it.expire(1));
    }

    fn heal_gap_without_one_store(&mut self, standby: usize) -> Result<()> {
        self.fall_behind(standby)?;
        self.expire_all_but_last_backups();
        let link = [Link::Silent, Link::Refuses, Link::Lags][self.dice.index(3)];
        let store = self.dice.index(2);
        (0..2).for_each(|s| self.set_link(store, s, link, NEVER));
        self.start_site(standby);
        self.judge.count("recoveries without one store");
        self.converge().map(drop)
    }

    /// By the time of the request, the active site's last report in the standby site's store is old.
    fn promote_in_split_regions(&mut self, standby: usize) -> Result<()> {
        self.inject(Fault::RegionsSplit, standby, 0, NEVER);
        self.run_for(60)?;
        self.promote(standby, SiteRequestKind::Promote)
    }

    fn lose_active_site(&mut self, standby: usize) -> Result<()> {
        let active = 1 - standby;
        if self.dice.permille(400) {
            let link = if self.dice.permille(500) { Link::Lags } else { Link::DropsWal };
            let until = Instant(self.now.0 + self.dice.millis(2000, 30_000));
            self.inject(Fault::Store(link), active, 0, until);
        }
        self.fall_behind(standby)?;
        self.inject(Fault::SiteDown, active, 0, NEVER);
        if self.dice.permille(600) {
            self.expire_all_but_last_backups();
        }
        for fault in [Fault::SegmentDamaged, Fault::BackupDamaged] {
            if self.dice.permille(200) {
                self.inject(fault, active, 0, NEVER);
            }
        }
        for store in 0..self.stores.len() {
            let links = [Link::Works, Link::Works, Link::Slow, Link::Slow, Link::Silent, Link::Refuses];
            let link = links[self.dice.index(links.len())];
            self.set_link(store, standby, link, NEVER);
        }
        self.run_for(60)?;
        self.start_site(standby);
        if self.dice.permille(500) {
            self.calm_at = Instant(self.now.0 + 30 * SECOND);
        }
        if self.dice.permille(300) {
            self.promote(standby, SiteRequestKind::Promote)?;
        }
        self.promote(standby, SiteRequestKind::PromoteAndStopPartner)?;
        if self.dice.permille(300) {
            self.run_for(5)?;
            self.remove_site(active);
            self.heal();
            self.run_for(15)?;
        }
        Ok(())
    }

    /// The replaced site's copies are stranded, and only its own old backups lead to the successor's WAL.
    fn lose_successor_without_backup(&mut self, successor: usize) -> Result<()> {
        let replaced = 1 - successor;
        self.makes_backups = false;
        self.run_for(15)?;
        self.promote(successor, SiteRequestKind::PromoteAndStopPartner)?;
        self.run_until(30, |pair| pair.sites[replaced].record.is_standby_site())?;
        let lifetime = self.dice.between(0, 5);
        self.run_for(lifetime)?;
        self.inject(Fault::SiteDown, successor, 0, NEVER);
        (0..self.stores.len()).for_each(|store| self.set_link(store, replaced, Link::Slow, NEVER));
        self.judge.count("successors lost before their first backup");
        self.promote(replaced, SiteRequestKind::PromoteAndStopPartner)
    }

    /// Asks for a promotion, which must be answered although no store recovers.
    fn promote(&mut self, s: usize, kind: SiteRequestKind) -> Result<()> {
        if !self.sites[s].record.is_standby_site() {
            return Ok(());
        }
        let epoch = self.sites[s].record.epoch;
        let has_copy = |it: &SiteMember| it.view.promise.has_whole_copy();
        let has_ended = |pair: &mut Self| {
            !pair.sites[s].record.admits_site_request(epoch) || !pair.sites[s].members.iter().any(has_copy)
        };
        self.ask(s, kind);
        if self.is_calm() && self.dice.permille(200) {
            let patience = self.dice.between(0, 20);
            self.run_until(patience, has_ended)?;
            self.trace(s, 0, format_args!("USER: skips the wait"));
            self.sites[s].manifest.skips_wait = true;
            ensure!(self.run_until(SECONDS_TO_SKIP, has_ended)?, "a promotion waits despite skipWait");
        } else if self.dice.permille(250) {
            let lifetime = self.dice.between(0, 30);
            self.run_until(lifetime, has_ended)?;
            (0..self.stores.len()).for_each(|store| self.set_link(store, s, Link::Silent, NEVER));
        }
        ensure!(self.run_until(1500, has_ended)?, "a promotion does not end: {}", self.explain());
        Ok(())
    }
}
