//! What breaks by chance.

use ha::Instant;

use super::stores::Link;
use super::volume::VolumeFault;
use super::world::Pair;
use crate::dice::seconds;

#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    AgentKilled,
    ServerKilled,
    MemberDown,
    MemberCutOff,
    MemberWithoutApi,
    SiteWithoutApi,
    SiteDown,
    Volume(VolumeFault),
    /// One store fails for one site, or for both.
    Store(Link),
    /// Each site reaches only the store in its own region.
    RegionsSplit,
    SegmentDamaged,
    BackupDamaged,
}

const FAULTS: &[Fault] = &[
    Fault::AgentKilled,
    Fault::ServerKilled,
    Fault::MemberDown,
    Fault::MemberDown,
    Fault::MemberCutOff,
    Fault::MemberWithoutApi,
    Fault::SiteWithoutApi,
    Fault::SiteDown,
    Fault::Volume(VolumeFault::Hangs),
    Fault::Volume(VolumeFault::Fails),
    Fault::Volume(VolumeFault::GoesBack),
    Fault::Volume(VolumeFault::WalDamaged),
    Fault::Volume(VolumeFault::PageDamaged),
    Fault::Store(Link::Silent),
    Fault::Store(Link::Refuses),
    Fault::Store(Link::Slow),
    Fault::Store(Link::Lags),
    Fault::Store(Link::DropsWal),
    Fault::RegionsSplit,
    Fault::SegmentDamaged,
    Fault::BackupDamaged,
];

impl Pair {
    pub(super) fn disturb(&mut self) {
        for store in &mut self.stores {
            for s in (0..2).filter(|s| store.heals_at[*s] <= self.now) {
                store.links[s] = Link::Works;
            }
        }
        if !self.is_calm() && self.dice.permille(28) {
            let s = self.dice.index(2);
            let m = self.dice.index(self.sites[s].members.len());
            self.break_something(s, m);
        }
    }

    pub(super) fn break_something(&mut self, s: usize, m: usize) {
        let longest = if self.dice.permille(300) { 40_000 } else { 8000 };
        let fault = FAULTS[self.dice.index(FAULTS.len())];
        // Two faulty volumes at one site are not covered.
        let m =
            if matches!(fault, Fault::Volume(_)) { *self.sites[s].faulty_volume.get_or_insert(m) } else { m };
        let until = Instant(self.now.0 + self.dice.millis(300, longest));
        self.inject(fault, s, m, until);
    }

    pub(super) fn inject(&mut self, fault: Fault, s: usize, m: usize, until: Instant) {
        self.trace(s, m, format_args!("FAULT: {fault:?}, until {:.2}", seconds(until.0)));
        let store = self.dice.index(self.stores.len());
        let members = &mut self.sites[s].members;
        match fault {
            Fault::AgentKilled => members[m].restart_agent(self.rules),
            Fault::ServerKilled => members[m].stop(false),
            Fault::MemberDown => members[m].crash(until, self.rules),
            Fault::MemberCutOff => members[m].cut_until = until,
            Fault::MemberWithoutApi => members[m].without_api_until = until,
            Fault::SiteWithoutApi => members.iter_mut().for_each(|it| it.without_api_until = until),
            Fault::SiteDown => members.iter_mut().for_each(|it| it.crash(until, self.rules)),
            Fault::Volume(fault) => self.hurt_volume(fault, s, m, until),
            Fault::Store(link) => {
                self.set_link(store, s, link, until);
                if self.dice.permille(400) {
                    self.set_link(store, 1 - s, link, until);
                }
            }
            Fault::RegionsSplit => {
                (0..self.stores.len()).for_each(|store| self.set_link(store, 1 - store, Link::Silent, until));
            }
            Fault::SegmentDamaged | Fault::BackupDamaged => self.damage_file(fault),
        }
    }

    pub(super) fn set_link(&mut self, store: usize, s: usize, link: Link, until: Instant) {
        self.trace(s, 0, format_args!("store {store}: {link:?}"));
        self.stores[store].links[s] = link;
        self.stores[store].heals_at[s] = until;
    }

    /// Damages a recent file of the second store, so that the first may make up for it.
    fn damage_file(&mut self, fault: Fault) {
        let Some(newest) = self.stores.get_mut(1).and_then(|it| it.directories.values_mut().next_back())
        else {
            return;
        };
        if matches!(fault, Fault::BackupDamaged) {
            newest.backups.last_mut().into_iter().for_each(|it| it.is_damaged = true);
        } else if let Some(segment) = newest.segments.values_mut().nth_back(self.dice.index(5)) {
            segment.is_damaged = true;
        }
    }
}
