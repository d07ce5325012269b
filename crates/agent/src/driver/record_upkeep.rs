//! Copies the record to the volume, adjusts how often the agent reads the record, and renews the Lease.
//!
//! The record on the volume is never replaced by an older one. The Lease is never renewed during a swap.

use std::time::Duration;

use ha::{Decision, Instant, MemberId, Postgres, Record, RecordView, View};
use tokio::task::JoinHandle;

use crate::member::Member;

/// How often the leader renews the Lease in quorum mode. The renewal only shows users that the leader is
/// alive. The leader's authority does not depend on it. It comes just before [`SLOW_READ_INTERVAL`] ends, so the read
/// that it triggers replaces a standby's periodic one.
const RENEW_INTERVAL: Duration = Duration::from_millis(9500);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const FAST_READ_INTERVAL: Duration = Duration::from_millis(900);
/// How often the record is read while no failover is in sight. A leader uses this interval while all its
/// standbys confirm it. A standby uses it while it streams from the leader and suspects no failure.
const SLOW_READ_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct RecordUpkeep {
    renewed_at: Instant,
    /// The task that copies the record into the promise.
    writing: Option<JoinHandle<()>>,
}

impl RecordUpkeep {
    pub(super) fn run_due(
        &mut self,
        member: &Member,
        view: &View,
        decision: &Decision,
        swapping: bool,
        now: Instant,
    ) {
        set_read_interval(member, view, decision, now);
        self.keep_record(member, view);
        if !decision.stands_down {
            self.renew_lease(member, view, swapping, now);
        }
    }

    /// Copies the newest record into the promise, because the operator rebuilds a lost record from the
    /// members' copies (§2).
    fn keep_record(&mut self, member: &Member, view: &View) {
        let RecordView::Known { record, .. } = &view.record else { return };
        let kept = view.promise.last_record.as_ref();
        let newer = kept.is_none_or(|kept| record.supersedes(kept) && kept != record.as_ref());
        let idle = self.writing.as_ref().is_none_or(JoinHandle::is_finished);
        if newer && idle && record.phase.has_data() {
            let (promise, record) = (member.promise.clone(), Record::clone(record));
            let (me, boot) = (view.member.clone(), view.boot);
            self.writing = Some(tokio::spawn(async move {
                // `keep` checks again which record is newer, because an election may have stored a newer
                // record in the promise meanwhile.
                let kept = promise.update(move |promise| promise.keep(&record, &me, boot));
                if let Err(error) = kept.await {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "the record could not be copied to the volume"
                    );
                    // The next attempt begins when this task ends.
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }));
        }
    }

    fn renew_lease(&mut self, member: &Member, view: &View, swapping: bool, now: Instant) {
        let RecordView::Known { record, .. } = &view.record else { return };
        let due = now.since(self.renewed_at) >= RENEW_INTERVAL && record.lease_millis.is_none();
        let leads = matches!(view.route, ha::Route::Here { epoch } if epoch == record.epoch)
            && matches!(view.postgres, Postgres::Primary(_));
        if due && leads && !swapping {
            self.renewed_at = now;
            let record_client = member.record.clone();
            tokio::spawn(async move { record_client.renew_lease().await });
        }
    }
}

/// Chooses the slow or the fast read interval. Requests a read at once if a peer has seen a newer record.
fn set_read_interval(member: &Member, view: &View, decision: &Decision, now: Instant) {
    let settled = match (&view.record, &view.postgres) {
        (RecordView::Known { record, .. }, _) if record.is_standby_site() => {
            view.promise.sealed_below <= record.epoch
        }
        (RecordView::Known { record, .. }, Postgres::Standby(standby)) => {
            standby.streaming
                && standby.upstream.as_ref().is_some_and(|upstream| record.names(&upstream.member))
                && decision.suspects.is_none()
        }
        (RecordView::Known { record, .. }, Postgres::Primary(_)) => is_confirmed(record, view, now),
        _ => false,
    };
    let fence = view.settings.fence / 3;
    member.record.set_read_interval(if settled { SLOW_READ_INTERVAL } else { FAST_READ_INTERVAL.min(fence) });
    let RecordView::Known { record, .. } = &view.record else { return };
    let newer = |announced: &ha::Announcement| {
        let seen = (announced.record_epoch, announced.record_generation);
        seen > (record.epoch, record.generation)
    };
    if view.peers.values().any(|peer| newer(&peer.announcement)) {
        member.record.request_read();
    }
}

/// Whether this leader knows, without reading the record, that it still leads. An election needs seals from
/// the electorate, so it is enough that all its standbys have recently confirmed the leader and none has
/// sealed against the leader's epoch. Always false in asynchronous mode and during a switchover.
///
/// If a standby falls silent, the result turns false, and the change of interval triggers a read at once. So
/// the leader reads the record long before `failover.fence` expires and forces it to stop (I14).
fn is_confirmed(record: &Record, view: &View, now: Instant) -> bool {
    let [electorate] = record.electorates.as_slice() else { return false };
    let lately = |member: &MemberId| {
        view.peers.get(&member.name).is_some_and(|peer| {
            peer.announcement.member == *member
                && peer.announcement.sealed_below <= record.epoch
                && peer.confirmed_at.is_some_and(|at| now.since(at) < view.settings.fence / 3)
        })
    };
    record.names(&view.member)
        && record.lease_millis.is_none()
        && record.handover.is_none()
        && electorate.members.iter().all(lately)
}

#[cfg(test)]
mod tests {
    use ha::{Electorate, Epoch, Gate};

    use super::*;
    use crate::fixtures;

    #[test]
    fn i14_the_record_is_read_seldom_only_while_every_standby_confirms_its_leader() {
        let now = Instant(60_000_000_000);
        let mut record = fixtures::record(0, 4);
        record.electorates = vec![Electorate::new(fixtures::id(0), [1, 2].map(fixtures::id).into(), 1)];
        let mut view = fixtures::view(record.clone(), fixtures::primary(Gate::Open));
        for n in [1, 2] {
            let (name, mut peer) = fixtures::peer(n, |_| {});
            peer.confirmed_at = Some(Instant(now.0 - 300_000_000));
            view.peers.insert(name, peer);
        }
        assert!(is_confirmed(&record, &view, now));
        assert!(!is_confirmed(&record, &view, now.after(view.settings.fence / 3)), "it fell silent");
        let mut sealed = view.clone();
        sealed.peers.values_mut().next().unwrap().announcement.sealed_below = Epoch(5);
        assert!(!is_confirmed(&record, &sealed, now), "a sealed standby confirms nothing");
        let leased = Record { lease_millis: Some(15_000), ..record.clone() };
        assert!(!is_confirmed(&leased, &view, now), "asynchronous mode depends on the Lease");
        let mut two = record.clone();
        two.electorates.push(Electorate::new(fixtures::id(1), [fixtures::id(2)].into(), 1));
        assert!(!is_confirmed(&two, &view, now), "a change is under way");
    }
}
