//! The quorum arithmetic: how many standbys must flush a commit, and how many must therefore seal themselves
//! before a promotion (§3, I4).
//!
//! A commit must be flushed by `w` of an electorate's `N` standbys. So among any `q = N − w + 1` sealed
//! standbys, at least one has the commit. An electorate is *satisfied* when `q` of its standbys are sealed.
//! It is also satisfied when its leader is sealed, because that leader has flushed every commit acknowledged
//! in its term.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::types::MemberId;

/// The standbys that can acknowledge a commit, and how many of them a commit needs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Electorate {
    /// The standbys. If there are none, the leader commits alone.
    pub members: BTreeSet<MemberId>,
    /// `w`: how many standbys must flush a commit, besides the leader. It is 0 only if `members` is empty.
    pub acks: u32,
    /// The leader of the term in which this electorate was created.
    pub leader: MemberId,
}

impl Electorate {
    /// Removes the leader from `members`, and limits `acks` to the number of standbys.
    pub fn new(leader: MemberId, mut members: BTreeSet<MemberId>, acks: u32) -> Self {
        members.remove(&leader);
        let n = u32::try_from(members.len()).unwrap_or(u32::MAX);
        let acks = if n == 0 { 0 } else { acks.clamp(1, n) };
        Self { members, acks, leader }
    }

    /// `q`: how many sealed standbys a promotion needs. `None` if only the leader's seal can be enough.
    pub fn seals_needed(&self) -> Option<usize> {
        let (n, w) = (self.members.len(), self.acks as usize);
        (n > 0 && w > 0).then(|| n.saturating_sub(w) + 1)
    }

    /// Whether `sealed` includes the electorate's leader or `q` of the standbys.
    pub fn satisfied_by(&self, sealed: &BTreeSet<MemberId>) -> bool {
        self.satisfied_but_for(0, sealed)
    }

    /// Like `satisfied_by`, but lowers `q` by `missing`. `missing` is 0 except in tests that break the quorum
    /// rule on purpose.
    pub(crate) fn satisfied_but_for(&self, missing: usize, sealed: &BTreeSet<MemberId>) -> bool {
        let enough = |q| self.members.intersection(sealed).count() + missing >= q;
        sealed.contains(&self.leader) || self.seals_needed().is_some_and(enough)
    }

    /// Whether `flushed` includes `w` of the standbys, which is enough to acknowledge a commit.
    pub fn acknowledged_by(&self, flushed: &BTreeSet<MemberId>) -> bool {
        self.members.intersection(flushed).count() >= self.acks as usize
    }
}

/// Whether the sealed members satisfy every electorate of a record (I4). A record without electorates is
/// never satisfied, because it does not say which members hold the commits.
#[cfg(any(test, feature = "switchable-rules"))]
pub fn satisfied(electorates: &[Electorate], sealed: &BTreeSet<MemberId>) -> bool {
    !electorates.is_empty() && electorates.iter().all(|e| e.satisfied_by(sealed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Incarnation, MemberName};

    fn id(n: u64) -> MemberId {
        MemberId { name: MemberName(format!("pg-{n}")), incarnation: Incarnation(n) }
    }

    fn subset(mask: u32, n: u32) -> BTreeSet<MemberId> {
        (0..n).filter(|i| mask & (1 << i) != 0).map(|i| id(u64::from(i) + 1)).collect()
    }

    #[test]
    fn any_flushers_meet_any_sealed_members() {
        for n in 1..=5_u32 {
            for w in 1..=n {
                let electorate = Electorate::new(id(0), subset((1 << n) - 1, n), w);
                for flushed in 0..1 << n {
                    for sealed in 0..1 << n {
                        let (f, s) = (subset(flushed, n), subset(sealed, n));
                        if electorate.acknowledged_by(&f) && electorate.satisfied_by(&s) {
                            assert!(flushed & sealed != 0, "n={n} w={w}: {f:?} and {s:?} are disjoint");
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn the_table_of_section_3() {
        for (n, w, q) in [(1, 1, 1), (2, 1, 2), (2, 2, 1), (4, 2, 3)] {
            assert_eq!(Electorate::new(id(0), subset((1 << n) - 1, n), w).seals_needed(), Some(q));
        }
        let alone = Electorate::new(id(0), BTreeSet::new(), 1);
        assert_eq!((alone.acks, alone.seals_needed()), (0, None));
        assert!(
            alone.satisfied_by(&BTreeSet::from([id(0)])) && !alone.satisfied_by(&BTreeSet::from([id(1)]))
        );
        assert!(!satisfied(&[], &BTreeSet::from([id(0)])));
    }
}
