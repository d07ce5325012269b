//! The status of the election, as the sidecar reports it.
//!
//! All fields come from one snapshot (an `ElectionView`), so the leader and the epoch always match. The
//! status never names a leader whose term is over. If the snapshot is older than the TTL, no leader is named.

use std::time::Duration;

use ha::Instant;
use kubernetes::{
    ErrorClass,
    leader_election::{ElectionView, Leadership, Problem},
};
use serde::Serialize;

/// A candidate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CandidateStatus {
    /// The candidate's name.
    pub name: String,
    /// The candidate's priority.
    pub priority: u32,
    /// The candidate's identity, which is unique to one start of its process.
    pub identity: String,
}

/// The response body of `/status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ElectionStatus {
    /// The name of the leader; empty if there is none or it is unknown.
    pub name: String,
    /// The name of this sidecar's candidate.
    #[serde(rename = "self")]
    pub me: String,
    /// Whether this sidecar's candidate leads.
    pub is_leader: bool,
    /// The last known epoch, which is the fencing token.
    pub epoch: Option<u64>,
    /// Milliseconds since this status was last known to be current.
    pub age: Option<u64>,
    /// Milliseconds until the leader's term ends, unless it renews the Lease.
    pub expires_in: Option<u64>,
    /// All candidates.
    pub candidates: Vec<CandidateStatus>,
    /// Whether this status is older than the TTL, so that no leader is named.
    pub stale: bool,
    /// The most recent error of a request to the API server. `None` if a later request has succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// The status that the candidate `me` reports at `now`. The status is stale if the age of `view` exceeds both
/// this candidate's `ttl` and the TTL in the Lease.
pub fn status_of(view: &ElectionView, me: &str, ttl: Duration, now: Instant) -> ElectionStatus {
    let is_leader = view.leadership.leads_at(now);
    let age = view.age(now);
    let ttl = view.ttl.unwrap_or_default().max(ttl);
    // A leader's view is never stale, because a leader stops leading before its view is one TTL old.
    let stale = !is_leader && age.is_none_or(|age| age > ttl);
    let own = match view.leadership {
        Leadership::Leading { until, epoch } if is_leader => Some((until, epoch)),
        _ => None,
    };
    let leader = match (&own, &view.holder) {
        (Some(_), _) => Some(me),
        // The Lease holds this candidate's name, but this process does not lead. The name is from an ended
        // term, an earlier process, or another pod of the same name. Report no leader, because the
        // application would act as leader if it saw its own name.
        (None, Some((_, name))) if name == me => None,
        _ if stale => None,
        _ => view.leader(now),
    };
    let expires = own.map(|(until, _)| until).or(view.expires.filter(|_| leader.is_some()));
    ElectionStatus {
        name: leader.unwrap_or_default().to_owned(),
        me: me.to_owned(),
        is_leader,
        epoch: own.map(|(_, epoch)| epoch).or(view.epoch),
        age: age.map(millis),
        expires_in: expires.map(|expires| millis(expires.since(now))),
        candidates: view
            .candidates
            .iter()
            .map(|(identity, candidacy)| CandidateStatus {
                name: candidacy.name.clone(),
                priority: candidacy.priority,
                identity: identity.clone(),
            })
            .collect(),
        stale,
        problem: view.problem.as_ref().map(describe_problem),
    }
}

/// Describes a failed request in one sentence, and includes advice if there is any.
pub fn describe_problem(problem: &Problem) -> String {
    let Problem { class, verb, message } = problem;
    match class {
        ErrorClass::Denied => format!(
            "the API server refuses to {verb} the Lease: {message} (the candidate's service account needs get, list, watch and update on this Lease, and create unless it is made beforehand)"
        ),
        ErrorClass::NotFound => format!("the Lease cannot be made: {message}"),
        ErrorClass::Invalid => {
            format!("the API server rejects the request to {verb} the Lease as invalid: {message}")
        }
        _ => format!("no answer to {verb} the Lease: {message}"),
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl ElectionStatus {
    /// The fields that `/wait` and `/events` watch for changes.
    pub fn leader_state(&self) -> (&str, Option<u64>, bool) {
        (&self.name, self.epoch, self.is_leader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    fn second(n: u64) -> Instant {
        Instant(n * 1_000_000_000)
    }

    fn view(holder: &str) -> ElectionView {
        ElectionView {
            holder: Some((format!("{holder}_uid_1"), holder.to_owned())),
            epoch: Some(7),
            expires: Some(second(20)),
            confirmed: Some(second(10)),
            ..ElectionView::default()
        }
    }

    #[test]
    fn a_leader_whose_time_is_over_is_not_named() {
        let name = |at: u64| status_of(&view("web-1"), "web-0", TTL, second(at)).name;
        assert_eq!((name(12), name(19), name(20)), ("web-1".into(), "web-1".into(), String::new()));
    }

    #[test]
    fn a_stale_view_names_no_leader() {
        let long = ElectionView { expires: Some(second(500)), ..view("web-1") };
        assert!(!status_of(&long, "web-0", TTL, second(20)).stale);
        let old = status_of(&long, "web-0", TTL, second(21));
        assert_eq!((old.stale, old.name.as_str(), old.expires_in), (true, "", None));
        assert!(status_of(&ElectionView::default(), "web-0", TTL, second(1)).stale, "no answer yet");
    }

    #[test]
    fn leadership_ends_at_the_own_deadline_whatever_the_lease_says() {
        let leading =
            ElectionView { leadership: Leadership::Leading { until: second(18), epoch: 7 }, ..view("web-0") };
        let before = status_of(&leading, "web-0", TTL, second(17));
        assert_eq!((before.name.as_str(), before.is_leader, before.expires_in), ("web-0", true, Some(1000)));
        let after = status_of(&leading, "web-0", TTL, second(18));
        assert_eq!((after.name.as_str(), after.is_leader), ("", false), "the record still names it");
    }
}
