//! Decides when a deleted record may be restored without a human (§2). The operator asks each member for the
//! newest record that the member has seen, and restores the newest of these records.
//!
//! **Why it is safe.** A member answers only after it has seen that the record is gone, and only while it has
//! no swap in flight. After that, the member can neither write nor read a newer version of the record. The
//! newest answer is therefore the newest record that any member ever used. A version that no member has seen
//! had no effect: an election's winner stores the record on its volume before it acts, and its voters keep
//! their seals. Restoring does not change the epoch, so a running primary continues.
//!
//! **Which members must answer.** Every current member must answer, and so must every member that the newest
//! record names. A silent member may have won a later epoch.
//!
//! The record names one life of the leader, the *recorded life*. The leader's answer must come from that
//! life, or from a later life that knows that the recorded one has ended. A recorded life that still runs may
//! have made a swap that nobody else knows of.
//!
//! A *former member* has been removed from the cluster but still has a volume. It need not answer if no later
//! epoch can have begun. An epoch begins with an election, or when the leader raises the epoch and goes on
//! leading. Both are ruled out if all of these hold (I3, I4):
//! - No member in the record is sealed for a later epoch, so there was no election.
//! - The cluster is not in asynchronous mode, where an election needs no quorum of seals.
//! - No major upgrade is under way. A former member that alone has seen its commit may have acted on it.
//! - The recorded life itself has answered. The answer of a later life is not enough: the recorded life may
//!   have raised the epoch just before it ended, and only the former member may have seen that swap.
//!
//! **How to write the record.** Create an empty Lease before asking the members, then write the record to it
//! with a compare-and-swap. Creating the Lease with the record in one request would be unsafe: the request
//! could arrive late, after the record has been restored, changed and deleted again.
//!
//! The simulator also tests this code (`scenarios/record-rebuilt*.txt`, and the mutations `rebuild-…` and
//! `names-before-keeping`). The end-to-end scenario `record-deleted` tests it on a real Kubernetes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::decide::newest_known;
use crate::memory::Memory;
use crate::record::{LeaderId, Record};
use crate::self_report::older_life_may_lead;
use crate::types::{Boot, Epoch, MemberId, MemberName};
use crate::view::{RecordView, View};

/// Added to the restored record's generation if a former member did not answer.
///
/// Suppose that the leader's last swap succeeds, but the response is lost. Only a former member reads the new
/// version before the record is deleted. That member does not answer, so the operator restores the version
/// before it. Later the member returns and announces the generation that it has seen. Without the margin, its
/// peers would take the restored record for outdated.
const GENERATION_MARGIN: u64 = 2;

/// A member's answer when the operator asks what it knows of the record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Kept {
    pub member: MemberId,
    /// The UID of the PostgresCluster that the member's volume belongs to.
    pub cluster_uid: String,
    /// The newest record that the member has seen, from its memory or its volume.
    pub record: Option<Record>,
    pub boot: Boot,
    /// Whether an older life of this member was the leader and may still run. The answering life may not know
    /// everything that the older life wrote (§2).
    pub older_life: bool,
    /// The member acknowledges nothing of an epoch below this one. `None` from older versions of the agent.
    #[serde(default)]
    pub sealed_below: Option<Epoch>,
}

/// This member's answer. It answers only if its last read found the record missing and no swap is in flight.
pub fn kept(memory: &Memory, view: &View) -> Option<Kept> {
    let closed = view.record == RecordView::Missing && !view.swapping;
    closed.then(|| known(memory, view))
}

/// What this member knows now. Unlike [`kept`], it may learn of a newer record at any moment.
pub fn known(memory: &Memory, view: &View) -> Kept {
    Kept {
        member: view.member.clone(),
        cluster_uid: view.promise.cluster_uid.clone(),
        record: newest_known(memory, view),
        boot: view.boot,
        older_life: older_life_may_lead(view),
        sealed_below: Some(view.promise.sealed_below),
    }
}

/// Why a member's answer does not show that a record is the newest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unconfirmed {
    /// The member knows a later write, or other contents of this one.
    Superseded,
    /// The member has not seen this write yet.
    Unseen,
    /// The answer is not from the life that the record names as the leader.
    NotLeader,
}

impl Kept {
    /// Checks that `record` is the newest that its leader knows. A Lease from a backup does not show its age (K14).
    ///
    /// # Errors
    /// The answer does not show that.
    pub fn confirm(&self, record: &Record) -> Result<(), Unconfirmed> {
        let leads =
            record.names(&self.member) && record.leader.as_ref().is_some_and(|it| it.boot == self.boot);
        match &self.record {
            Some(known) if !record.supersedes(known) => Err(Unconfirmed::Superseded),
            _ if !leads => Err(Unconfirmed::NotLeader),
            Some(known) if known.supersedes(record) => Ok(()),
            _ => Err(Unconfirmed::Unseen),
        }
    }
}

/// Why a lost record is not restored now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotRebuilt {
    /// These members have not answered, and each of them may know a newer record.
    #[error("{} did not say what it keeps", list(.members))]
    Silent { members: BTreeSet<MemberName> },
    /// The record names volumes that no longer exist. Those volumes may have held a newer record.
    #[error("the volume of {} is not the one that the record rests on", list(.members))]
    Replaced { members: BTreeSet<MemberName> },
    /// A member's volume belongs to another cluster.
    #[error("the volume of {member} belongs to another cluster")]
    Foreign { member: MemberName },
    /// The leader has restarted, and only its new life has answered. The recorded life may still lead, and
    /// may be the only one that knows its last swap.
    #[error("{member} was restarted, and its earlier pod or container may still run as primary")]
    OlderLife { member: MemberName },
    /// Two members have different records with the same epoch and generation, so one record was edited.
    #[error("members keep different contents of write {generation} of epoch {epoch}")]
    Contradiction { generation: u64, epoch: Epoch },
    /// No member has a usable record. A usable record has the phase `Running` and a generation above 0.
    #[error("no member keeps the record of a cluster that has had data")]
    NothingKept,
}

fn list(members: &BTreeSet<MemberName>) -> String {
    members.iter().map(|member| member.0.as_str()).collect::<Vec<_>>().join(", ")
}

/// Returns the record to restore: the newest one in the answers, without the UID of the lost Lease.
///
/// - `members` are the current members that have a volume. All of them must answer. Any of them may know of a
///   write whose response the leader never got, or may have been promoted by force.
/// - `former` are the removed members that still have a volume. They must answer unless `is_last_term` holds.
/// - `answers` must have been collected after the record was last seen to be missing.
///
/// # Errors
///
/// If the answers do not suffice. The record then stays lost, which is safe: the primary keeps serving, and
/// no election can happen.
pub fn rebuilt(
    members: &BTreeSet<MemberName>,
    former: &BTreeSet<MemberName>,
    answers: &BTreeMap<MemberName, Kept>,
) -> Result<Record, NotRebuilt> {
    let newest = newest(answers);
    let named = newest.as_ref().map_or_default(members_of);
    let is_last = newest.as_ref().is_ok_and(|newest| is_last_term(newest, &named, answers));
    let others = former.iter().filter(|_| !is_last);
    let asked = members.iter().chain(others).chain(named.iter().map(|member| &member.name));
    let silent: BTreeSet<_> = asked.filter(|name| !answers.contains_key(name)).cloned().collect();
    if !silent.is_empty() {
        return Err(NotRebuilt::Silent { members: silent });
    }
    let newest = newest?;
    let answered: BTreeSet<_> = answers.values().map(|kept| &kept.member).collect();
    let replaced = named.iter().filter(|member| !answered.contains(member));
    let replaced: BTreeSet<_> = replaced.map(|member| member.name.clone()).collect();
    if !replaced.is_empty() {
        return Err(NotRebuilt::Replaced { members: replaced });
    }
    if let Some(other) = answers.values().find(|kept| kept.cluster_uid != newest.cluster_uid) {
        return Err(NotRebuilt::Foreign { member: other.member.name.clone() });
    }
    if let Some(leader) = newest.leader.as_ref().filter(|leader| !leader.stopped)
        && let Some(kept) = answers.get(&leader.name)
        && kept.boot != leader.boot
        && kept.older_life
    {
        return Err(NotRebuilt::OlderLife { member: leader.name.clone() });
    }
    let unheard = former.iter().any(|name| !answers.contains_key(name));
    let generation = newest.generation + if unheard { GENERATION_MARGIN } else { 0 };
    Ok(Record { lease_uid: None, generation, ..newest })
}

fn newest(answers: &BTreeMap<MemberName, Kept>) -> Result<Record, NotRebuilt> {
    let kept = || answers.values().filter_map(|kept| kept.record.as_ref());
    let newest = kept().max_by_key(|record| (record.epoch, record.generation, record.written));
    // Older agents leave the generation at 0, so their records cannot be ordered within an epoch.
    let newest = newest.filter(|record| record.generation > 0 && record.phase.has_data());
    let newest = newest.ok_or(NotRebuilt::NothingKept)?;
    if kept().any(|record| !newest.supersedes(record)) {
        return Err(NotRebuilt::Contradiction { generation: newest.generation, epoch: newest.epoch });
    }
    Ok(newest.clone())
}

/// Whether an epoch after `record.epoch` is ruled out. The module's documentation explains the conditions.
fn is_last_term(record: &Record, named: &BTreeSet<MemberId>, answers: &BTreeMap<MemberName, Kept>) -> bool {
    let unsealed = |member: &MemberId| {
        let kept = answers.get(&member.name).filter(|kept| kept.member == *member);
        kept.and_then(|kept| kept.sealed_below).is_some_and(|below| below <= record.epoch)
    };
    let leads = |leader: &LeaderId| answers.get(&leader.name).is_some_and(|kept| kept.boot == leader.boot);
    record.lease_millis.is_none()
        && record.upgrade.is_none()
        && record.leader.as_ref().is_some_and(leads)
        && named.iter().all(unsealed)
}

/// Every member that the record names as leader or in an electorate.
fn members_of(record: &Record) -> BTreeSet<MemberId> {
    record.voters().cloned().chain(record.leader.iter().map(LeaderId::member)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::electorate::Electorate;
    use crate::types::Incarnation;

    const NONE: BTreeSet<MemberName> = BTreeSet::new();

    fn id(n: u64) -> MemberId {
        MemberId { name: MemberName(format!("pg-{n}")), incarnation: Incarnation(10 + n) }
    }

    fn record(epoch: u64, generation: u64) -> Record {
        let mut record = Record::uninitialised("cluster");
        (record.phase, record.epoch, record.generation) = (crate::Phase::Running, Epoch(epoch), generation);
        record.lease_uid = Some("of the lost one".to_owned());
        record.leader = Some(LeaderId {
            name: id(0).name,
            pod_uid: String::new(),
            boot: Boot(1),
            incarnation: id(0).incarnation,
            node: String::new(),
            stopped: false,
        });
        record.electorates = vec![Electorate::new(id(0), [id(1), id(2)].into(), 1)];
        record
    }

    fn answers(records: [Option<Record>; 3]) -> BTreeMap<MemberName, Kept> {
        let kept = |(n, record)| {
            let cluster_uid = "cluster".to_owned();
            let (boot, sealed_below) = (Boot(1 + n), Some(Epoch(4)));
            (id(n).name, Kept { member: id(n), cluster_uid, record, boot, older_life: false, sealed_below })
        };
        (0..).zip(records).map(kept).collect()
    }

    fn volumes(n: u64) -> BTreeSet<MemberName> {
        (0..n).map(|n| id(n).name).collect()
    }

    #[test]
    fn the_newest_of_all_is_put_back_as_it_is() {
        let answers = answers([Some(record(3, 7)), Some(record(3, 9)), Some(record(2, 30))]);
        let expected = Record { lease_uid: None, ..record(3, 9) };
        assert_eq!(rebuilt(&volumes(3), &NONE, &answers), Ok(expected));
    }

    #[test]
    fn nothing_is_rebuilt_without_everybody() {
        let mut answers = answers([Some(record(3, 7)), Some(record(3, 9)), None]);
        assert!(
            rebuilt(&volumes(3), &NONE, &answers).is_ok(),
            "one that has never seen a record has answered, too"
        );
        let silent = |n: u64| Err(NotRebuilt::Silent { members: [id(n).name].into() });
        assert_eq!(
            rebuilt(&volumes(4), &NONE, &answers),
            silent(3),
            "a volume that is in no electorate counts"
        );
        answers.remove(&id(2).name);
        assert_eq!(rebuilt(&volumes(2), &NONE, &answers), silent(2), "so does a member that has no volume");
    }

    #[test]
    fn a_former_member_may_be_silent_while_nobody_has_sealed_itself_for_a_later_term() {
        let former: BTreeSet<MemberName> = [id(3).name].into();
        let rebuilt = |answers: &BTreeMap<MemberName, Kept>| rebuilt(&volumes(3), &former, answers);
        let sealed = |below: [Option<u64>; 3]| {
            let mut answers = answers([Some(record(3, 7)), Some(record(3, 9)), None]);
            for (kept, below) in answers.values_mut().zip(below) {
                kept.sealed_below = below.map(Epoch);
            }
            answers
        };
        let silent = Err(NotRebuilt::Silent { members: former.clone() });
        let found = rebuilt(&sealed([Some(3), Some(2), Some(0)])).unwrap();
        assert!(found.generation > 10, "it may have seen a tenth write, which its leader was not answered");
        for below in [[Some(3), Some(4), Some(0)], [Some(3), None, Some(0)]] {
            assert_eq!(rebuilt(&sealed(below)), silent, "{below:?}: it may have been elected");
        }
        let mut asynchronous = sealed([Some(3); 3]);
        for record in asynchronous.values_mut().filter_map(|kept| kept.record.as_mut()) {
            record.lease_millis = Some(15_000);
        }
        assert_eq!(rebuilt(&asynchronous), silent, "there a lease is enough");
        let mut upgrading = sealed([Some(3); 3]);
        for record in upgrading.values_mut().filter_map(|kept| kept.record.as_mut()) {
            let attempt = crate::Upgrade { major: 18, system_identifier: 2, max_pause_millis: 1, run: None };
            record.upgrade = Some(Box::new(attempt));
        }
        assert_eq!(rebuilt(&upgrading), silent, "it may have seen the commit");
        let mut later = sealed([Some(3); 3]);
        if let Some(kept) = later.get_mut(&id(0).name) {
            kept.boot = Boot(7);
        }
        assert_eq!(rebuilt(&later), silent, "the life before may have raised the epoch");
        let mut two = sealed([Some(3); 3]);
        two.remove(&id(2).name);
        let silent = Err(NotRebuilt::Silent { members: [id(2).name].into() });
        assert_eq!(super::rebuilt(&volumes(2), &NONE, &two), silent, "the record rests on it");
        assert_eq!(
            super::rebuilt(&volumes(4), &NONE, &sealed([Some(3); 3])),
            Err(NotRebuilt::Silent { members: former.clone() }),
            "nobody who is still a member may be silent"
        );
    }

    #[test]
    fn a_volume_that_was_replaced_cannot_speak_for_the_one_before() {
        let mut answers = answers([Some(record(3, 7)), Some(record(3, 9)), None]);
        if let Some(kept) = answers.get_mut(&id(2).name) {
            kept.member.incarnation = Incarnation(99);
        }
        let replaced = Err(NotRebuilt::Replaced { members: [id(2).name].into() });
        assert_eq!(rebuilt(&volumes(3), &NONE, &answers), replaced);
    }

    #[test]
    fn a_leader_that_may_still_run_elsewhere_was_not_heard() {
        let mut answers = answers([Some(record(3, 9)), Some(record(3, 9)), None]);
        let answer = |answers: &mut BTreeMap<MemberName, Kept>, boot, older_life| {
            if let Some(kept) = answers.get_mut(&id(0).name) {
                (kept.boot, kept.older_life) = (Boot(boot), older_life);
            }
        };
        answer(&mut answers, 7, true);
        assert_eq!(rebuilt(&volumes(3), &NONE, &answers), Err(NotRebuilt::OlderLife { member: id(0).name }));
        answer(&mut answers, 7, false);
        assert!(rebuilt(&volumes(3), &NONE, &answers).is_ok(), "a later life that excludes the older one");
        answer(&mut answers, 1, true);
        assert!(rebuilt(&volumes(3), &NONE, &answers).is_ok(), "the recorded life itself");
    }

    #[test]
    fn an_edited_foreign_or_uninitialised_record_is_not_restored() {
        let edited = Record { timeline: crate::types::Timeline(5), ..record(3, 9) };
        let contradiction = NotRebuilt::Contradiction { generation: 9, epoch: Epoch(3) };
        let both = answers([Some(record(3, 9)), Some(edited), None]);
        assert_eq!(rebuilt(&volumes(3), &NONE, &both), Err(contradiction));

        let mut foreign = answers([Some(record(3, 9)), None, None]);
        if let Some(kept) = foreign.get_mut(&id(1).name) {
            "another".clone_into(&mut kept.cluster_uid);
        }
        assert_eq!(rebuilt(&volumes(3), &NONE, &foreign), Err(NotRebuilt::Foreign { member: id(1).name }));

        let none = answers([None, Some(Record::uninitialised("cluster")), None]);
        assert_eq!(rebuilt(&volumes(3), &NONE, &none), Err(NotRebuilt::NothingKept));
    }
}
