//! Tests the duration, the reason and the lost bytes that are reported for a failover.

use ha::record::Handover;

use super::*;
use crate::fixtures::{id, peer, primary, record, seconds, standby, view};

fn because(reason: Reason) -> Decision {
    Decision { because: vec![reason], suspects: Some(Epoch(1)), ..Decision::default() }
}

fn electing() -> Decision {
    because(Reason::Electing { epoch: Epoch(2), position: FORK })
}

const FORK: ha::Position = ha::Position { timeline: Timeline(1), lsn: Lsn(5000) };

impl FailoverObserver {
    fn observe_at(&mut self, second: u64, view: &View, decision: &Decision) {
        self.observe(view, decision, seconds(second), Time(jiff::Timestamp::UNIX_EPOCH));
    }
}

/// The record after `pg-0` has taken over from `pg-1`, forking from timeline 1 at LSN 5000.
fn won(asynchronous: bool) -> Record {
    let mut won = record(0, 2);
    (won.timeline, won.fork_lsn) = (Timeline(2), Some(Lsn(5000)));
    won.lease_millis = asynchronous.then_some(15_000);
    won.remember_term(Some(Timeline(1)));
    won
}

fn following(asynchronous: bool, flushed: u64) -> View {
    let mut old = record(1, 1);
    old.lease_millis = asynchronous.then_some(15_000);
    let mut view = view(old, standby(Some(1)));
    view.peers.extend([peer(1, |said| {
        (said.leads, said.flushed) = (Some(Epoch(1)), Some(Lsn(flushed)));
    })]);
    view
}

#[test]
fn a_failover_lasts_from_the_last_announcement_until_the_gate_opens() {
    let mut failovers = FailoverObserver::default();
    let following = following(false, 9000);
    failovers.observe_at(10, &following, &Decision::default());
    failovers.observe_at(12, &following, &because(Reason::LeaderSilent { millis: 2000 }));
    failovers.observe_at(13, &following, &because(Reason::LeaderSilent { millis: 2500 }));
    failovers.observe_at(13, &following, &electing());
    let promoted = view(won(false), primary(Gate::Closed));
    failovers.observe_at(14, &promoted, &Decision::default());
    assert_eq!(failovers.last(), None, "the gate is still closed");
    let open = view(won(false), primary(Gate::Open));
    failovers.observe_at(15, &open, &Decision::default());
    failovers.observe_at(99, &open, &Decision::default());
    let last = failovers.last().unwrap();
    assert_eq!((last.from.as_deref(), last.to.as_str()), (Some("pg-1"), "pg-0"));
    assert_eq!((last.duration_ms, last.lost_bytes), (Some(5000), Some(0)), "quorum loses nothing");
    assert!(last.reason.contains("not heard"), "{}", last.reason);
}

#[test]
fn a_switchover_after_a_withdrawn_suspicion_is_reported_as_planned() {
    let mut failovers = FailoverObserver::default();
    let mut following = following(false, 9000);
    failovers.observe_at(1, &following, &because(Reason::LeaderReleased));
    failovers.observe_at(2, &following, &Decision::default());
    let RecordView::Known { record, .. } = &mut following.record else { panic!() };
    record.handover = Some(Handover { to: None, request: None, to_site: None });
    failovers.observe_at(50, &following, &Decision::default());
    failovers.observe_at(51, &following, &because(Reason::LeaderReleased));
    let open = view(won(false), primary(Gate::Open));
    failovers.observe_at(52, &open, &Decision::default());
    let last = failovers.last().unwrap();
    assert_eq!((last.reason.as_str(), last.duration_ms), ("planned hand-over", Some(2000)));
    assert_eq!(last.reason_code, Some(FailoverCode::Switchover));
}

#[test]
fn asynchronous_loss_is_updated_when_the_former_leader_returns() {
    let mut failovers = FailoverObserver::default();
    failovers.observe_at(1, &following(true, 5300), &Decision::default());
    failovers.observe_at(2, &following(true, 5100), &because(Reason::LeaderReleased));
    let mut open = view(won(true), primary(Gate::Open));
    failovers.observe_at(3, &open, &Decision::default());
    assert_eq!(failovers.last().unwrap().lost_bytes, Some(300));
    let back = |timeline| {
        peer(1, move |said| (said.timeline, said.flushed) = (Some(Timeline(timeline)), Some(Lsn(5700))))
    };
    open.peers.extend([back(2)]);
    failovers.observe_at(4, &open, &Decision::default());
    assert_eq!(failovers.last().unwrap().lost_bytes, Some(300), "it follows the new timeline");
    open.peers.extend([back(1)]);
    failovers.observe_at(5, &open, &Decision::default());
    assert_eq!(failovers.last().unwrap().lost_bytes, Some(700));
}

#[test]
fn unobserved_values_are_left_out() {
    let mut failovers = FailoverObserver::default();
    let open = view(won(true), primary(Gate::Open));
    failovers.observe_at(3, &open, &Decision::default());
    assert_eq!(failovers.last(), None, "a restarted agent keeps the stored status");
    let mut silent = following(true, 1);
    silent.peers.clear();
    failovers.observe_at(4, &silent, &Decision::default());
    failovers.observe_at(5, &open, &Decision::default());
    let last = failovers.last().unwrap();
    assert_eq!((last.duration_ms, last.lost_bytes), (None, None));
    assert_eq!(id(1).name.0, last.from.clone().unwrap());
}

#[test]
fn a_forced_promotion_reports_the_known_loss() {
    let mut forced = won(false);
    forced.data_loss = Some(DataLoss {
        epoch: Epoch(2),
        member: id(0),
        kept: FORK,
        former: Some(id(1).name),
        known_bytes: Some(100),
    });
    for (flushed, lost) in [(Some(9000), 4000), (None, 100)] {
        let mut failovers = FailoverObserver::default();
        let mut following = following(false, flushed.unwrap_or_default());
        if flushed.is_none() {
            following.peers.clear();
        }
        failovers.observe_at(1, &following, &because(Reason::LeaderSilent { millis: 2000 }));
        let open = view(forced.clone(), primary(Gate::Open));
        failovers.observe_at(9, &open, &Decision::default());
        let last = failovers.last().unwrap();
        assert_eq!(last.lost_bytes, Some(lost));
        assert!(last.reason.contains("forced"), "{}", last.reason);
    }
    // A later failover, which starts another timeline, does not report the same loss again.
    let mut later = forced.clone();
    (later.epoch, later.timeline) = (Epoch(3), Timeline(3));
    later.remember_term(Some(Timeline(2)));
    let mut failovers = FailoverObserver::default();
    failovers.observe_at(1, &following(false, 9000), &electing());
    failovers.observe_at(9, &view(later, primary(Gate::Open)), &Decision::default());
    assert_eq!(failovers.last().unwrap().lost_bytes, Some(0));
}

#[test]
fn a_loss_of_zero_is_reported_only_if_it_is_proved() {
    let mut unproven = electing();
    unproven.because.push(Reason::NeedsUnprovenSeal);
    let mut failovers = FailoverObserver::default();
    failovers.observe_at(1, &following(false, 5000), &unproven);
    failovers.observe_at(2, &view(won(false), primary(Gate::Open)), &Decision::default());
    assert_eq!(failovers.last().unwrap().lost_bytes, None, "a volume may have gone back");

    let mut failovers = FailoverObserver::default();
    failovers.observe_at(1, &following(true, 5000), &electing());
    let mut open = view(won(true), primary(Gate::Open));
    failovers.observe_at(2, &open, &Decision::default());
    assert_eq!(failovers.last().unwrap().lost_bytes, None, "the leader may have written more than it said");
    for (unproven, lost) in [(true, None), (false, Some(0))] {
        open.peers.extend([peer(1, |said| {
            said.report = Some(ha::SealReport { sealed_below: Epoch(2), position: FORK });
            said.volume.unproven = unproven;
        })]);
        failovers.observe_at(3, &open, &Decision::default());
        assert_eq!(failovers.last().unwrap().lost_bytes, lost);
    }
}
