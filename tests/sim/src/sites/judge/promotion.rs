//! Judges a site's promotion by what the stores and the volumes truly hold, whatever the members believe.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ha::site::{SiteAnswer, SiteRefusal, SiteRequestKind, StartNotice, Tenure};
use ha::{Epoch, Instant};

use crate::sites::log::SiteLog;
use crate::sites::member::SiteMember;
use crate::sites::stores::{Point, SharedStore};
use crate::sites::world::SimulatedSite;

/// A report this young is still under a minute old when the members act on their listing.
const FRESH_REPORT: Duration = Duration::from_secs(25);
/// A takeover may miss a partner that has returned within this time.
const TIME_TO_NOTICE: Duration = Duration::from_secs(30);
const ANNOUNCEMENT_LIFETIME: Duration = Duration::from_secs(5);

/// What has happened since a user first asked for a promotion in this epoch.
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(in crate::sites) struct PendingPromotion {
    pub(super) epoch: Epoch,
    /// What each store held at the request. `None` once it has failed to answer.
    held: Vec<Option<SharedStore>>,
    /// Whether each store could be read at any time.
    was_readable: Vec<bool>,
    /// Each member's copy at the request. `None` once the member had a fault.
    copies: Vec<Option<SiteLog>>,
    /// When the stores last lacked a fresh report that the partner serves.
    partner_silent_at: Option<Instant>,
    was_skipped: bool,
    pub(in crate::sites) has_failed_rescue: bool,
    pub(in crate::sites) has_begun_restore: bool,
    pub(super) has_lost_wal: bool,
}

impl PendingPromotion {
    pub(super) fn new(site: &SimulatedSite, stores: &[SharedStore]) -> Self {
        Self {
            epoch: site.record.epoch,
            held: stores.iter().cloned().map(Some).collect(),
            was_readable: vec![false; stores.len()],
            copies: site.members.iter().map(|it| Some(it.log.clone())).collect(),
            partner_silent_at: None,
            was_skipped: false,
            has_failed_rescue: false,
            has_begun_restore: false,
            has_lost_wal: false,
        }
    }

    pub(super) fn observe(&mut self, site: &SimulatedSite, stores: &[SharedStore], s: usize, now: Instant) {
        self.was_skipped |= site.manifest.skips_wait;
        for (index, store) in stores.iter().enumerate() {
            self.was_readable[index] |= store.links[s].is_up();
            self.held[index].take_if(|_| !store.links[s].is_up());
        }
        for (copy, member) in self.copies.iter_mut().zip(&site.members) {
            copy.take_if(|_| !member.is_sound(now));
        }
        let report = stores.iter().map(|it| it.reports[1 - s]).max().unwrap_or_default();
        if !report.serves || now.since(report.at) > FRESH_REPORT {
            self.partner_silent_at = Some(now);
        }
    }

    /// A member that has not heard of the request cannot know that its copy is needed.
    pub(super) fn excuse_copy(&mut self, m: usize) {
        self.copies[m] = None;
    }

    pub(super) fn check_partner(&self, answer: &SiteAnswer, now: Instant) -> Result<()> {
        if answer.request.kind == SiteRequestKind::PromoteAndStopPartner {
            ensure!(
                matches!(answer.refusal, None | Some(SiteRefusal::Withdrawn)),
                "D4: --stop-partner is refused"
            );
        } else if answer.refusal.is_none() {
            ensure!(!self.was_readable.contains(&false), "D4: an unread store counts as a silent partner");
            ensure!(
                self.partner_silent_at.is_some_and(|at| now.since(at) <= TIME_TO_NOTICE),
                "D4: a site is promoted beside a partner that serves"
            );
        }
        Ok(())
    }

    /// Call this when member `m` takes over, with the site's record from before that.
    pub(super) fn check_reach(
        &self,
        site: &SimulatedSite,
        m: usize,
        stores: &[SharedStore],
        answer: &SiteAnswer,
    ) -> Result<()> {
        let winner = &site.members[m];
        let known = &site.record.site.as_ref().context("a standby site has no notices")?.notices;
        let copy = winner.copy().context("a member without a copy takes over")?;
        let mut notices = self.held.iter().flatten().flat_map(|it| &it.notices);
        ensure!(!notices.any(|it| it.outranks(known)), "D3: a promotion overlooks a notice");
        self.check_best_copy(site, m)?;

        let Some(further) = self.furthest_point(&known.start, winner, &copy, stores) else {
            return Ok(());
        };
        let shortfall = answer.promotion.and_then(|it| it.shortfall);
        let is_excused =
            self.was_skipped || self.has_lost_wal || self.lacks_room(site, m) || self.has_failed_rescue;
        ensure!(
            is_excused,
            "D3: a promotion ends at {}, but the stores lead to {} ({shortfall:?})",
            copy.end,
            further.end
        );
        ensure!(shortfall.is_some(), "D3: a promotion does not say that it leaves archived WAL behind");
        Ok(())
    }

    /// A full volume is no excuse while two sound members have copies, because one of them can be replaced.
    fn lacks_room(&self, site: &SimulatedSite, m: usize) -> bool {
        let sound_copies = self.copies.iter().flatten().filter(|it| !it.entries().is_empty()).count();
        let could_spare_one = self.copies[m].is_some() && sound_copies > 1;
        !site.members[m].volume.has_room && (self.has_begun_restore || !could_spare_one)
    }

    /// The site may not fall behind a copy that a sound member had at the request, even with `skipWait`.
    fn check_best_copy(&self, site: &SimulatedSite, m: usize) -> Result<()> {
        let winner = &site.members[m];
        let is_judged = self.copies[m].is_some() && !self.has_lost_wal;
        let better = self.copies.iter().flatten().find(|it| is_judged && winner.log.is_behind(it));
        ensure!(
            better.is_none(),
            "D3: a promotion ends at {}, before a copy that the site had",
            winner.log.end()
        );
        Ok(())
    }

    /// How far beyond `copy` the files lead that were in an answering store at the request, and still are.
    fn furthest_point(
        &self,
        source: &StartNotice,
        winner: &SiteMember,
        copy: &Point,
        stores: &[SharedStore],
    ) -> Option<Point> {
        let log = &winner.log;
        let answering = || self.held.iter().zip(stores).filter_map(|(then, now)| Some((then.as_ref()?, now)));
        // WAL that the partner has itself abandoned in a failover is no goal.
        let history = stores.iter().filter_map(|it| it.history(source)).max_by_key(|it| it.timeline)?;
        answering()
            .find(|(then, _)| then.history(source).is_some_and(|it| it.timeline == history.timeline))?;
        let replay = |base: &SiteLog| {
            let mut log = base.clone();
            while let Some(next) = answering().find_map(|(then, now)| {
                then.segment(source, history, log.next_lsn())?;
                now.segment(source, history, log.next_lsn()).filter(|it| !it.is_damaged)
            }) && log.append(next.entry).is_ok()
            {}
            log
        };
        let backups = answering().flat_map(|(then, now)| {
            now.backups(source)
                .filter(|it| !it.is_damaged && then.backups(source).any(|old| old.log.end() == it.log.end()))
        });
        // WAL behind a damaged record may lie beyond the fork, and then nothing may be added to the copy.
        let own = (!winner.view.promise.is_stranded_by_damage(source)).then_some(log);
        let bases = backups.map(|it| &*it.log).filter(|it| history.contains(it.end())).chain(own);
        let further = bases.map(replay).filter(|it| !log.has(it.mark())).filter_map(|reached| {
            let point = Point::in_wal_of(source, reached.end());
            ((is_known_to(source, &copy.tenure) && reached.has(log.mark())) || point > *copy).then_some(point)
        });
        further.max()
    }
}

/// Call this before member `m` restores over its copy. All stores may be lost in the next moment.
pub(super) fn check_copy_is_spare(site: &SimulatedSite, m: usize, now: Instant) -> Result<()> {
    let member = &site.members[m];
    // A single member has no other way to follow again.
    if member.copy().is_none() || (site.members.len() == 1 && !member.knows_of_promotion()) {
        return Ok(());
    }
    let others = || site.members.iter().filter(|it| it.view.member != member.view.member);
    // The member may act on an announcement from just before such a fault.
    let is_outdated =
        |it: &SiteMember| it.lost_wal_at.is_some_and(|at| now.since(at) < ANNOUNCEMENT_LIFETIME);
    let is_as_good = |it: &SiteMember| it.copy().is_some() && !it.log.is_behind(&member.log);
    ensure!(
        others().any(|it| is_as_good(it) || is_outdated(it)),
        "D3: a site gives up its best promotable copy"
    );
    Ok(())
}

/// A survey compares positions only within these tenures. Otherwise the later tenure counts as further.
fn is_known_to(start: &StartNotice, tenure: &Tenure) -> bool {
    start.tenure == *tenure || start.ancestors.iter().any(|it| it.tenure == *tenure)
}
