//! Measures the last failover or switchover on the new leader, for `status.lastFailover`.
//!
//! The measurement ends when the new leader's gate opens. It starts:
//! - at the former leader's last message, if that leader fell silent;
//! - when the former leader reports that its PostgreSQL has ended; or
//! - when the record announces a switchover.
//!
//! A loss of zero bytes needs a proof: an election in quorum mode by members that have not restarted, or the former
//! leader's own report of where its WAL ends. Otherwise the figure is the distance from the point where the new
//! timeline forks to the highest position that the former leader has reported, if that is more than zero. It is
//! updated if the former leader comes back and reports a higher position.
//!
//! The agent omits values that it did not observe, because users would mistake a guess for a measurement.

use std::time::Duration;

use api::{FailoverCode, LastFailover};
use ha::{
    DataLoss, Decision, Epoch, Gate, Instant, Lsn, MemberId, Postgres, Reason, Record, RecordView, Timeline,
    View,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

#[derive(Debug, Default)]
pub(crate) struct FailoverObserver {
    former: Option<FormerLeader>,
    seen: Option<ObservedFailover>,
}

/// The peer that the record names as leader, tracked in case this member succeeds it.
#[derive(Debug)]
struct FormerLeader {
    member: MemberId,
    epoch: Epoch,
    asynchronous: bool,
    flushed: Option<Lsn>,
    lost: Option<(Instant, FailoverCode)>,
    /// Whether this member's last attempt to win proved that it has every acknowledged commit.
    is_win_proven: bool,
}

fn reason_text(code: FailoverCode) -> &'static str {
    match code {
        // Users' programs may match on this text in the status, because released agents wrote no code. So do
        // not reword it to "switchover".
        FailoverCode::Switchover => "planned hand-over",
        FailoverCode::PostgresEnded => "the leader's PostgreSQL had ended",
        FailoverCode::NotHeard => "the leader was not heard any more",
        FailoverCode::Forced => "a human forced the promotion",
        FailoverCode::Elected | FailoverCode::Unknown => "elected",
    }
}

/// A failover that made this member the leader.
#[derive(Debug)]
struct ObservedFailover {
    reported: LastFailover,
    from: MemberId,
    /// The parent timeline and the fork position, if WAL may have been lost.
    fork: Option<(Timeline, Lsn)>,
}

impl FailoverObserver {
    /// Returns the failover that made this member the leader, if this agent has observed it.
    pub(crate) fn last(&self) -> Option<&LastFailover> {
        self.seen.as_ref().map(|seen| &seen.reported)
    }

    /// Call this in every iteration of the main loop, so that the start and the end of a failover are seen.
    /// Durations use `now`. The wall-clock time `at` is only shown in the status.
    pub(crate) fn observe(&mut self, view: &View, decision: &Decision, now: Instant, at: Time) {
        let RecordView::Known { record, .. } = &view.record else { return };
        let Some(leader) = &record.leader else { return };
        if leader.member() != view.member {
            self.seen = None;
            self.observe_leader(leader.member(), record, view, decision, now);
            return;
        }
        if leader.boot == view.boot
            && let Postgres::Primary(primary) = &view.postgres
            && primary.gate == Gate::Open
        {
            if let Some(former) = self.former.take() {
                self.seen = Some(describe_failover(former, record, view, now, at));
            }
            self.update_lost_bytes(view);
        }
    }

    fn observe_leader(
        &mut self,
        member: MemberId,
        record: &Record,
        view: &View,
        decision: &Decision,
        now: Instant,
    ) {
        if self.former.as_ref().is_none_or(|old| old.member != member || old.epoch != record.epoch) {
            self.former = Some(FormerLeader {
                member,
                epoch: record.epoch,
                asynchronous: record.lease_millis.is_some(),
                flushed: None,
                lost: None,
                is_win_proven: false,
            });
        }
        let Some(former) = &mut self.former else { return };
        if let Some(peer) = view.peers.get(&former.member.name)
            && peer.announcement.member == former.member
            && peer.announcement.leads == Some(record.epoch)
        {
            former.flushed = former.flushed.max(peer.announcement.flushed);
        }
        former.flushed = former.flushed.max(record.written);
        if decision.because.iter().any(|reason| matches!(reason, Reason::Electing { .. })) {
            former.is_win_proven =
                !former.asynchronous && !decision.because.contains(&Reason::NeedsUnprovenSeal);
        }
        let planned = record.handover.is_some();
        let suspects = decision.suspects.is_some() || view.promise.sealed_below > record.epoch;
        if !planned && !suspects {
            former.lost = None;
        } else if former.lost.is_none() {
            former.lost =
                Some(if planned { (now, FailoverCode::Switchover) } else { find_cause(decision, now) });
        }
    }

    /// Increases `lost_bytes` when the former leader reports more WAL than before, or where its WAL ends.
    fn update_lost_bytes(&mut self, view: &View) {
        let Some(ObservedFailover { reported, from, fork: Some((timeline, fork)) }) = &mut self.seen else {
            return;
        };
        let Some(peer) = view.peers.get(&from.name).map(|peer| &peer.announcement) else { return };
        if peer.member != *from {
            return;
        }
        let flushed = peer.flushed.filter(|_| peer.timeline == Some(*timeline));
        let end = peer.report.as_ref().map(|report| report.position).filter(|end| end.timeline == *timeline);
        let exact = end.filter(|_| !peer.volume.unproven).map(|end| bytes_between(end.lsn, *fork));
        let at_least = flushed.map(|flushed| bytes_between(flushed, *fork)).filter(|bytes| *bytes > 0);
        reported.lost_bytes = reported.lost_bytes.max(exact).max(at_least);
    }
}

fn find_cause(decision: &Decision, now: Instant) -> (Instant, FailoverCode) {
    for reason in &decision.because {
        match reason {
            Reason::LeaderReleased => return (now, FailoverCode::PostgresEnded),
            Reason::LeaderSilent { millis } => {
                return (now.before(Duration::from_millis(*millis)), FailoverCode::NotHeard);
            }
            _ => {}
        }
    }
    (now, FailoverCode::NotHeard)
}

fn describe_failover(
    former: FormerLeader,
    record: &Record,
    view: &View,
    now: Instant,
    at: Time,
) -> ObservedFailover {
    let parent =
        record.history.iter().rev().find(|entry| entry.timeline == record.timeline && entry.parent.is_some());
    let forced = forced_promotion(record);
    let lossy = former.asynchronous || forced.is_some();
    let fork = parent.and_then(|entry| entry.parent).zip(record.fork_lsn).filter(|_| lossy);
    let seen = fork.zip(former.flushed).map(|((_, fork), flushed)| bytes_between(flushed, fork));
    let known = forced.and_then(|loss| loss.known_bytes).and_then(|bytes| i64::try_from(bytes).ok());
    let lost_bytes =
        if former.is_win_proven && !lossy { Some(0) } else { seen.max(known).filter(|bytes| *bytes > 0) };
    let code = match forced {
        Some(_) => FailoverCode::Forced,
        None => former.lost.map_or(FailoverCode::Elected, |(_, cause)| cause),
    };
    let reported = LastFailover {
        from: Some(former.member.name.0.clone()),
        to: view.member.name.0.clone(),
        reason: reason_text(code).to_owned(),
        reason_code: Some(code),
        at,
        duration_ms: former.lost.and_then(|(since, _)| i64::try_from(now.since(since).as_millis()).ok()),
        lost_bytes,
    };
    tracing::info!(
        from = reported.from,
        reason = reported.reason,
        millis = reported.duration_ms,
        lost_bytes = reported.lost_bytes,
        "took over"
    );
    ObservedFailover { reported, from: former.member, fork }
}

/// Returns the forced promotion that began the current timeline, if there was one.
fn forced_promotion(record: &Record) -> Option<&DataLoss> {
    record.data_loss.as_ref().filter(|loss| {
        record.history.iter().any(|term| term.epoch == loss.epoch && term.timeline == record.timeline)
    })
}

fn bytes_between(flushed: Lsn, fork: Lsn) -> i64 {
    i64::try_from(flushed.0.saturating_sub(fork.0)).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
