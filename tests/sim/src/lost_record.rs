//! Models how the operator restores a lost record from the members' copies of it (`ha::lost_record`).
//!
//! An operator process that finds the record missing takes these steps:
//!
//! 1. It creates an empty Lease, which members do not accept as a record.
//! 2. It asks every member that has a volume for its copy, and waits up to a second for the answers.
//! 3. It writes the restored record into the empty Lease, unless `MAX_REBUILD_TIME` has passed.
//!
//! Questions and answers can be delayed or lost. A member answers with what its agent knew at its last
//! decision. The write may arrive late or twice. It may even arrive after the record was deleted again. The
//! write then fails, because the Lease is a different object.
//!
//! A restored record must never be older than a record that any member uses. `judge_rebuilt` checks this when
//! the record is restored, and when a member learns that its swap succeeded. See also
//! `scenarios/record-rebuilt.txt`. Each mutation `rebuild-…` in `mutation.rs` switches off one safeguard.

use std::collections::{BTreeMap, BTreeSet};

use ha::lost_record::{kept, rebuilt};
use ha::{Kept, MemberId, MemberName, NotRebuilt, Record, RecordView};

use crate::api_server::Hidden;
use crate::dice::SECOND;
use crate::event::Event;
use crate::faults::Heal;
use crate::operator::Operators;
use crate::world::World;

const ANSWER_TIMEOUT: u64 = SECOND;
/// A member answers only if its agent last called `ha::decide` at most this long ago.
const MAX_ANSWER_AGE: u64 = 2 * SECOND;
/// The longest allowed time between finding the record missing and sending the request that restores it.
/// Safety does not depend on this limit.
const MAX_REBUILD_TIME: u64 = 5 * SECOND;
/// The operator must restore the record within this time after the last fault, unless that needs a human.
pub(crate) const REBUILD_DEADLINE: u64 = 25 * SECOND;

#[derive(Debug, Clone)]
pub enum Rebuild {
    /// The operator's request for a copy of the record arrives at member `m`.
    Ask { attempt: u64, m: usize },
    /// The member's answer arrives at the operator.
    Answer { attempt: u64, kept: Box<Kept> },
    /// `ANSWER_TIMEOUT` has expired, so the operator evaluates the answers that it has.
    Judge { attempt: u64 },
    /// The operator sends the request that restores the record.
    Send { attempt: u64, record: Box<Record> },
    /// The restoring request arrives at the API server. `place` is the version of the empty Lease to replace.
    PutBack { place: Option<u64>, record: Box<Record> },
    /// The request that creates the empty Lease arrives at the API server.
    Reserve,
}

/// An attempt to restore the record. The field `copy` identifies an operator process, not a record's copy.
#[derive(Debug)]
pub(crate) struct RebuildAttempt {
    copy: u64,
    missed_at: u64,
    /// The version of the empty Lease.
    place: Option<u64>,
    asked: BTreeSet<MemberName>,
    answers: BTreeMap<MemberName, Kept>,
}

impl World {
    /// Reads the record, bypassing the cache. If the record is missing, creates the empty Lease. If that
    /// Lease exists already, asks every member that has a volume for its copy of the record.
    pub(crate) fn restore_record_if_missing(&mut self, all: &mut Operators, copy: u64) {
        self.delete_outdated_record(all);
        if self.api.hidden != Some(Hidden::Missing) {
            all.not_rebuilt = None;
            return;
        }
        if all.attempts.values().any(|attempt| attempt.copy == copy) {
            return;
        }
        let place = self.api.place;
        if place.is_none() && self.world_rules.rebuild_in_place {
            self.send_operator_request(all, Rebuild::Reserve);
            self.later(SECOND / 5, Event::Reconcile { copy, again: false });
            return;
        }
        let attempt = self.id();
        let real = self.member_count();
        let asked = self.members.iter().enumerate().take(real).filter(|(m, _)| self.has_volume(*m));
        let asked = asked.map(|(_, member)| member.name.clone()).collect();
        let under_way = RebuildAttempt { copy, missed_at: self.now, place, asked, answers: BTreeMap::new() };
        all.attempts.insert(attempt, under_way);
        for m in 0..real {
            if let Some(delay) = self.message_delay(all, m) {
                self.later(delay, Event::Rebuild(Rebuild::Ask { attempt, m }));
            }
        }
        self.later(ANSWER_TIMEOUT, Event::Rebuild(Rebuild::Judge { attempt }));
    }

    /// Deletes the Lease of a restored etcd, once a member with a newer copy answers. In the other worlds an old
    /// record comes from a human, in a Lease with another UID, and stays.
    fn delete_outdated_record(&mut self, all: &mut Operators) {
        if self.disks.is_none() || self.api.newest.is_none() || self.api.hidden.is_some() {
            return;
        }
        let has_newer = |member: &crate::member::Member| {
            member.agent().is_some()
                && member.promise.last_record.as_ref().is_some_and(|kept| self.api.record.is_older_than(kept))
        };
        let answers = |m| self.members.get(m).is_some_and(has_newer) && self.message_delay(all, m).is_some();
        if self.world_rules.delete_outdated_record && (0..self.member_count()).any(answers) {
            self.say(|| "the outdated RECORD is deleted".to_owned());
            (self.api.hidden, self.api.place) = (Some(Hidden::Missing), None);
        }
    }

    /// The delay of a message between the operator and this member, or `None` if the message is lost. A
    /// member that is cut off from all peers is cut off from the operator, too.
    fn message_delay(&self, all: &mut Operators, m: usize) -> Option<u64> {
        let linked = self.member_count() == 1
            || (0..self.member_count())
                .any(|other| other != m && self.net.link(other, m).up && self.net.link(m, other).up);
        let lost = all.dice.permille(self.net.loss);
        let most = if all.dice.permille(50) { 900 } else { self.net.delay.max(1) };
        let delay = all.dice.millis(0, most);
        (linked && !lost).then_some(delay)
    }

    pub(crate) fn rebuild(&mut self, step: Rebuild) {
        let Some(mut all) = self.operators.take() else { return };
        match step {
            Rebuild::Ask { attempt, m } => {
                if let Some(kept) = self.answer_of(m).map(Box::new)
                    && let Some(delay) = self.message_delay(&mut all, m)
                {
                    self.later(delay, Event::Rebuild(Rebuild::Answer { attempt, kept }));
                }
            }
            Rebuild::Answer { attempt, kept } => {
                let complete = all.attempts.get_mut(&attempt).is_some_and(|under_way| {
                    under_way.answers.insert(kept.member.name.clone(), *kept);
                    under_way.asked.iter().all(|name| under_way.answers.contains_key(name))
                });
                if complete {
                    self.judge_answers(&mut all, attempt);
                }
            }
            Rebuild::Judge { attempt } => self.judge_answers(&mut all, attempt),
            Rebuild::Send { attempt, record } => self.send(&mut all, attempt, record),
            Rebuild::PutBack { place, record } => self.put_back(&mut all, place, *record),
            Rebuild::Reserve => self.reserve(&mut all),
        }
        self.operators = Some(all);
    }

    /// A member's answer: what its agent knew at its last decision. `None` if that decision is too old.
    fn answer_of(&self, m: usize) -> Option<Kept> {
        let agent = self.members.get(m)?.agent()?;
        if !self.world_rules.rebuild_closed {
            let mut view = self.view_without_peers(m)?;
            (view.record, view.swapping) = (RecordView::Missing, false);
            return kept(&agent.memory, &view);
        }
        agent.kept.as_ref().filter(|(at, _)| self.now - at <= MAX_ANSWER_AGE).map(|(_, kept)| kept.clone())
    }

    fn judge_answers(&mut self, all: &mut Operators, attempt: u64) {
        let Some(mut heard) = all.attempts.remove(&attempt) else { return };
        if all.copies.iter().all(|copy| copy.life != heard.copy) {
            return;
        }
        let mut asked = heard.asked.clone();
        if !self.world_rules.rebuild_with_all {
            assume_silent_members_know_nothing(&mut asked, &mut heard.answers);
        }
        // `rebuilt` has special rules for `former` members, which were removed but still have a volume. The
        // simulator passes all non-electable members as `former`, which includes removed and passive ones.
        let (members, former) = asked.into_iter().partition(|name| self.settings.electable.contains(name));
        match rebuilt(&members, &former, &heard.answers) {
            Ok(record) => {
                // The operator usually sends at once, but it may hang or be busy.
                let long = all.dice.permille(100);
                let delay = if long { all.dice.millis(100, 6_000) } else { all.dice.millis(0, 5) };
                all.attempts.insert(attempt, heard);
                self.later(delay, Event::Rebuild(Rebuild::Send { attempt, record: Box::new(record) }));
            }
            Err(why) => {
                // Remember why the attempt failed, so that `check_record_restored` knows whether a human is
                // needed. Only `Silent` (a member did not answer) needs no human. After the last fault
                // (`calm`), `Silent` must not replace another reason. Otherwise one late answer would make
                // the check report a false violation.
                let is_silence = |why: &NotRebuilt| matches!(why, NotRebuilt::Silent { .. });
                let known = all.not_rebuilt.as_ref().is_some_and(|known| !is_silence(known));
                if all.not_rebuilt.as_ref() != Some(&why) && !(known && is_silence(&why) && self.calm) {
                    self.say(|| format!("the RECORD is not put back: {why}"));
                    all.not_rebuilt = Some(why);
                }
            }
        }
    }

    fn send(&mut self, all: &mut Operators, attempt: u64, record: Box<Record>) {
        let Some(heard) = all.attempts.remove(&attempt) else { return };
        let lives = all.copies.iter().any(|copy| copy.life == heard.copy);
        if lives && self.now - heard.missed_at <= MAX_REBUILD_TIME {
            self.send_operator_request(all, Rebuild::PutBack { place: heard.place, record });
        }
    }

    /// Sends a request to the API server. The request arrives soon, late, twice or never.
    fn send_operator_request(&mut self, all: &mut Operators, request: Rebuild) {
        if self.api.down || all.dice.permille(self.api.refuses) {
            return;
        }
        let late = all.dice.permille(self.api.late);
        let delay = if late { all.dice.millis(1_000, 6_000) } else { all.dice.millis(1, 25) };
        if all.dice.permille(self.api.repeats) {
            let again = delay + all.dice.millis(1, 400);
            self.later(again, Event::Rebuild(request.clone()));
        }
        self.later(delay, Event::Rebuild(request));
    }

    fn reserve(&mut self, all: &mut Operators) {
        if !self.api.down && self.api.hidden == Some(Hidden::Missing) && self.api.place.is_none() {
            self.api.version += 1;
            self.api.place = Some(self.api.version);
            all.writes += 1;
        }
    }

    /// Restores the record if it is still missing, and the empty Lease has not changed since the members were
    /// asked. The response is not modeled, because an operator that gets no response just reconciles again.
    fn put_back(&mut self, all: &mut Operators, place: Option<u64>, record: Record) {
        let same = self.api.place == place || !self.world_rules.rebuild_in_place;
        if self.api.down || !same || self.api.hidden != Some(Hidden::Missing) {
            return;
        }
        self.say(|| {
            format!(
                "RECORD put back by a copy of the operator: write {} of epoch {}",
                record.generation, record.epoch
            )
        });
        self.judge_rebuilt(&record);
        self.api.record = record;
        self.api.newest = None;
        self.api.hidden = None;
        self.api.place = None;
        self.api.version += 1;
        all.writes += 1;
        all.not_rebuilt = None;
        self.send_watch_events();
        self.on_record_restored();
    }

    /// A member that is gone for good never answers, and only a human can do without its answer.
    fn is_gone(&self, name: &MemberName) -> bool {
        self.members.iter().position(|member| member.name == *name).is_some_and(|m| !self.is_deployed(m))
    }

    pub(crate) fn rebuild_awaits_only_gone_members(&self) -> bool {
        let why = self.operators.as_ref().and_then(|all| all.not_rebuilt.as_ref());
        matches!(why, Some(NotRebuilt::Silent { members }) if members.iter().all(|name| self.is_gone(name)))
    }

    /// After the last fault, checks that the operator restored the record, unless that needs a human (L1).
    pub(crate) fn check_record_restored(&mut self) {
        let lost = self.api.hidden == Some(Hidden::Missing);
        let why = self.operators.as_ref().and_then(|all| all.not_rebuilt.as_ref());
        let silent = match why {
            Some(NotRebuilt::Silent { members }) => !members.iter().any(|name| self.is_gone(name)),
            other => other.is_none(),
        };
        if lost && silent && self.operators.is_some() {
            // A hanging supervisor can outlast the fault phase. The deadline then counts from its end.
            let due = self.members.iter().map(|member| member.supervisor_frozen + REBUILD_DEADLINE).max();
            if let Some(due) = due.filter(|due| *due > self.now) {
                self.queue.push(due, Event::Heal(Heal::RecordIsBack));
                return;
            }
            self.report_violation(format!("L1: the record is lost and nobody puts it back: {why:?}"));
        }
        self.mend_record();
        if lost {
            self.later(SECOND, Event::Heal(Heal::Attest));
        }
    }
}

/// Deliberately unsafe, for the mutation `rebuild-without-all`. Assumes that a member knows no newer record
/// if it did not answer, or if it has a different volume than the record names.
fn assume_silent_members_know_nothing(
    asked: &mut BTreeSet<MemberName>,
    answers: &mut BTreeMap<MemberName, Kept>,
) {
    asked.retain(|name| answers.contains_key(name));
    let records = answers.values().filter_map(|kept| kept.record.clone());
    let Some(newest) = records.max_by_key(|record| (record.epoch, record.generation)) else { return };
    let named = newest.electorates.iter().flat_map(|one| one.members.iter().chain([&one.leader]).cloned());
    let named: BTreeSet<MemberId> = named.chain(newest.leader.iter().map(ha::LeaderId::member)).collect();
    for member in named {
        let cluster_uid = newest.cluster_uid.clone();
        let name = member.name.clone();
        let nothing = Kept {
            member: member.clone(),
            cluster_uid,
            record: None,
            boot: ha::Boot(0),
            older_life: false,
            sealed_below: Some(newest.epoch),
        };
        answers.entry(name).or_insert(nothing).member = member;
    }
}
