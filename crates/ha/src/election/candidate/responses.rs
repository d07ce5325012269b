//! Updates a candidate from watch events and from the API server's responses to its requests.

use std::time::Duration;

use super::{Candidate, LeaseState, RENEWALS_PER_CLEANUP};
use crate::election::record::{Content, ElectionAnswer, ElectionRecord, Request};
use crate::rules::Rule;
use crate::types::Instant;

impl Candidate {
    /// Handles a watch event. Events may arrive late, but never out of order.
    pub fn observed(&mut self, record: ElectionRecord, now: Instant) {
        let later = match &self.known {
            LeaseState::Nothing => true,
            // The event may be older than the deletion of the Lease, so read the Lease to find out.
            LeaseState::Missing => false,
            LeaseState::Record { record: known, .. } if known.version == record.version => {
                self.confirmed = self.confirmed.max(Some(now));
                return;
            }
            LeaseState::Record { record: known, .. } => match (known.number(), record.number()) {
                (Some(known), Some(new)) if new > known => true,
                (Some(_), Some(_)) => return,
                _ => false,
            },
        };
        if later {
            self.next_at = self.next_at.min(now);
            self.learn_record(record, now, now, false);
        } else {
            self.must_read = true;
        }
    }

    /// Handles a watch event that reports the deletion of the Lease. A read must confirm the deletion.
    pub fn vanished(&mut self) {
        if !matches!(self.known, LeaseState::Missing) {
            self.must_read = true;
        }
    }

    /// Handles the outcome of `request`, which was sent at `started`.
    pub fn answered(&mut self, request: &Request, started: Instant, answer: ElectionAnswer, now: Instant) {
        if let Request::Create(content) | Request::Replace { content, .. } = request {
            // The write may have taken effect, so never reuse its renewal count, not even on a new Lease.
            self.last_renewal = self.last_renewal.max(content.renewal);
        }
        match (answer, request) {
            (ElectionAnswer::Found(record), Request::Read) => {
                let known = match &self.known {
                    LeaseState::Record { record, .. } => record.number(),
                    _ => None,
                };
                // The read may return an older version than the known one. If the known version arrived
                // during the read, the result is merely stale: ignore it. If the known version arrived before
                // the read, the Lease was restored to an older state: accept the result.
                self.must_read = false;
                if record.number() >= known || self.learned_at <= started {
                    self.learn_record(record, started, now, false);
                }
            }
            (ElectionAnswer::Missing, Request::Read) => {
                (self.known, self.learned_at) = (LeaseState::Missing, now);
                self.confirmed = self.confirmed.max(Some(started));
                (self.must_read, self.failures) = (false, 0);
            }
            (
                ElectionAnswer::Written(version),
                Request::Create(content) | Request::Replace { content, .. },
            ) => {
                let made = matches!(request, Request::Create(_));
                self.handle_written(ElectionRecord { version, content: content.clone() }, started, now, made);
            }
            (ElectionAnswer::Lost, Request::Replace { content, .. }) => {
                self.handle_conflict(content, started, now);
            }
            (ElectionAnswer::Lost, _) => self.must_read = true,
            (answer, _) => {
                let prolongs = !self.rules.hold(Rule::UnknownProlongsNothing)
                    && answer == ElectionAnswer::Unknown
                    && self.leads(now);
                if prolongs {
                    self.acts_until = Some(started.after(self.times.deadline));
                }
                self.must_read = true;
                self.failures = self.failures.saturating_add(1);
                self.next_at = now.after(self.retry_pause(now));
            }
        }
    }

    fn handle_conflict(&mut self, content: &Content, started: Instant, now: Instant) {
        let ours = content.holder.as_deref() == Some(self.me.as_str());
        if ours && !self.rules.hold(Rule::ConflictIsNoSuccess) {
            (self.acts_until, self.epoch) =
                (Some(started.after(self.times.deadline)), content.epoch.unwrap_or(self.epoch));
        }
        if ours && !self.rules.hold(Rule::ConflictIsNoLoss) {
            self.acts_until = None;
        }
        self.must_read = true;
        if !ours && content.holder.is_some() {
            // The write was an attempt to join or leave the Lease's list of candidates. Back off, because
            // other candidates may be joining at the same time.
            self.next_at = now.after(self.times.retry);
        }
    }

    /// The leader retries quickly to keep its term. Other candidates back off exponentially.
    fn retry_pause(&self, now: Instant) -> Duration {
        if self.leads(now) {
            return self.times.retry;
        }
        (self.times.retry * 2_u32.saturating_pow(self.failures.min(8))).min(self.times.renew)
    }

    fn learn_record(&mut self, record: ElectionRecord, confirmed: Instant, now: Instant, made: bool) {
        let mine = self.is_mine(&record);
        let made = made && !self.rules.hold(Rule::MissingIsUnknown);
        let (since, created_here) = match &self.known {
            // The Lease is unchanged, so keep `since`, the time from which this candidate waits to take it.
            // Unchanged means the same `stamp`: holder, epoch and renewal count. A Lease without a holder
            // must also have the same version. Suppose that such a Lease is deleted and created again. Then
            // the stamp can be the same as before, and only the version shows the change.
            LeaseState::Record { record: known, since, created_here }
                if known.stamp() == record.stamp()
                    && (record.content.holder.is_some() || known.version == record.version) =>
            {
                (*since, made || (*created_here && record.number() >= known.number()))
            }
            LeaseState::Record { record: known, since, .. }
                if !self.rules.hold(Rule::TimerFromRenewal)
                    && known.content.holder == record.content.holder =>
            {
                (*since, made)
            }
            _ => (now, made),
        };
        // A leader keeps its term if it finds a recreated Lease that has no holder.
        let anew = self.rules.hold(Rule::NeverHeldIsUnknown)
            && record.content.holder.is_none()
            && self.leads(now)
            && self.may_be_recreated(&record);
        if !anew && (!mine || record.content.epoch != Some(self.epoch)) {
            self.acts_until = None;
        }
        self.highest = self.highest.max(record.content.epoch.unwrap_or(0));
        self.last_renewal = self.last_renewal.max(record.content.renewal);
        if let (Some(_), Some(ttl)) = (&record.content.holder, record.content.ttl) {
            self.last_ttl = ttl;
        }
        if !mine && record.content.holder.is_some() {
            self.successor = None;
        }
        (self.must_read, self.failures, self.learned_at) = (false, 0, now);
        self.confirmed = self.confirmed.max(Some(confirmed));
        self.known = LeaseState::Record { record, since, created_here };
    }

    fn handle_written(&mut self, record: ElectionRecord, started: Instant, now: Instant, made: bool) {
        let newer = match &self.known {
            LeaseState::Record { record: known, .. } => known.number() > record.number(),
            _ => false,
        };
        if newer {
            // A watch event has already reported a later write.
            self.must_read = true;
            return;
        }
        let mine = self.is_mine(&record);
        let epoch = record.content.epoch.unwrap_or(0);
        // If the deadline passed during the request, the term has ended and this write cannot extend it.
        let lapsed = self.rules.hold(Rule::NewTermNewEpoch) && epoch == self.epoch && !self.leads(now);
        let same = epoch == self.epoch;
        if mine && !lapsed {
            let from = if self.rules.hold(Rule::FromRequest) { started } else { now };
            self.acts_until = Some(from.after(self.times.deadline));
            self.renewals = if same && self.renewals < RENEWALS_PER_CLEANUP { self.renewals + 1 } else { 0 };
            (self.epoch, self.renewed_at, self.abstains_until) = (epoch, started, None);
        } else if mine {
            self.acts_until = None;
        }
        self.learn_record(record, started, now, made);
    }
}
