//! The state of one candidate in the Lease election, and the choice of its next request.
//!
//! A candidate never acts as leader beyond its deadline. It never takes a Lease whose holder may still act,
//! and it never uses one epoch for two terms.

mod responses;

use std::time::Duration;

use super::record::{Candidacy, Content, ElectionRecord, Next, Request};
use super::times::Times;
use crate::rules::{Rule, Rules};
use crate::types::Instant;

/// After this many renewals, the holder removes all other candidates from the list in the Lease. Candidates
/// that are still alive add themselves again.
const RENEWALS_PER_CLEANUP: u32 = 60;
/// A candidate lets at most this many candidates of higher priority go first.
const MAX_RANK: u32 = 5;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum LeaseState {
    Nothing,
    Missing,
    Record {
        record: ElectionRecord,
        /// When this candidate first saw the Lease's last renewal or its release.
        since: Instant,
        /// Whether this candidate may take the Lease at once, because it created the Lease. Always false
        /// unless a simulator switches `Rule::MissingIsUnknown` off.
        created_here: bool,
    },
}

/// Why a candidate cannot step down.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotInOffice {
    #[error("this candidate does not lead")]
    NotLeading,
    #[error("no candidate is called {0:?}")]
    NoSuchCandidate(String),
}

/// The Lease as a candidate last saw it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seen<'a> {
    pub record: &'a ElectionRecord,
    /// The time at which the holder counts as gone, unless it renews first. `None` if there is no holder.
    pub expires: Option<Instant>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Candidate {
    me: String,
    name: String,
    priority: u32,
    announces: bool,
    fresh_is_free: bool,
    times: Times,
    rules: Rules,
    known: LeaseState,
    /// The last instant at which `known` is certain to have matched the Lease on the API server.
    confirmed: Option<Instant>,
    /// When `known` was last updated.
    learned_at: Instant,
    must_read: bool,
    next_at: Instant,
    failures: u32,
    acts_until: Option<Instant>,
    /// The epoch of this candidate's last term.
    epoch: u64,
    renewed_at: Instant,
    renewals: u32,
    /// The highest epoch that this candidate has seen.
    highest: u64,
    /// The TTL of the last holder that was seen.
    last_ttl: Duration,
    /// The highest `Content::renewal` so far. Counting goes on from here even if the Lease is recreated.
    /// That keeps [`ElectionRecord::stamp`] unique, so other candidates notice every renewal.
    last_renewal: u64,
    abstains_until: Option<Instant>,
    successor: Option<String>,
}

impl Candidate {
    /// Creates a candidate with the identity `me`, which must differ for each start of the process. By
    /// default, the candidate's name is `me`, its priority is 1, and it does not add itself to the Lease's
    /// list of candidates.
    pub fn new(me: impl Into<String>, times: Times) -> Self {
        let me = me.into();
        Self {
            name: me.clone(),
            me,
            priority: 1,
            announces: false,
            fresh_is_free: false,
            times,
            rules: Rules::default(),
            known: LeaseState::Nothing,
            confirmed: None,
            learned_at: Instant(0),
            must_read: true,
            next_at: Instant(0),
            failures: 0,
            acts_until: None,
            epoch: 0,
            renewed_at: Instant(0),
            renewals: 0,
            highest: 0,
            last_ttl: Duration::ZERO,
            last_renewal: 0,
            abstains_until: None,
            successor: None,
        }
    }

    /// Makes the candidate list itself in the Lease under this name and priority. A candidate with priority 0
    /// only watches: it is not listed and never leads.
    #[must_use]
    pub fn standing(mut self, name: impl Into<String>, priority: u32) -> Self {
        (self.name, self.priority, self.announces) = (name.into(), priority, priority > 0);
        self
    }

    /// Makes the candidate take a never-held Lease without waiting. This is safe only if the Lease is created
    /// once, before the candidates start, and if the leader's actions do no harm when done twice.
    #[must_use]
    pub fn taking_fresh(mut self) -> Self {
        self.fresh_is_free = true;
        self
    }

    #[cfg(any(test, feature = "switchable-rules"))]
    #[must_use]
    pub fn with_rules(mut self, rules: Rules) -> Self {
        self.rules = rules;
        self
    }

    pub fn identity(&self) -> &str {
        &self.me
    }

    pub fn times(&self) -> &Times {
        &self.times
    }

    /// The deadline until which this candidate may act, if any. Compare it with the clock before each action.
    pub fn acts_until(&self) -> Option<Instant> {
        self.acts_until
    }

    /// Whether this candidate may act at `now`.
    pub fn leads(&self, now: Instant) -> bool {
        self.acts_until.is_some_and(|until| now < until || !self.rules.hold(Rule::OwnDeadline))
    }

    /// The epoch of this candidate's term. Meaningless while the candidate does not lead.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The Lease as last seen. `None` if it is missing or has not been read yet.
    pub fn seen(&self) -> Option<Seen<'_>> {
        let LeaseState::Record { record, since, .. } = &self.known else { return None };
        let expires = record.content.holder.as_ref().map(|_| since.after(self.ttl_of(record)));
        Some(Seen { record, expires })
    }

    /// The last instant at which [`Self::seen`] is certain to have matched the Lease on the API server.
    pub fn confirmed(&self) -> Option<Instant> {
        self.confirmed
    }

    /// Whether the Lease, as last seen, names this candidate as its holder.
    pub fn holds(&self) -> bool {
        matches!(&self.known, LeaseState::Record { record, .. } if self.is_mine(record))
    }

    /// Returns the request to send at `now`, or the instant to wait for. The caller must have at most one
    /// request in flight.
    pub fn next(&self, now: Instant) -> Next {
        if now < self.next_at {
            return Next::Wait(self.next_at);
        }
        if self.must_read {
            return Next::Ask(Request::Read);
        }
        match &self.known {
            LeaseState::Nothing => Next::Ask(Request::Read),
            LeaseState::Missing => self.create_lease(now),
            LeaseState::Record { record, .. } if self.is_mine(record) => self.renew_or_release(record, now),
            LeaseState::Record { record, since, created_here } => {
                self.take_or_wait(record, *since, *created_here, now)
            }
        }
    }

    /// Creates the missing Lease. A leader recreates it with itself as the holder and with the same epoch.
    ///
    /// Any other candidate may create the Lease only without a holder, because the deleted Lease's holder may
    /// still act. One TTL later, the candidate takes the Lease by compare-and-swap, which fails if somebody
    /// else has taken the Lease meanwhile.
    fn create_lease(&self, now: Instant) -> Next {
        if self.leads(now) {
            return Next::Ask(Request::Create(Content {
                epoch: Some(self.epoch),
                ..self.content_as_holder(None)
            }));
        }
        if self.runs_for_election(now) {
            return Next::Ask(Request::Create(Content::default()));
        }
        self.wait_until(self.abstains_until.filter(|until| *until > now), now)
    }

    fn renew_or_release(&self, record: &ElectionRecord, now: Instant) -> Next {
        let replace = |content| Next::Ask(Request::Replace { on: record.version.clone(), content });
        if self.abstains(now) || self.priority == 0 {
            return replace(self.content_without_holder(record));
        }
        if !self.leads(now) {
            let epoch = if self.rules.hold(Rule::NewTermNewEpoch) {
                self.next_epoch(record)
            } else {
                record.content.epoch.unwrap_or(self.epoch)
            };
            return replace(Content { epoch: Some(epoch), ..self.content_as_holder(Some(record)) });
        }
        let due = self.renewed_at.after(self.times.renew);
        if now < due {
            return Next::Wait(due);
        }
        replace(Content { epoch: Some(self.epoch), ..self.content_as_holder(Some(record)) })
    }

    fn take_or_wait(
        &self,
        record: &ElectionRecord,
        since: Instant,
        created_here: bool,
        now: Instant,
    ) -> Next {
        let content = &record.content;
        let mut due = since.after(self.stagger(record));
        if content.holder.is_some() {
            due = due.after(self.ttl_of(record));
        } else if self.may_be_recreated(record) {
            if !created_here && !self.fresh_is_free && self.rules.hold(Rule::NeverHeldIsUnknown) {
                due = due.after(self.times.ttl.max(self.last_ttl));
            }
        } else if content.successor.as_deref().is_some_and(|successor| successor != self.me) {
            due = due.after(self.times.reservation());
        }
        let replace = |content| Next::Ask(Request::Replace { on: record.version.clone(), content });
        if self.leads(now) {
            // The Lease was recreated during this candidate's term. Take it back with the same epoch.
            return replace(Content { epoch: Some(self.epoch), ..self.content_as_holder(Some(record)) });
        }
        if self.runs_for_election(now) && now >= due {
            return replace(Content {
                epoch: Some(self.next_epoch(record)),
                ..self.content_as_holder(Some(record))
            });
        }
        if self.runs_for_election(now)
            && content.holder.is_some()
            && content.candidates.get(&self.me) != self.candidacy().as_ref()
        {
            let mut content = content.clone();
            content.candidates.extend(self.candidacy().map(|candidacy| (self.me.clone(), candidacy)));
            if content != record.content {
                return replace(content);
            }
        }
        self.wait_until(
            self.runs_for_election(now).then_some(due).max(self.abstains_until.filter(|until| *until > now)),
            now,
        )
    }

    /// Waits until `due`, but reads the Lease again if there has been no news of it for too long.
    fn wait_until(&self, due: Option<Instant>, now: Instant) -> Next {
        // No news for half a TTL means that the holder has missed a renewal, or that the watch on the Lease
        // is broken.
        let recorded = self.seen().and_then(|seen| seen.record.content.ttl).unwrap_or_default();
        let stale = self.confirmed.unwrap_or_default().after(self.times.ttl.max(recorded) / 2);
        if now >= stale {
            return Next::Ask(Request::Read);
        }
        Next::Wait(due.map_or(stale, |due| due.min(stale)))
    }

    /// Whether the Lease may have been recreated or restored. The signs are that it was never held, or that
    /// its epoch is lower than an epoch that this candidate has already seen.
    fn may_be_recreated(&self, record: &ElectionRecord) -> bool {
        record.content.epoch.is_none_or(|epoch| epoch < self.highest)
    }

    fn ttl_of(&self, record: &ElectionRecord) -> Duration {
        let recorded = record.content.ttl.filter(|_| self.rules.hold(Rule::RecordTtl));
        recorded.unwrap_or(self.times.ttl)
    }

    /// How long this candidate waits so that candidates of higher priority go first.
    fn stagger(&self, record: &ElectionRecord) -> Duration {
        let better = record.content.candidates.iter().filter(|(identity, other)| {
            other.priority > self.priority && record.content.holder.as_ref() != Some(identity)
        });
        let ranks = u32::try_from(better.count()).unwrap_or(MAX_RANK).min(MAX_RANK);
        self.times.stagger() * ranks
    }

    fn runs_for_election(&self, now: Instant) -> bool {
        self.priority > 0 && !self.abstains(now)
    }

    fn abstains(&self, now: Instant) -> bool {
        self.abstains_until.is_some_and(|until| now < until)
    }

    fn is_mine(&self, record: &ElectionRecord) -> bool {
        record.content.holder.as_deref() == Some(self.me.as_str())
    }

    fn candidacy(&self) -> Option<Candidacy> {
        self.announces.then(|| Candidacy { name: self.name.clone(), priority: self.priority })
    }

    /// An epoch above all epochs used so far, including the epochs of a deleted Lease of the same name.
    fn next_epoch(&self, record: &ElectionRecord) -> u64 {
        if !self.rules.hold(Rule::EpochGrows) {
            return record.content.epoch.unwrap_or(1);
        }
        // If the Lease has no epoch, count on from its `resourceVersion`. Suppose that the Lease was deleted
        // and created again, so that its epoch is lost. No epoch of the old Lease was higher than the old
        // Lease's `resourceVersion`. The new Lease gets a higher `resourceVersion` than the old one ever had.
        // So the new epoch is above all the old epochs.
        let floor = record.number().filter(|_| self.rules.hold(Rule::EpochFromVersion));
        let recorded = record.content.epoch.or(floor).unwrap_or(0);
        recorded.max(self.highest).saturating_add(1)
    }

    /// The Lease's content with this candidate as the holder. The caller sets the epoch.
    fn content_as_holder(&self, record: Option<&ElectionRecord>) -> Content {
        let before = record.map(|record| &record.content);
        let mut candidates = before.map_or_default(|before| before.candidates.clone());
        let again = before.is_some_and(|before| before.holder.as_ref() == Some(&self.me));
        if again && self.renewals >= RENEWALS_PER_CLEANUP {
            candidates.clear();
        }
        if let Some(former) = before.and_then(|before| before.holder.as_ref()).filter(|_| !again) {
            candidates.remove(former);
        }
        candidates.extend(self.candidacy().map(|candidacy| (self.me.clone(), candidacy)));
        Content {
            holder: Some(self.me.clone()),
            epoch: None,
            renewal: before.map_or(0, |before| before.renewal).max(self.last_renewal).wrapping_add(1),
            ttl: Some(self.times.ttl),
            successor: None,
            candidates,
        }
    }

    fn content_without_holder(&self, record: &ElectionRecord) -> Content {
        let mut content = record.content.clone();
        content.holder = None;
        content.renewal = content.renewal.wrapping_add(1);
        content.successor.clone_from(&self.successor);
        content.candidates.remove(&self.me);
        content
    }

    /// Returns the request that transfers the Lease to the candidate whose name or identity is `to`. If `to`
    /// is `None`, the candidates compete by priority. This candidate stops acting now, even if the request
    /// fails, and does not run for election for one TTL.
    ///
    /// # Errors
    ///
    /// If this candidate does not lead, or no other candidate has that name.
    pub fn step_down(&mut self, to: Option<&str>, now: Instant) -> Result<Request, NotInOffice> {
        let LeaseState::Record { record, .. } = &self.known else { return Err(NotInOffice::NotLeading) };
        if !self.is_mine(record) || !self.leads(now) {
            return Err(NotInOffice::NotLeading);
        }
        self.successor = self.successor_called(to)?;
        self.release(now).ok_or(NotInOffice::NotLeading)
    }

    /// The identity of another candidate whose name or identity is `to`.
    ///
    /// # Errors
    ///
    /// If there is no such candidate.
    pub fn successor_called(&self, to: Option<&str>) -> Result<Option<String>, NotInOffice> {
        let Some(to) = to else { return Ok(None) };
        let found = match &self.known {
            LeaseState::Record { record, .. } => record
                .content
                .candidates
                .iter()
                .find(|(identity, other)| **identity != self.me && (other.name == to || *identity == to)),
            _ => None,
        };
        found
            .map(|(identity, _)| Some(identity.clone()))
            .ok_or_else(|| NotInOffice::NoSuchCandidate(to.to_owned()))
    }

    /// Returns the request that releases the Lease for a clean exit, or `None` if this candidate is not the
    /// holder. The candidate stops acting now, even if the request fails.
    pub fn release(&mut self, now: Instant) -> Option<Request> {
        if self.rules.hold(Rule::StopBeforeRelease) {
            self.acts_until = None;
        }
        self.abstains_until = Some(now.after(self.times.ttl));
        match &self.known {
            LeaseState::Record { record, .. } if self.is_mine(record) => Some(Request::Replace {
                on: record.version.clone(),
                content: self.content_without_holder(record),
            }),
            _ => None,
        }
    }

    /// Returns the request that removes this candidate from the Lease's list of candidates before a clean
    /// exit. `None` if this candidate holds the Lease or is not listed.
    pub fn withdraw(&self) -> Option<Request> {
        let LeaseState::Record { record, .. } = &self.known else { return None };
        let mut content = record.content.clone();
        content.candidates.remove(&self.me)?;
        (!self.is_mine(record)).then(|| Request::Replace { on: record.version.clone(), content })
    }
}

#[cfg(test)]
impl Candidate {
    /// Resets times and counters that the exhaustive test does not need, to shrink its state space.
    pub(super) fn forget_times(&mut self) {
        (self.confirmed, self.learned_at, self.renewed_at) = (None, Instant(0), Instant(0));
        (self.failures, self.renewals) = (0, 0);
    }
}
