//! Keeps a new standby unready until commits can wait for it (K7).
//!
//! The disruption budget counts ready pods. If this one were ready earlier, a drain could evict the only other
//! standby, and writes would stop. A standby that has joined once stays ready when it is asked to leave, because a
//! roll-out waits for that.

use ha::{DurabilityMode, Instant, Postgres, Record, Role, View};

use super::missing_stream::leader_serves;

#[derive(Debug, Default)]
pub(super) struct FirstJoin {
    /// Whether the electorate has named this member since its PostgreSQL started.
    has_joined: bool,
    is_awaited: bool,
}

impl FirstJoin {
    pub(super) fn observe(&mut self, view: &View, record: Option<&Record>, now: Instant) {
        let (Postgres::Standby(_), Some(record)) = (&view.postgres, record) else {
            self.has_joined &= matches!(view.postgres, Postgres::Unknown { .. });
            self.is_awaited = false;
            return;
        };
        let (settings, name) = (&view.settings, &view.member.name);
        let can_join = settings.mode == DurabilityMode::Quorum
            && !record.has_lease()
            && view.role == Role::Regular
            && settings.electable.contains(name)
            && !settings.is_leaving(name);
        let serves = leader_serves(view, record, now);
        self.has_joined |=
            serves && record.current_electorate().is_some_and(|it| it.members.contains(&view.member));
        self.is_awaited = can_join && serves && !self.has_joined;
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.is_awaited
    }
}

#[cfg(test)]
mod tests {
    use ha::{Electorate, Epoch};

    use super::*;
    use crate::fixtures::{self, id};

    /// Whether `pg-0` is unready while `pg-1` leads with these standbys.
    fn is_awaited(join: &mut FirstJoin, standbys: &[u64], change: impl Fn(&mut View)) -> bool {
        let mut record = fixtures::record(1, 3);
        record.electorates = vec![Electorate::new(id(1), standbys.iter().map(|n| id(*n)).collect(), 1)];
        let mut view = fixtures::view(record.clone(), fixtures::standby(Some(1)));
        let (name, leader) = fixtures::peer(1, |said| said.leads = Some(Epoch(3)));
        let now = leader.heard_at;
        view.peers.insert(name, leader);
        change(&mut view);
        join.observe(&view, Some(&record), now);
        join.is_awaited()
    }

    #[test]
    fn k7_a_standby_first_becomes_ready_in_the_electorate_and_stays_ready_when_it_leaves() {
        let mut join = FirstJoin::default();
        assert!(is_awaited(&mut join, &[2], |_| {}));
        assert!(!is_awaited(&mut join, &[0, 2], |_| {}));
        assert!(!is_awaited(&mut join, &[2], |_| {}));
        is_awaited(&mut join, &[2], |view| view.postgres = Postgres::Starting);
        assert!(is_awaited(&mut join, &[2], |_| {}), "PostgreSQL has restarted");
    }

    #[test]
    fn k7_a_standby_that_cannot_join_does_not_wait_for_that() {
        let reasons: [fn(&mut View); 5] = [
            |view| view.settings.mode = DurabilityMode::Async,
            |view| view.role = Role::Reporting,
            |view| view.settings.electable.clear(),
            |view| view.settings.leaving = [id(0).name].into(),
            |view| view.peers.clear(),
        ];
        for (number, reason) in reasons.into_iter().enumerate() {
            assert!(!is_awaited(&mut FirstJoin::default(), &[2], reason), "{number}");
        }
    }
}
