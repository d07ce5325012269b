//! What breaks, and what users ask for.

use ha::site::{SiteRequest, SiteRequestKind};
use ha::{Forced, Instant};

use super::world::Pair;

#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    AgentKilled,
    ServerKilled,
    MemberDown,
    MemberCutOff,
    MemberWithoutApi,
    SiteWithoutApi,
    SiteDown,
    StoreAway,
}

const FAULTS: [Fault; 10] = [
    Fault::AgentKilled,
    Fault::ServerKilled,
    Fault::MemberDown,
    Fault::MemberDown,
    Fault::MemberCutOff,
    Fault::MemberWithoutApi,
    Fault::SiteWithoutApi,
    Fault::SiteDown,
    Fault::StoreAway,
    Fault::StoreAway,
];

impl Pair {
    pub(super) fn disturb(&mut self) {
        self.judge.observe_outages(&self.sites, &self.stores, self.now);
        if self.is_calm() {
            return;
        }
        let s = self.dice.index(2);
        let m = self.dice.index(self.sites[s].members.len());
        if self.dice.permille(18) {
            self.break_something(s, m);
        }
        let site = &mut self.sites[s];
        let request = |kind| Some(SiteRequest { epoch: site.record.epoch, kind });
        match (self.dice.between(0, 999), site.record.is_standby_site()) {
            (0..60, false) => site.request = request(SiteRequestKind::Switchover),
            (0..20, true) if self.allows_loss => {
                site.request = request(SiteRequestKind::PromoteAndStopPartner);
            }
            (60..70, _) => site.request = None,
            (70..270, false)
                if self.allows_loss
                    && site
                        .members
                        .iter()
                        .any(|it| it.down_until > self.now && site.record.names(&it.view.member)) =>
            {
                site.forced = Some(Forced {
                    member: site.members[m].view.member.name.clone(),
                    epoch: site.record.epoch,
                });
            }
            _ => {}
        }
    }

    pub(super) fn break_something(&mut self, s: usize, m: usize) {
        let longest = if self.dice.permille(300) { 40_000 } else { 8000 };
        let fault = FAULTS[self.dice.index(FAULTS.len())];
        self.inject(fault, s, m, longest);
    }

    pub(super) fn inject(&mut self, fault: Fault, s: usize, m: usize, longest: u64) {
        let (until, members) =
            (Instant(self.now.0 + self.dice.millis(300, longest)), &mut self.sites[s].members);

        match fault {
            Fault::AgentKilled => members[m].restart_agent(self.rules),
            Fault::ServerKilled => members[m].stop(false),
            Fault::MemberDown => members[m].crash(until, self.rules),
            Fault::MemberCutOff => members[m].cut_until = until,
            Fault::MemberWithoutApi => members[m].without_api_until = until,
            Fault::SiteWithoutApi => members.iter_mut().for_each(|it| it.without_api_until = until),
            Fault::SiteDown => members.iter_mut().for_each(|it| it.crash(until, self.rules)),
            Fault::StoreAway => {
                let store = self.dice.index(self.stores.len());
                self.stores[store].away_until[s] = until;
            }
        }
        self.trace(s, m, format_args!("FAULT: {fault:?}, until {:.2}", crate::dice::seconds(until.0)));
    }
}
