//! Writes the members' problems to the status while there is no leader to do so. These are the fields
//! `problem`, `volumeFault`, `progress`, `parametersRefused`, `recovering`, `outgrown` and `restoreBytes` of
//! each member, with their codes (K19).
//!
//! One member writes for all: the one with the lowest name among those that were heard recently. The rest of
//! the status stays as the last leader wrote it.

use std::collections::BTreeMap;
use std::time::Duration;

use api::{LeaderStatus, MemberStatus, ProblemCode};
use ha::{Announcement, Condition, Instant, MemberName, RecordView, View};
use kubernetes::Calls;

use super::cluster_status;
use crate::peers::MemberNotes;
use crate::peers::peer_presence::is_present;
use crate::routes::own_pod::PodIdentity;

/// How long there must be no leader before the first write. An election or a restart normally takes less.
const WRITE_DELAY: Duration = Duration::from_secs(15);

pub(crate) type ProblemsByMember = BTreeMap<String, ReportedProblem>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ReportedProblem {
    /// Why the member does not serve.
    problem: Option<String>,
    problem_code: Option<ProblemCode>,
    volume_fault: Option<api::VolumeFault>,
    progress: Option<String>,
    parameters_refused: Option<String>,
    parameters_refused_code: Option<api::RefusalCode>,
    recovering: bool,
    outgrown: Option<i64>,
    restore_bytes: Option<i64>,
}

impl ReportedProblem {
    fn new(announced: &Announcement, notes: &MemberNotes) -> Self {
        Self {
            problem: notes.problem.clone(),
            problem_code: notes.problem_code,
            volume_fault: super::member_problem::volume_fault::for_status(announced),
            progress: notes.progress.clone(),
            parameters_refused: cluster_status::refusal(announced),
            parameters_refused_code: notes.parameters_refused_code,
            recovering: notes.recovering,
            outgrown: notes.outgrown,
            restore_bytes: notes.restore_bytes,
        }
    }

    fn write_to(self, member: &mut MemberStatus) {
        member.problem = self.problem;
        member.problem_code = self.problem_code;
        member.volume_fault = self.volume_fault;
        member.progress = self.progress;
        member.parameters_refused = self.parameters_refused;
        member.parameters_refused_code = self.parameters_refused_code;
        member.recovering = self.recovering;
        member.outgrown = self.outgrown;
        member.restore_bytes = self.restore_bytes;
    }
}

#[derive(Debug, Default)]
pub(crate) struct LeaderlessStatus {
    since: Option<Instant>,
    written: ProblemsByMember,
}

impl LeaderlessStatus {
    /// Returns the problems that this member should write now, if any.
    pub(crate) fn due(
        &mut self,
        (view, announced): (&View, &Announcement),
        notes: &BTreeMap<MemberName, MemberNotes>,
        now: Instant,
    ) -> Option<ProblemsByMember> {
        let present = || view.peers.values().filter(|peer| is_present(peer, now));
        if present().any(|peer| peer.announcement.condition == Condition::Leading) {
            *self = Self::default();
            return None;
        }
        let since = *self.since.get_or_insert(now);
        let own = &view.member.name;
        let first = present().all(|peer| *own < peer.announcement.member.name);
        // A cluster that never had a leader has no election or restart to wait for.
        let never_led = matches!(&view.record, RecordView::Known { record, .. } if record.leader.is_none());
        if (now.since(since) < WRITE_DELAY && !never_led) || !first {
            return None;
        }
        let mut problems: ProblemsByMember = present()
            .map(|peer| &peer.announcement)
            .chain([announced])
            .map(|announced| {
                let name = &announced.member.name;
                (
                    name.0.clone(),
                    ReportedProblem::new(announced, notes.get(name).unwrap_or(&MemberNotes::default())),
                )
            })
            .filter(|(_, problem)| *problem != ReportedProblem::default())
            .collect();
        // Kubernetes needs most of a minute to notice a lost node. This makes the operator look for itself.
        if let RecordView::Known { record, .. } = &view.record
            && let Some(leader) = record.leader.as_ref().filter(|it| it.name != *own)
            && present().all(|peer| peer.announcement.member.name != leader.name)
        {
            let missed = ReportedProblem {
                problem: Some(format!("{own} does not hear its agent")),
                problem_code: Some(ProblemCode::NotHeard),
                ..ReportedProblem::default()
            };
            problems.insert(leader.name.0.clone(), missed);
        }
        (problems != self.written).then_some(problems)
    }

    /// Call this while this member leads.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }

    pub(crate) fn set_written(&mut self, problems: ProblemsByMember) {
        self.written = problems;
    }
}

pub(crate) async fn write_problems(
    calls: &Calls,
    own_pod: &PodIdentity,
    uid: &str,
    problems: &ProblemsByMember,
) -> anyhow::Result<()> {
    let status = with_problems(cluster_status::read_status(calls, own_pod).await?, problems.clone());
    cluster_status::apply_agent_status(calls, own_pod, uid, &status).await
}

/// Returns the agents' part of the status, with the members' problems replaced by `problems`.
fn with_problems(stored: LeaderStatus, mut problems: ProblemsByMember) -> LeaderStatus {
    let mut members = stored.members;
    let misses_leader = problems.values().any(|it| it.problem_code == Some(ProblemCode::NotHeard));
    for member in &mut members {
        let problem = problems.remove(&member.name);
        // This member may be the one that is cut off, and the leader would not repeat what it has reported.
        let stays = match member.problem_code {
            Some(ProblemCode::CommitsWait) => misses_leader,
            Some(ProblemCode::NotHeard) => misses_leader && problem.is_none(),
            _ => false,
        };
        if !stays {
            problem.unwrap_or_default().write_to(member);
        }
    }
    for (name, problem) in problems {
        let mut member = MemberStatus { name, ..MemberStatus::default() };
        problem.write_to(&mut member);
        members.push(member);
    }
    LeaderStatus { members, ..stored }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{self, seconds};
    use crate::member::findings::Findings;
    use crate::reporting::reporter::notes_of;

    fn notes(problem: &str) -> BTreeMap<MemberName, MemberNotes> {
        let notes = MemberNotes { problem: Some(problem.to_owned()), ..MemberNotes::default() };
        (0..3).map(|n| (fixtures::id(n).name, notes.clone())).collect()
    }

    fn heard(conditions: &[(u64, Condition)], now: Instant) -> View {
        let mut view = fixtures::view(fixtures::record(1, 1), fixtures::standby(None));
        for (n, condition) in conditions {
            let (name, peer) = fixtures::peer(*n, |announced| announced.condition = *condition);
            view.peers.insert(name, ha::Peer { heard_at: now, ..peer });
        }
        view
    }

    fn problem(text: &str) -> ReportedProblem {
        ReportedProblem { problem: Some(text.to_owned()), ..ReportedProblem::default() }
    }

    fn own(view: &View) -> Announcement {
        Announcement::compose(view, &ha::Decision::default(), "10.0.0.1", Instant(0))
    }

    #[test]
    fn problems_are_written_once_and_by_one_member_after_nobody_has_led_for_a_while() {
        let mut leaderless = LeaderlessStatus::default();
        let due = |leaderless: &mut LeaderlessStatus, second, view: &View, problem: &str| {
            leaderless.due((view, &own(view)), &notes(problem), seconds(second))
        };
        let stopped = |second| heard(&[(1, Condition::Stopped)], seconds(second));
        assert_eq!(due(&mut leaderless, 0, &stopped(0), "a"), None);
        assert_eq!(due(&mut leaderless, 14, &stopped(14), "a"), None);
        let expected: ProblemsByMember = ["pg-0", "pg-1"].map(|name| (name.to_owned(), problem("a"))).into();
        assert_eq!(due(&mut leaderless, 15, &stopped(15), "a"), Some(expected.clone()));
        let leads = heard(&[(1, Condition::Leading)], seconds(16));
        assert_eq!(due(&mut leaderless, 16, &leads, "a"), None, "somebody leads");
        assert_eq!(due(&mut leaderless, 17, &stopped(17), "a"), None, "the leader has only just stopped");
        leaderless.set_written(expected);
        assert_eq!(due(&mut leaderless, 32, &stopped(32), "a"), None);
        assert!(due(&mut leaderless, 33, &stopped(33), "b").is_some());
        let mut other = heard(&[(0, Condition::Stopped)], seconds(33));
        other.member = fixtures::id(1);
        assert_eq!(due(&mut leaderless, 33, &other, "c"), None, "pg-0 writes");
    }

    #[test]
    fn a_missed_leader_is_reported_unless_that_would_hide_its_waiting_commits() {
        let (view, mut leaderless) = (heard(&[], seconds(0)), LeaderlessStatus::default());
        let mut due = |second| leaderless.due((&view, &own(&view)), &BTreeMap::new(), seconds(second));
        assert_eq!(due(0), None);
        let problems = due(15).unwrap();
        for problem_code in [None, Some(ProblemCode::CommitsWait)] {
            let members = vec![MemberStatus { name: "pg-1".into(), problem_code, ..MemberStatus::default() }];
            let status = with_problems(LeaderStatus { members, ..Default::default() }, problems.clone());
            assert_eq!(status.members[0].problem_code, problem_code.or(Some(ProblemCode::NotHeard)));
        }
    }

    #[test]
    fn the_leaders_logical_slots_stay() {
        let stored = LeaderStatus { logical_slots: Some(Vec::new()), ..Default::default() };
        assert_eq!(with_problems(stored.clone(), ProblemsByMember::new()), stored);
    }

    #[test]
    fn the_leaders_roles_without_resource_stay() {
        let stored = LeaderStatus { roles_without_resource: vec!["orders".into()], ..Default::default() };
        assert_eq!(with_problems(stored.clone(), ProblemsByMember::new()), stored);
    }

    #[test]
    fn before_there_is_data_refused_parameters_are_written_at_once() {
        let mut view = heard(&[], seconds(0));
        view.record = fixtures::known(ha::Record::uninitialised("cluster"));
        let announced = Announcement { parameters_refused: Some("invalid value".to_owned()), ..own(&view) };
        let problems =
            LeaderlessStatus::default().due((&view, &announced), &BTreeMap::new(), seconds(0)).unwrap();
        let status = with_problems(LeaderStatus::default(), problems);
        let refused: Vec<_> =
            status.members.iter().map(|member| member.parameters_refused.as_deref()).collect();
        assert_eq!(refused, [Some("invalid value")]);
    }

    #[test]
    fn the_size_of_a_restore_reaches_the_status() {
        let findings = Findings { outgrown: Some(10), restore_bytes: Some(200), ..Findings::default() };
        let mut member = MemberStatus::default();
        ReportedProblem::new(&own(&heard(&[], seconds(0))), &notes_of(&findings, None)).write_to(&mut member);
        assert_eq!((member.outgrown, member.restore_bytes), (Some(10), Some(200)));
    }

    #[test]
    fn only_the_problems_change() {
        let member = |name: &str, problem: Option<&str>| MemberStatus {
            name: name.to_owned(),
            streaming: Some(true),
            problem: problem.map(str::to_owned),
            ..MemberStatus::default()
        };
        let stored = LeaderStatus {
            master: Some("pg-1".into()),
            epoch: Some(3),
            members: vec![member("pg-0", Some("old")), member("pg-1", None)],
            backup: Some(api::BackupStatus::default()),
            ..LeaderStatus::default()
        };
        let problems = [("pg-1", "new"), ("pg-2", "newer")].map(|(a, b)| (a.to_owned(), problem(b)));
        let status = with_problems(stored, problems.into());
        assert_eq!((status.master.as_deref(), status.epoch), (Some("pg-1"), Some(3)));
        assert!(status.backup.is_some(), "the backups are still there");
        let third = MemberStatus { streaming: None, ..member("pg-2", Some("newer")) };
        assert_eq!(status.members, [member("pg-0", None), member("pg-1", Some("new")), third]);
    }
}
