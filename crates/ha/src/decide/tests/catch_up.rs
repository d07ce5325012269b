//! Tests of a standby site that is promoted. `pg-1` decides, and the stores are `a` and `b`.

use super::*;
use crate::site::StoreOffer::{Backup, Drained, OutOfReach, Wal};
use crate::site::{
    CatchUp, CatchUpNews, CatchUpStep, CopyState, Feed, Notices, PromotionFigures, Shortfall, SiteAnswer,
    SiteRefusal, SiteRequest, SiteRequestKind, SiteStep, SiteView, Staging, StartNotice, StoreOffer, Tenure,
};

const SILENT: StoreOffer = StoreOffer::Asked { heard_at: NOW };

struct Promotion {
    view: View,
    memory: Memory,
}

impl Promotion {
    /// The request has arrived at [`NOW`].
    fn new(kind: SiteRequestKind, a: StoreOffer, b: StoreOffer) -> Self {
        let start = StartNotice {
            tenure: Tenure { number: 1, cluster_uid: "east".into(), major: 17, is_upgraded: false },
            site: "east".into(),
            system_identifier: 1,
            origin: "east".into(),
            ancestors: Vec::new(),
        };
        let site = Some(Box::new(Notices::from(start.clone()).into()));
        let record =
            Record { phase: Phase::Standby, epoch: Epoch(1), site, ..Record::uninitialised("cluster") };
        let mut view = view(1, record.clone(), standby(Some(at(1, 50)), None));
        if let Postgres::Standby(standby) = &mut view.postgres {
            standby.replayed = Some(Lsn(50));
        }
        view.promise.last_record = Some(record);
        view.promise.join(start);
        let stores = [("a".to_owned(), a), ("b".to_owned(), b)].into();
        view.site = Some(Box::new(SiteView {
            request: Some(SiteRequest { epoch: Epoch(1), kind }),
            catch_up: Some(CatchUp { since: NOW, stores, ..CatchUp::default() }),
            feed: Feed::Running { end: at(1, 50) },
            forks: Some((Timeline(1), Vec::new())),
            ..SiteView::default()
        }));
        let mut promotion = Self { view, memory: Memory::default() };
        let _ = promotion.decide_at(0);
        promotion
    }

    fn forced(a: StoreOffer, b: StoreOffer) -> Self {
        Self::new(SiteRequestKind::PromoteAndStopPartner, a, b)
    }

    fn facts(&mut self) -> &mut SiteView {
        self.view.site.as_mut().unwrap()
    }

    /// `pg-2` has an equal copy, and expects to reach the end of `b`.
    fn hear_peer(&mut self, step: CatchUpStep) {
        let news =
            CatchUpNews { step, stores: ["b".to_owned()].into(), figures: PromotionFigures::default() };
        let mut said = Announcement { flushed: Some(Lsn(50)), ..sent_by(2) };
        said.site.tenure = self.view.promise.tenure().cloned();
        said.site.state = Some(CopyState::Following);
        said.site.catch_up = Some(Box::new(news));
        hear(&mut self.view, said);
    }

    fn peer(&mut self) -> &mut Announcement {
        &mut peer_mut(&mut self.view, 2).announcement
    }

    fn decide_at(&mut self, second: u64) -> Decision {
        let now = NOW.after(Duration::from_secs(second));
        for peer in self.view.peers.values_mut() {
            peer.heard_at = now;
        }
        decide(&mut self.memory, &self.view, now)
    }

    /// Carries out a seal, if one is ordered.
    fn seals_at(&mut self, second: u64) -> bool {
        let seals = self.decide_at(second).actions.contains(&ServerAction::Seal { below: Epoch(2) }.into());
        if seals {
            self.view.promise.sealed_below = Epoch(2);
            let _ = self.decide_at(second);
        }
        seals
    }

    fn step_at(&mut self, second: u64) -> Option<SiteStep> {
        self.decide_at(second).actions.into_iter().find_map(|action| match action {
            Action::Server(ServerAction::Site { step }) => Some(step),
            _ => None,
        })
    }

    fn answer_at(&mut self, second: u64) -> Option<SiteAnswer> {
        swap(&self.decide_at(second))?.record.site.as_ref()?.answer
    }

    fn shortfall_at(&mut self, second: u64) -> Option<Shortfall> {
        self.answer_at(second).unwrap().promotion.unwrap().shortfall
    }
}

#[test]
fn only_a_silent_store_is_given_up_by_a_timer() {
    assert!(!Promotion::forced(SILENT, Drained).seals_at(9));
    assert!(Promotion::forced(SILENT, Drained).seals_at(10));
    assert!(!Promotion::forced(SILENT, Wal).seals_at(9000));
    assert!(!Promotion::forced(SILENT, Backup).seals_at(9000));
}

#[test]
fn the_wait_can_be_skipped_midway() {
    let mut promotion = Promotion::forced(Drained, Wal);
    promotion.hear_peer(CatchUpStep::Restoring);
    assert!(!promotion.seals_at(100));
    promotion.facts().skips_wait = true;
    assert!(promotion.seals_at(100));
    assert_eq!(promotion.shortfall_at(103), Some(Shortfall::Skipped));
}

#[test]
fn a_copy_stays_until_its_replacement_is_staged() {
    let mut promotion = Promotion::forced(Drained, Backup);
    assert_eq!(promotion.step_at(100), None);
    promotion.facts().staging = Staging::Ready;
    assert_eq!(promotion.step_at(100), Some(SiteStep::InstallStaged));
}

#[test]
fn without_room_a_copy_is_given_up_only_while_a_peer_keeps_one() {
    let mut alone = Promotion::forced(Drained, Backup);
    alone.facts().staging = Staging::NoRoom;
    assert!(alone.seals_at(10));
    assert_eq!(alone.shortfall_at(10), Some(Shortfall::NoRoom));

    let mut with_peer = Promotion::forced(Drained, Backup);
    with_peer.facts().staging = Staging::NoRoom;
    with_peer.hear_peer(CatchUpStep::Restoring);
    assert_eq!(with_peer.step_at(10), None);
    with_peer.hear_peer(CatchUpStep::Waiting);
    assert!(matches!(with_peer.step_at(10), Some(SiteStep::Restore(_))));
}

#[test]
fn a_member_waits_only_for_a_peer_that_may_get_further() {
    for (own, waits) in [(OutOfReach, true), (SILENT, true), (Drained, false)] {
        let mut promotion = Promotion::forced(SILENT, own);
        promotion.hear_peer(CatchUpStep::Restoring);
        assert!(promotion.seals_at(10));
        assert_eq!(promotion.answer_at(9000).is_none(), waits, "{own:?}");
    }
}

#[test]
fn an_unread_store_refuses_also_when_the_wait_is_skipped() {
    let mut promotion = Promotion::new(SiteRequestKind::Promote, SILENT, Drained);
    promotion.facts().skips_wait = true;
    assert_eq!(promotion.answer_at(9), None);
    assert!(promotion.answer_at(10).unwrap().has_unread_store);
}

#[test]
fn the_partner_is_checked_again_after_a_long_catch_up() {
    for has_returned in [false, true] {
        let mut promotion = Promotion::new(SiteRequestKind::Promote, Drained, Drained);
        promotion.facts().group.all_read_at = Some(NOW);
        assert!(promotion.seals_at(100));
        assert_eq!(promotion.answer_at(100), None);
        promotion.facts().group.all_read_at = Some(NOW.after(Duration::from_secs(100)));
        promotion.facts().group.partner_serves = has_returned;
        assert_eq!(promotion.answer_at(101).unwrap().refusal.is_some(), has_returned);
    }
}

#[test]
fn one_failed_look_does_not_end_a_catch_up() {
    let mut promotion = Promotion::new(SiteRequestKind::Promote, Drained, Backup);
    promotion.facts().group.all_read_at = Some(NOW);
    let _ = promotion.decide_at(1);
    promotion.facts().group.all_read_at = None;
    assert_eq!(promotion.answer_at(100), None);
    promotion.facts().skips_wait = true;
    assert!(promotion.seals_at(200));
    assert_eq!(promotion.answer_at(209), None);
    assert!(promotion.answer_at(210).unwrap().has_unread_store);
}

#[test]
fn a_copy_that_is_damaged_after_its_seal_catches_up_in_a_new_epoch() {
    let mut promotion = Promotion::forced(Drained, Drained);
    assert!(promotion.seals_at(10));
    promotion.view.promise.damaged_wal_end = Some(at(1, 60));
    promotion.facts().catch_up.as_mut().unwrap().stores.insert("b".to_owned(), Backup);
    let record = Record::clone(&swap(&promotion.decide_at(10)).unwrap().record);
    assert!(record.is_standby_site());
    assert_eq!(record.epoch, Epoch(2));

    promotion.view.record = known(record.clone());
    promotion.view.promise.last_record = Some(record);
    let order = promotion.decide_at(11).site.catch_up.unwrap();
    promotion.facts().catch_up.as_mut().unwrap().since = order.since;
    promotion.facts().staging = Staging::Ready;
    assert_eq!(promotion.step_at(12), Some(SiteStep::InstallStaged));

    promotion.facts().request = None;
    let answer = promotion.answer_at(13).unwrap();
    assert_eq!((answer.request.epoch, answer.refusal), (Epoch(1), Some(SiteRefusal::Withdrawn)));
}

#[test]
fn damage_that_the_catch_up_knew_of_does_not_repeat_it() {
    let mut promotion = Promotion::forced(Drained, OutOfReach);
    promotion.view.promise.damaged_wal_end = Some(at(1, 60));
    assert!(promotion.seals_at(10));
    assert_eq!(promotion.shortfall_at(10), Some(Shortfall::OutOfReach));
}

#[test]
fn a_promotion_waits_for_the_rescue_of_a_peer() {
    let mut promotion = Promotion::forced(Drained, Drained);
    promotion.hear_peer(CatchUpStep::Rescuing);
    promotion.peer().site.state = Some(CopyState::AwaitsRescue);
    assert!(promotion.seals_at(10));
    assert_eq!(promotion.answer_at(9000), None);
}

#[test]
fn a_stranded_copy_is_not_given_up_for_an_old_backup_in_a_newer_tenure() {
    for is_promoted in [true, false] {
        for (peer_end, is_given_up) in [(at(1, 20), false), (at(2, 45), true)] {
            let mut site = Promotion::forced(Drained, Backup);
            let mut record = site.view.promise.last_record.clone().unwrap();
            let later = record.start_notice().unwrap().forked_at(at(1, 40), 3, "west", "west");
            record.site = Some(Box::new(Notices::from(later.clone()).into()));
            site.view.record = known(record.clone());
            site.view.promise.last_record = Some(record);
            site.memory = Memory::default();
            site.facts().request.take_if(|_| !is_promoted);
            site.facts().staging = Staging::NoRoom;
            site.facts().has_backup = true;
            site.hear_peer(CatchUpStep::Sealing);
            site.peer().site.tenure = Some(later.tenure);
            site.peer().timeline = Some(peer_end.timeline);
            site.peer().flushed = Some(peer_end.lsn);
            let _ = site.decide_at(0);
            assert_eq!(site.step_at(10).is_some(), is_given_up, "{is_promoted} {peer_end}");
        }
    }
}
