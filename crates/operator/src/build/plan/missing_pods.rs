//! Makes the StatefulSet controller try again to create a missing pod.
//!
//! That controller doubles its backoff after each failure to create a pod, up to 1000 s. Failures are common:
//! a quota is exhausted, a webhook is unreachable, or pods of a deleted StatefulSet are still stopping. The
//! controller does not notice when the cause goes away, so a member could be missing for a quarter of an
//! hour. Any change to the StatefulSet triggers a retry, so the operator changes an annotation that has no
//! other purpose.
//!
//! The operator does not wait for all old pods to go before it creates a StatefulSet again, because a pod on
//! a dead node would block all others.

use jiff::{RoundMode, Timestamp, TimestampRound, Unit};

use crate::dereference::{facts::ClusterFacts, pool_facts::PoolFacts};

/// Returns a value that changes every minute while a pod is missing, and `None` otherwise.
///
/// A pod that is being deleted does not count as missing, because it still occupies its name. A pending
/// pod without its claim does: the controller would recreate the claim, but does not notice its deletion.
pub fn retry_annotation(facts: &ClusterFacts, pool: &PoolFacts, now: Timestamp) -> Option<String> {
    let is_missing =
        |pod: &String| facts.member(pod).is_none_or(|member| member.never_started && member.claim.is_none());
    let missing = pool.pod_names(0..pool.replicas?).into_iter().find(is_missing)?;
    let whole = TimestampRound::new().smallest(Unit::Minute).mode(RoundMode::Trunc);
    let minute = now.round(whole).unwrap_or(now);
    Some(format!("{missing} {minute}"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::tests::healthy;
    use super::*;

    fn at(time: &str) -> Timestamp {
        time.parse().unwrap()
    }

    #[test]
    fn a_missing_pod_changes_the_annotation_once_a_minute() {
        let mut facts = healthy(3);
        let (first, soon) = (at("2026-01-01T00:10:01Z"), at("2026-01-01T00:10:56Z"));
        assert_eq!(retry_annotation(&facts, &facts.default_pool(), first), None);
        facts.members.remove("pg-1");
        let first_value = retry_annotation(&facts, &facts.default_pool(), first);
        assert_eq!(first_value.as_deref(), Some("pg-1 2026-01-01T00:10:00Z"));
        assert_eq!(
            retry_annotation(&facts, &facts.default_pool(), soon),
            first_value,
            "not at every reconciliation"
        );
        assert_ne!(retry_annotation(&facts, &facts.default_pool(), at("2026-01-01T00:11:01Z")), first_value);
    }

    #[test]
    fn a_pod_that_waits_for_its_deleted_claim_changes_it_too() {
        let mut facts = healthy(3);
        let member = facts.members.get_mut("pg-1").unwrap();
        (member.never_started, member.claim) = (true, None);
        assert!(retry_annotation(&facts, &facts.default_pool(), Timestamp::UNIX_EPOCH).is_some());
    }

    #[test]
    fn neither_a_stopping_pod_nor_a_new_cluster_needs_the_annotation() {
        let mut facts = healthy(3);
        facts.members.get_mut("pg-1").unwrap().terminating = true;
        assert_eq!(retry_annotation(&facts, &facts.default_pool(), Timestamp::UNIX_EPOCH), None);
        let new = ClusterFacts { replicas: None, members: BTreeMap::new(), ..healthy(3) };
        assert_eq!(retry_annotation(&new, &new.default_pool(), Timestamp::UNIX_EPOCH), None);
    }
}
