//! Decides which member restarts PostgreSQL next, for parameters that a reload cannot change.
//!
//! A member restarts only while all other members are ready. Standbys go first, in reverse order of name. The
//! leader goes last and restarts in place, which means about a second of downtime.
//!
//! The alternative, a switchover to a standby that already runs with the new values, would not always work.
//! Some parameters, such as `max_connections`, must be lowered on the primary first (P19).

use crate::dereference::facts::ClusterFacts;
use crate::dereference::leadership::Leadership;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestartStep {
    Done,
    /// No member may restart yet, for this reason.
    Wait(String),
    Restart(String),
}

pub fn decide_restart(facts: &ClusterFacts) -> RestartStep {
    let leader = match &facts.leadership {
        Leadership::Led { pod, .. } => Some(pod),
        Leadership::StandbySite => None,
        Leadership::Unknown | Leadership::Uninitialised | Leadership::Leaderless => return RestartStep::Done,
    };
    let members = || facts.members.iter();
    // A member that has not reported `pending_restart` may be restarting right now. Its pod can still be
    // ready, because readiness lags behind for a moment.
    if let Some((pod, _)) = members().find(|(_, member)| member.ready && member.pending_restart.is_none()) {
        return RestartStep::Wait(format!("{pod} has not said yet whether the parameters need a restart"));
    }
    let waiting =
        members().rev().filter(|(_, member)| member.pending_restart == Some(true)).map(|(pod, _)| pod);
    let Some(pod) = waiting.min_by_key(|pod| Some(*pod) == leader) else { return RestartStep::Done };
    if facts.is_promoting_site {
        return RestartStep::Wait(format!("{pod} does not restart while this site is being promoted"));
    }
    if let Some(fault) = facts.members.keys().filter(|it| *it != pod).find_map(|it| facts.faults.describe(it))
    {
        return RestartStep::Wait(format!("{pod} does not restart for changed parameters while {fault}"));
    }
    match members().find(|(name, member)| *name != pod && !member.ready) {
        Some((other, _)) => {
            RestartStep::Wait(format!("{pod} restarts for changed parameters once {other} is ready"))
        }
        None => RestartStep::Restart(pod.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::healthy;
    use super::*;

    #[test]
    fn standbys_restart_before_the_leader() {
        let restart = |pod: &str| RestartStep::Restart(pod.to_owned());
        let mut facts = healthy(3);
        assert_eq!(decide_restart(&facts), RestartStep::Done);
        facts.members.values_mut().for_each(|member| member.pending_restart = Some(true));
        assert_eq!(decide_restart(&facts), restart("pg-2"));
        facts.members.get_mut("pg-2").unwrap().pending_restart = None;
        assert!(
            matches!(decide_restart(&facts), RestartStep::Wait(_)),
            "pg-2 restarts and its pod is still ready: no other member may restart"
        );
        facts.members.get_mut("pg-2").unwrap().ready = false;
        assert!(matches!(decide_restart(&facts), RestartStep::Wait(_)), "pg-2 is still coming up");
        facts.members.get_mut("pg-2").unwrap().pending_restart = Some(false);
        facts.members.get_mut("pg-2").unwrap().ready = true;
        assert_eq!(decide_restart(&facts), restart("pg-1"));
        facts.members.get_mut("pg-1").unwrap().pending_restart = Some(false);
        assert_eq!(decide_restart(&facts), restart("pg-0"));
    }

    #[test]
    fn a_member_that_has_not_seen_the_newest_parameters_keeps_the_cluster_from_being_settled() {
        let mut facts = healthy(3);
        facts.members.get_mut("pg-1").unwrap().pending_restart = None;
        assert!(matches!(decide_restart(&facts), RestartStep::Wait(why) if why.starts_with("pg-1 ")));
        facts.members.get_mut("pg-1").unwrap().ready = false;
        assert_eq!(
            decide_restart(&facts),
            RestartStep::Done,
            "a missing member is reported as missing, not as a restart"
        );
    }
}
