//! What users ask for, and how the operator passes that on.

use ha::site::{Departure, SiteRequest, SiteRequestKind};
use ha::{Forced, MemberName};

use super::member::SiteMember;
use super::world::Pair;

/// What one site's manifest says.
#[derive(Default)]
pub(super) struct Manifest {
    pub(super) request: Option<SiteRequest>,
    pub(super) skips_wait: bool,
    pub(super) forced: Option<Forced>,
    /// If `spec.site` is removed, how many of the stores remain in the spec.
    pub(super) stores_without_site: Option<usize>,
}

impl Pair {
    pub(super) fn ask_by_chance(&mut self) {
        let s = self.dice.index(2);
        let site = &mut self.sites[s];
        let is_standby = site.record.is_standby_site();
        let is_down = |it: &SiteMember| it.down_until > self.now && site.record.names(&it.view.member);
        match self.dice.between(0, 999) {
            0..60 if !is_standby => self.ask(s, SiteRequestKind::Switchover),
            60..70 => site.manifest.request = None,
            70..90 => site.manifest.stores_without_site = None,
            90..92 if !is_standby => self.remove_site(s),
            _ if !self.allows_loss => {}
            0..20 => self.ask(s, SiteRequestKind::PromoteAndStopPartner),
            20..30 => self.ask(s, SiteRequestKind::Promote),
            30..40 => site.manifest.skips_wait = true,
            100..300 if site.members.iter().any(is_down) => self.force_any_member(s),
            _ => {}
        }
    }

    pub(super) fn ask(&mut self, s: usize, kind: SiteRequestKind) {
        let site = &mut self.sites[s];
        let epoch = site.record.epoch;
        let is_pending = site.manifest.request.is_some_and(|it| site.record.admits_site_request(it.epoch));
        if !is_pending && site.manifest.stores_without_site.is_none() {
            site.manifest.request = Some(SiteRequest { epoch, kind });
            site.manifest.skips_wait = false;
            self.trace(s, 0, format_args!("USER: {kind:?} in epoch {epoch}"));
        }
    }

    /// Forces a member, as the manual advises, where damaged WAL has left an active site without a primary.
    pub(super) fn force_past_damaged_wal(&mut self) {
        for s in 0..2 {
            let site = &self.sites[s];
            let is_damaged = site.members.iter().any(|it| it.view.promise.damaged_wal_end.is_some());
            if is_damaged && !site.record.is_standby_site() && !site.members.iter().any(SiteMember::serves) {
                self.force_any_member(s);
            }
        }
    }

    fn force_any_member(&mut self, s: usize) {
        let site = &mut self.sites[s];
        let member = MemberName(format!("pg-{}", self.dice.index(site.members.len())));
        site.manifest.forced = Some(Forced { member, epoch: site.record.epoch });
    }

    pub(super) fn remove_site(&mut self, s: usize) {
        let site = &mut self.sites[s];
        if site.record.site.as_ref().is_some_and(|it| !it.progress.is_unconfirmed()) {
            site.manifest.request = None;
            site.manifest.stores_without_site.get_or_insert(self.dice.index(self.stores.len() + 1));
            self.trace(s, 0, format_args!("USER: removes spec.site"));
        }
    }

    /// Gives a member its settings. They keep `site` until the record says that the site has left.
    pub(super) fn read_settings(&mut self, s: usize, m: usize) {
        let site = &mut self.sites[s];
        let manifest = &site.manifest;
        let has_left = site.record.site.as_ref().is_some_and(|it| it.has_left);
        let is_confirmed = site.members.iter().any(|it| it.serves() || it.lacks_site);
        let member = &mut site.members[m];
        member.lacks_site = manifest.stores_without_site.is_some() && has_left && is_confirmed;
        member.view.settings.forced.clone_from(&manifest.forced);
        let facts = member.site();
        facts.request = manifest.request;
        facts.skips_wait = manifest.skips_wait;
        if facts.departure.is_some() != manifest.stores_without_site.is_some() {
            let remaining = manifest.stores_without_site;
            facts.departure = remaining.map(|count| Departure { remaining_listed_at: vec![None; count] });
            let stores = self.stores.iter().take(remaining.unwrap_or(0));
            member.notices_at_removal = stores.flat_map(|it| it.notices.clone()).collect();
        }
    }
}
