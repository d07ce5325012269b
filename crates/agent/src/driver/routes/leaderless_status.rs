//! What the resource's status says while nobody leads (K19): the problems of the members that are there, and the
//! parameters that their PostgreSQL refuses.
//!
//! One member writes for all. It changes only the problems, and keeps the rest of the last leader's status.

use std::collections::BTreeMap;
use std::time::Duration;

use api::{MemberStatus, PostgresCluster, PostgresClusterStatus};
use ha::{Announcement, Condition, Instant, MemberName, RecordView, View};
use kubernetes::{Calls, FieldManager};

use super::own_pod::OwnPod;
use super::status;
use crate::peers::Notes;

/// Delay before the first write. An election or a restart is over by then.
const LASTS: Duration = Duration::from_secs(15);
/// A member that was silent for this long is not expected to write the status.
const SILENT: Duration = Duration::from_secs(5);

/// Problems by member.
pub(super) type ProblemsByMember = BTreeMap<String, ReportedProblem>;

/// The problem of one member, as reported.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::driver) struct ReportedProblem {
    /// Why it does not serve.
    problem: Option<String>,
    /// Why PostgreSQL refuses its parameters.
    parameters_refused: Option<String>,
    recovering: bool,
}

/// Since when there is no leader, and which problems were written.
#[derive(Debug, Default)]
pub(super) struct LeaderlessStatus {
    since: Option<Instant>,
    written: ProblemsByMember,
}

impl LeaderlessStatus {
    /// What this member should write now, if anything.
    pub(super) fn due(
        &mut self,
        (view, said): (&View, &Announcement),
        notes: &BTreeMap<MemberName, Notes>,
        now: Instant,
    ) -> Option<ProblemsByMember> {
        let there = || view.peers.values().filter(|peer| now.since(peer.heard_at) < SILENT);
        if there().any(|peer| peer.announcement.condition == Condition::Leading) {
            *self = Self::default();
            return None;
        }
        let since = *self.since.get_or_insert(now);
        let own = &view.member.name;
        let first = there().all(|peer| *own < peer.announcement.member.name);
        // A cluster that never had a leader has no election or restart to wait for.
        let never_led = matches!(&view.record, RecordView::Known { record, .. } if record.leader.is_none());
        if (now.since(since) < LASTS && !never_led) || !first {
            return None;
        }
        let problems: ProblemsByMember = there()
            .map(|peer| &peer.announcement)
            .chain([said])
            .map(|said| {
                let name = &said.member.name;
                let problem = notes.get(name).and_then(|notes| notes.problem.clone());
                let recovering = notes.get(name).is_some_and(|notes| notes.recovering);
                (
                    name.0.clone(),
                    ReportedProblem { problem, recovering, parameters_refused: status::refusal(said) },
                )
            })
            .filter(|(_, problem)| *problem != ReportedProblem::default())
            .collect();
        (problems != self.written).then_some(problems)
    }

    /// To be called when this member leads.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    pub(super) fn set_written(&mut self, problems: ProblemsByMember) {
        self.written = problems;
    }
}

/// Writes these problems to the status.
pub(super) async fn write_problems(
    calls: &Calls,
    own_pod: &OwnPod,
    uid: &str,
    problems: &ProblemsByMember,
) -> anyhow::Result<()> {
    let api = kube::Api::<PostgresCluster>::namespaced(calls.client().clone(), &own_pod.namespace);
    let read = kubernetes::bounded("get status", calls.bound(), api.get_status(&own_pod.cluster)).await?;
    let status = with_problems(read.status.unwrap_or_default(), problems.clone());
    let cluster = (own_pod.namespace.as_str(), own_pod.cluster.as_str(), uid);
    status::apply_status(calls, FieldManager::AGENT_STATUS, cluster, &status).await
}

/// The agents' part of this status, with these problems instead of its own.
fn with_problems(there: PostgresClusterStatus, mut problems: ProblemsByMember) -> PostgresClusterStatus {
    let PostgresClusterStatus {
        master, epoch, timeline, mut members, databases, backup, last_failover, ..
    } = there;
    for member in &mut members {
        let ReportedProblem { problem, parameters_refused, recovering } =
            problems.remove(&member.name).unwrap_or_default();
        (member.problem, member.parameters_refused, member.recovering) =
            (problem, parameters_refused, recovering);
    }
    members.extend(problems.into_iter().map(
        |(name, ReportedProblem { problem, parameters_refused, recovering })| MemberStatus {
            name,
            problem,
            parameters_refused,
            recovering,
            ..MemberStatus::default()
        },
    ));
    PostgresClusterStatus {
        master,
        epoch,
        timeline,
        members,
        databases,
        backup,
        last_failover,
        ..PostgresClusterStatus::default()
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::fixtures;
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000_000)
    }

    fn notes(problem: &str) -> BTreeMap<MemberName, Notes> {
        let notes = Notes { problem: Some(problem.to_owned()), ..Notes::default() };
        (0..3).map(|n| (fixtures::id(n).name, notes.clone())).collect()
    }

    fn heard(conditions: &[(u64, Condition)], now: Instant) -> View {
        let mut view = fixtures::view(fixtures::record(1, 1), fixtures::standby(None));
        view.peers = conditions
            .iter()
            .map(|(n, condition)| {
                let (name, mut peer) = fixtures::peer(*n, |said| said.condition = *condition);
                peer.heard_at = now;
                (name, peer)
            })
            .collect();
        view
    }

    fn problem(text: &str) -> ReportedProblem {
        ReportedProblem { problem: Some(text.to_owned()), ..ReportedProblem::default() }
    }

    /// The announcement of the member that `view` belongs to.
    fn own(view: &View) -> Announcement {
        Announcement::compose(view, &ha::Decision::default(), "10.0.0.1", Instant(0))
    }

    #[test]
    fn problems_are_written_once_and_by_one_member_after_nobody_has_led_for_a_while() {
        let mut without = LeaderlessStatus::default();
        let due = |without: &mut LeaderlessStatus, seconds, view: &View, problem: &str| {
            without.due((view, &own(view)), &notes(problem), at(seconds))
        };
        let stopped = |seconds| heard(&[(1, Condition::Stopped)], at(seconds));
        assert_eq!(due(&mut without, 0, &stopped(0), "a"), None);
        assert_eq!(due(&mut without, 14, &stopped(14), "a"), None);
        let expected: ProblemsByMember = ["pg-0", "pg-1"].map(|name| (name.to_owned(), problem("a"))).into();
        assert_eq!(due(&mut without, 15, &stopped(15), "a"), Some(expected.clone()));
        let leads = heard(&[(1, Condition::Leading)], at(16));
        assert_eq!(due(&mut without, 16, &leads, "a"), None, "somebody leads");
        assert_eq!(due(&mut without, 17, &stopped(17), "a"), None, "that has only just ended");
        without.set_written(expected);
        assert_eq!(due(&mut without, 32, &stopped(32), "a"), None);
        assert!(due(&mut without, 33, &stopped(33), "b").is_some());
        let mut other = heard(&[(0, Condition::Stopped)], at(33));
        other.member = fixtures::id(1);
        assert_eq!(due(&mut without, 33, &other, "c"), None, "pg-0 writes");
    }

    #[test]
    fn before_there_is_data_refused_parameters_are_written_at_once() {
        let mut view = heard(&[], at(0));
        view.record = fixtures::known(ha::Record::uninitialised("cluster"));
        let said = Announcement { parameters_refused: Some("invalid value".to_owned()), ..own(&view) };
        let problems = LeaderlessStatus::default().due((&view, &said), &BTreeMap::new(), at(0)).unwrap();
        let status = with_problems(PostgresClusterStatus::default(), problems);
        let refused: Vec<_> =
            status.members.iter().map(|member| member.parameters_refused.as_deref()).collect();
        assert_eq!(refused, [Some("invalid value")]);
    }

    #[test]
    fn only_the_problems_change() {
        let member = |name: &str, problem: Option<&str>| MemberStatus {
            name: name.to_owned(),
            streaming: Some(true),
            problem: problem.map(str::to_owned),
            ..MemberStatus::default()
        };
        let there = PostgresClusterStatus {
            master: Some("pg-1".into()),
            epoch: Some(3),
            members: vec![member("pg-0", Some("old")), member("pg-1", None)],
            observed_generation: Some(7),
            backup: Some(api::BackupStatus::default()),
            ..PostgresClusterStatus::default()
        };
        let problems = [("pg-1", "new"), ("pg-2", "newer")].map(|(a, b)| (a.to_owned(), problem(b)));
        let status = with_problems(there, problems.into());
        assert_eq!((status.master.as_deref(), status.epoch), (Some("pg-1"), Some(3)));
        assert_eq!(status.observed_generation, None, "the operator's own");
        assert!(status.backup.is_some(), "the backups are still there");
        let third = MemberStatus { streaming: None, ..member("pg-2", Some("newer")) };
        assert_eq!(status.members, [member("pg-0", None), member("pg-1", Some("new")), third]);
    }
}
