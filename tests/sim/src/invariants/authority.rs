//! Checks that a primary stops itself when nobody can confirm that it still leads (I14).
//!
//! The check finds the last moment at which the primary had authority. From that moment, the primary may keep
//! running for the duration `settings.fence`, by its own clock. The check uses the true state of the network
//! and the promises, not the messages that the primary received.
//!
//! A primary has authority while it can reach the API server, or as many unsealed peers as a commit needs.
//! It need not reach those peers at the same time. Suppose that a commit needs two standbys. The primary last
//! reaches A at second 1 and B at second 3, and finds each unsealed. A seal is never withdrawn, so B was
//! unsealed at second 1 too. But A may have sealed by second 3. So the primary last had authority at
//! second 1.

use std::collections::{BTreeMap, BTreeSet};

use ha::{DurabilityMode, Electorate, Epoch, Incarnation, Names};

use crate::dice::SECOND;
use crate::member::Member;
use crate::world::World;

/// For each electorate, the incarnations of its standbys, and how many of them must confirm the primary.
type Confirming = Vec<(BTreeSet<Incarnation>, u32)>;

/// The last moments at which the API server or peers were able to confirm a running primary.
#[derive(Debug, Default)]
pub(super) struct Confirmed {
    /// Identifies the current runs of the primary's agent and of its PostgreSQL.
    lives: (u64, u64),
    /// The last time that the API server or enough peers could confirm the primary, or that no confirmation
    /// was needed.
    at: u64,
    /// For each peer, by incarnation, the last time that it could confirm the primary.
    by: BTreeMap<Incarnation, u64>,
    /// The last time that a message could reach each peer. A frozen agent confirms it after the thaw.
    reached: BTreeMap<Incarnation, u64>,
}

impl World {
    pub(super) fn check_cut_off_primaries(&mut self) {
        let now = self.now;
        let fence = u64::try_from(self.settings.fence.as_nanos()).unwrap_or(u64::MAX);
        // Allow for a clock that runs 10 % slow, and for the delay until a decision takes effect.
        let most = fence + fence / 8 + SECOND / 2;
        for m in 0..self.members.len() {
            // Skip a primary with a closed gate: it serves no client, and its recovery may take long.
            let open = |member: &&Member| member.has_open_gate();
            let lives = self.members.get(m).filter(open);
            let Some(lives) = lives.and_then(|member| Some((member.agent_life()?, member.pg_life()?))) else {
                self.oracle.confirmed.remove(&m);
                continue;
            };
            let mut known = self
                .oracle
                .confirmed
                .remove(&m)
                .filter(|known| known.lives == lives)
                .unwrap_or_else(|| Confirmed { lives, at: now, ..Confirmed::default() });
            match self.electorates_of(m) {
                None => known.at = now,
                Some((epoch, electorates)) => {
                    for (other, member) in self.members.iter().enumerate() {
                        if !member.zombie && member.agent_life().is_some() && self.net.passes(m, other) {
                            known.reached.insert(member.promise.incarnation, now);
                        }
                    }
                    for volume in self.answering(m, epoch) {
                        known.by.extend(known.reached.get_key_value(&volume));
                    }
                    let newest = electorates.iter().filter_map(|(members, acks)| {
                        let mut at: Vec<u64> =
                            members.iter().filter_map(|it| known.by.get(it)).copied().collect();
                        at.sort_unstable_by(|one, other| other.cmp(one));
                        at.get((*acks as usize).checked_sub(1)?).copied()
                    });
                    // `known.at` may already be later, for example if the API server confirmed the primary.
                    known.at = newest.max().unwrap_or_default().max(known.at);
                    if now - known.at > most {
                        self.report_violation(format!(
                            "I14: pg-{m} leads on, and nobody can have confirmed it"
                        ));
                    }
                }
            }
            self.oracle.confirmed.insert(m, known);
        }
    }

    /// The epoch of primary `m`, and the electorates that could confirm it. They come from the primary's
    /// `synchronous_standby_names` and from the record that its agent knows.
    ///
    /// Returns `None` if the check does not apply: the API server is reachable, commits need no standby, the
    /// primary uses a lease (asynchronous mode), the member is frozen, or its agent is busy.
    fn electorates_of(&self, m: usize) -> Option<(Epoch, Confirming)> {
        let member = self.members.get(m)?;
        let agent = member.agent()?;
        let (primary, known) = (member.primary()?, agent.known.as_ref()?);
        // If a user restored an old record, the agent uses the newer one that it keeps in its promise.
        let kept = member.promise.last_record.as_ref().filter(|kept| known.record.is_older_than(kept));
        let record = kept.unwrap_or(&known.record);
        let stands = member.agent_frozen.max(member.pg_frozen) > self.now || agent.busy.is_some();
        let answered = self.net.reaches_api(m) && !self.api.down;
        let leased = self.settings.mode == DurabilityMode::Async || record.lease_millis.is_some();
        if stands || answered || leased {
            return None;
        }
        let by_names = [Some(&primary.names), primary.next_names.as_ref()].into_iter().flatten();
        let by_names = by_names.map(|names| match names {
            Names::Quorum { members, acks } => (members.clone(), *acks),
            _ => (BTreeSet::new(), 0),
        });
        let by_record = record.current_electorate().into_iter().map(|newest: &Electorate| {
            (newest.members.iter().map(|id| id.incarnation).collect(), newest.acks)
        });
        let electorates: Vec<_> = by_names.chain(by_record).collect();
        electorates.iter().all(|(_, acks)| *acks > 0).then_some((record.epoch, electorates))
    }

    /// The incarnations of the peers that can answer the primary `m` and are not sealed against its `epoch`.
    fn answering(&self, m: usize, epoch: Epoch) -> Vec<Incarnation> {
        let answers = |(other, member): &(usize, &Member)| {
            !member.zombie
                && *other != m
                && !member.role().is_passive()
                && member.promise.sealed_below <= epoch
                && member.agent_life().is_some()
                && member.agent_frozen <= self.now
                && self.net.passes(*other, m)
        };
        self.members
            .iter()
            .enumerate()
            .filter(answers)
            .map(|(_, member)| member.promise.incarnation)
            .collect()
    }
}
