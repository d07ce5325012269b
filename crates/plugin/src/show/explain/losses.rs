//! Works out what an election needs, and what the loss of one member would mean. The quorum arithmetic is
//! that of the agents, [`ha::Electorate`].

use std::collections::BTreeSet;

use api::{Durability, DurabilityMode, WhenShort};
use ha::{Electorate, MemberId};
use serde::Serialize;

use crate::show::evidence::Absence;

/// A member that answers, has data, and takes part in elections.
pub(super) struct Voter {
    pub(super) id: MemberId,
    pub(super) is_streaming: bool,
    pub(super) may_lead: bool,
}

pub(super) struct Situation {
    /// The member that the record names.
    pub(super) leader: MemberId,
    pub(super) electorates: Vec<Electorate>,
    pub(super) voters: Vec<Voter>,
    pub(super) durability: Durability,
    pub(super) shrink_after: api::Duration,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Loss {
    /// Whether writes go on, or come back without a person and without that member.
    pub(super) writes_go_on: bool,
    pub(super) message: String,
}

impl Loss {
    fn new(writes_go_on: bool, message: impl Into<String>) -> Self {
        Self { writes_go_on, message: message.into() }
    }

    pub(super) fn of_passive_member() -> Self {
        Self::new(true, "nothing changes for commits and elections.")
    }
}

impl Situation {
    fn is_async(&self) -> bool {
        self.durability.mode != DurabilityMode::Quorum
    }

    fn blocks(&self) -> bool {
        self.durability.when_short() == WhenShort::Block
    }

    fn select(&self, lost: &str, wanted: impl Fn(&Voter) -> bool) -> BTreeSet<MemberId> {
        self.voters.iter().filter(|it| it.id.name.0 != lost && wanted(it)).map(|it| it.id.clone()).collect()
    }

    fn is_acknowledged_by(&self, members: &BTreeSet<MemberId>) -> bool {
        self.electorates.iter().all(|it| it.acknowledged_by(members))
    }

    /// The members that could win, if all that answer except `lost` took part.
    fn candidates(&self, lost: &str) -> BTreeSet<MemberId> {
        if self.is_async() {
            return self.select(lost, |it| it.may_lead);
        }
        let present = self.select(lost, |_| true);
        let is_safe =
            !self.electorates.is_empty() && self.electorates.iter().all(|it| it.satisfied_by(&present));
        let counts =
            |id: &MemberId| self.electorates.iter().any(|it| it.members.contains(id) || it.leader == *id);
        self.select(lost, |it| is_safe && it.may_lead && counts(&it.id))
    }

    pub(super) fn describe_commits(&self) -> String {
        let leader = &self.leader.name;
        let rule = match self.electorates.last() {
            _ if self.is_async() => "Commits wait for no standby, because the mode is async.".to_owned(),
            Some(last) if last.acks > 0 => {
                let waits = !self.is_acknowledged_by(&self.select("", |it| it.is_streaming));
                let now = if waits {
                    " Too few of them are known to stream, so commits may be waiting."
                } else {
                    ""
                };
                let some = if last.members.len() > 1 { format!("{} of ", last.acks) } else { String::new() };
                format!("A commit waits for {some}{}.{now}", list(&last.members, "and"))
            }
            _ => "It commits alone, so new commits are on its volume only.".to_owned(),
        };
        format!("{leader} leads, so no election is needed. {rule}")
    }

    pub(super) fn describe_election(&self, absence: impl Fn(&MemberId) -> Absence) -> String {
        let (candidates, present) = (self.candidates(""), self.select("", |_| true));
        if self.is_async() {
            return format!(
                "In the mode async, a standby takes over once the lease of {} has ended, unless its lag is unknown or above spec.durability.maxLag.",
                self.leader.name
            );
        }
        let Some(lacking) = self.electorates.iter().find(|it| !it.satisfied_by(&present)) else {
            return if candidates.is_empty() {
                "None of the members that answer and have the data may lead.".to_owned()
            } else {
                "Enough members answer for a safe election, provided that they reach each other and the API server.".to_owned()
            };
        };
        let missing: BTreeSet<MemberId> = lacking.members.difference(&present).cloned().collect();
        let needed = || missing.iter().chain([&lacking.leader]);
        let unknown: BTreeSet<MemberId> =
            needed().filter(|it| absence(it) == Absence::Unknown).cloned().collect();
        if !unknown.is_empty() {
            return format!(
                "Whether an election is safe is unknown without the state of {}; try again.",
                list(&unknown, "and")
            );
        }
        let last_resort = if needed().any(|it| absence(it) == Absence::Unheard) {
            " Ask again in a minute, when Kubernetes would have noticed a lost node."
        } else if self.voters.iter().any(|it| it.may_lead) {
            " If that is impossible, `kubectl matriarch promote MEMBER --allow-data-loss` gives those commits up."
        } else {
            ""
        };
        let others = lacking.seals_needed().map(|needed| {
            let more = needed.saturating_sub(lacking.members.len() - missing.len());
            if more == missing.len() {
                format!(", or {}", list(&missing, "and"))
            } else {
                format!(", or {more} of {}", list(&missing, "and"))
            }
        });
        format!(
            "No election is safe, because the members that answer may lack acknowledged commits. Bring back {}{}, with the same volume.{last_resort}",
            lacking.leader.name,
            others.unwrap_or_default()
        )
    }

    pub(super) fn loss_of(&self, member: &str) -> Loss {
        if member == self.leader.name.0 { self.loss_of_leader() } else { self.loss_of_standby(member) }
    }

    fn loss_of_leader(&self) -> Loss {
        let leader = &self.leader.name.0;
        let (candidates, left) = (self.candidates(leader), self.select(leader, |_| true));
        let names = list(&candidates, "or");
        if left.is_empty() {
            Loss::new(
                false,
                "the database is down until it returns, because no other member could take over.",
            )
        } else if candidates.is_empty() {
            Loss::new(
                false,
                "no election is safe, because the others may lack commits. Writes stop until it returns, or you force a promotion.",
            )
        } else if self.is_async() {
            Loss::new(
                true,
                format!(
                    "{names} takes over if its lag is within spec.durability.maxLag. Commits that it has not received are lost."
                ),
            )
        } else if self.blocks() && left.len() <= self.durability.acks.unsigned_abs() as usize {
            Loss::new(
                false,
                format!(
                    "{names} is elected and no commit is lost, but writes wait for another standby, because whenShort is block."
                ),
            )
        } else {
            Loss::new(true, format!("{names} takes over, and no acknowledged commit is lost."))
        }
    }

    fn loss_of_standby(&self, member: &str) -> Loss {
        let streaming = self.select(member, |it| it.is_streaming);
        if self.is_async() || self.is_acknowledged_by(&streaming) {
            let is_last = streaming.is_empty() && !self.select("", |it| it.is_streaming).is_empty();
            Loss::new(
                true,
                if is_last { "writes go on, but no standby is left to take over." } else { "writes go on." },
            )
        } else if self.blocks() && streaming.len() < self.durability.acks.unsigned_abs() as usize {
            Loss::new(false, "commits wait until a standby is back, because whenShort is block.")
        } else {
            let then =
                if streaming.is_empty() { "alone, without a second copy" } else { "with fewer standbys" };
            Loss::new(
                true,
                format!(
                    "commits wait for about {}; then {} goes on {then}.",
                    self.shrink_after, self.leader.name
                ),
            )
        }
    }
}

fn list(members: &BTreeSet<MemberId>, conjunction: &str) -> String {
    let mut names: Vec<&str> = members.iter().map(|it| it.name.0.as_str()).collect();
    let last = names.pop().unwrap_or_default();
    if names.is_empty() { last.to_owned() } else { format!("{} {conjunction} {last}", names.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(ordinal: u64) -> MemberId {
        MemberId { name: ha::MemberName(format!("pg-{ordinal}")), incarnation: ha::Incarnation(ordinal) }
    }

    /// `pg-0` is the recorded leader, and a commit needs one of `synchronous`.
    fn situation(synchronous: &[u64], present: &[u64], when_short: WhenShort) -> Situation {
        Situation {
            leader: id(0),
            electorates: vec![Electorate::new(id(0), synchronous.iter().copied().map(id).collect(), 1)],
            voters: present
                .iter()
                .map(|it| Voter { id: id(*it), is_streaming: *it > 0, may_lead: true })
                .collect(),
            durability: Durability { when_short: Some(when_short), ..Durability::default() },
            shrink_after: api::Duration::from_secs(5),
        }
    }

    #[test]
    fn the_loss_of_a_member_depends_on_who_has_the_commits() {
        use WhenShort::{Block, Continue};
        let cases: [(&[u64], &[u64], _, _, _, _); 9] = [
            (&[1, 2], &[0, 1, 2], Continue, "pg-0", true, "pg-1 or pg-2 takes over"),
            (&[1, 2], &[0, 1, 2], Block, "pg-0", true, "pg-1 or pg-2 takes over"),
            (&[1, 2], &[0, 1, 2], Block, "pg-1", true, "writes go on."),
            (&[1, 2], &[0, 1], Continue, "pg-0", false, "no election is safe"),
            (&[1], &[0, 1, 2], Continue, "pg-0", true, "pg-1 takes over"),
            (&[], &[0, 1], Continue, "pg-0", false, "no election is safe"),
            (&[1], &[0, 1], Continue, "pg-1", true, "commits wait for about 5s; then pg-0 goes on alone"),
            (&[1], &[0, 1], Block, "pg-1", false, "commits wait until"),
            (&[1], &[0, 1], Block, "pg-0", false, "pg-1 is elected"),
        ];
        for (synchronous, present, when_short, lost, writes_go_on, start) in cases {
            let loss = situation(synchronous, present, when_short).loss_of(lost);
            assert!(
                loss.writes_go_on == writes_go_on && loss.message.starts_with(start),
                "{start}: {loss:?}"
            );
        }
    }

    #[test]
    fn block_does_not_wait_for_a_standby_that_only_zones_require() {
        let mut raised = situation(&[1, 2], &[0, 1, 2], WhenShort::Block);
        raised.electorates[0].acks = 2;
        assert!(raised.loss_of("pg-2").message.starts_with("commits wait for about 5s"));
    }

    #[test]
    fn an_election_names_the_members_that_it_lacks() {
        let describe = |synchronous, present| {
            situation(synchronous, present, WhenShort::Continue).describe_election(|_| Absence::Confirmed)
        };
        assert!(describe(&[1, 2], &[2]).contains("Bring back pg-0, or pg-1, with"));
        assert!(describe(&[], &[1, 2]).contains("Bring back pg-0, with"));
        assert!(describe(&[1, 2], &[1, 2]).contains("Enough members answer"));
        let mut with_new_volume = situation(&[1, 2], &[1, 2], WhenShort::Continue);
        with_new_volume.voters[0].id.incarnation = ha::Incarnation(9);
        assert!(with_new_volume.describe_election(|_| Absence::Confirmed).contains("No election is safe"));
    }
}
