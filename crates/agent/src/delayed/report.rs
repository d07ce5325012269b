//! Describes a shadow for users: its `replay` in the status, its real delay, and its problem.

use api::{ProblemCode, ReplayStatus};
use ha::wait_reasons::Awaited;
use ha::{Decision, Instant, Lsn, Postgres, Reason, View};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

use super::feed::STUCK_AFTER;
use super::receiver::STREAMS_AFTER;
use super::schedule::Schedule;
use super::{ShadowContext, ShadowState};
use crate::reporting::member_problem::Problem;

#[derive(Debug)]
pub(crate) struct ShadowReport {
    pub(crate) pool: String,
    pub(crate) replay: ReplayStatus,
    pub(crate) is_streaming: bool,
    /// The moment that the data shows, if it is known.
    pub(crate) replayed_until: Option<Timestamp>,
    /// A warning that the shadow is asked for a time that it has passed.
    pub(crate) passed_time: Option<String>,
    pub(crate) problem: Option<Problem>,
}

/// `None` for other members than shadows.
pub(crate) fn describe(
    context: &ShadowContext,
    view: &View,
    decision: &Decision,
    now: Instant,
) -> Option<ShadowReport> {
    if !context.is_shadow() {
        return None;
    }
    let (schedule, state) = (Schedule::current(context), context.shadow.state().clone());
    let replayed = match &view.postgres {
        Postgres::Standby(standby) => standby.replayed,
        _ => None,
    };
    Some(ShadowReport {
        pool: context.config.pool.clone()?,
        replay: ReplayStatus {
            held: schedule.is_held(),
            until: until(schedule, &state, replayed).map(MicroTime),
        },
        is_streaming: state.receiving.as_ref().is_some_and(|(_, since)| now.since(*since) >= STREAMS_AFTER),
        replayed_until: state.replayed_until,
        passed_time: passed_time(schedule, &state),
        problem: problem(&state, decision, &context.config.size_field()),
    })
}

/// The moment that a dump of a held shadow shows. Users wait for it, so it is `None` until that is certain.
fn until(schedule: Schedule, state: &ShadowState, replayed: Option<Lsn>) -> Option<Timestamp> {
    let point = state.spool.filter(|_| state.obeyed == Some(schedule))?.point;
    let has_replayed_all = replayed? >= point.position.lsn;
    match schedule {
        Schedule::Behind(_) => None,
        Schedule::Hold | Schedule::Until(_) if !has_replayed_all => {
            state.replayed_until.filter(|_| state.paused)
        }
        Schedule::Until(time) if time >= point.newest_commit => (time <= point.shows).then_some(time),
        Schedule::Hold | Schedule::Until(_) => Some(point.shows),
    }
}

fn passed_time(schedule: Schedule, state: &ShadowState) -> Option<String> {
    let (Schedule::Until(time), Some(spool)) = (schedule, state.spool) else { return None };
    let newest = spool.point.newest_commit;
    (time < newest).then(|| {
        format!(
            "the shadow cannot go back to {time}, because it has already got to {newest}. It is held where it \
             is. For an earlier moment, restore a backup"
        )
    })
}

fn problem(state: &ShadowState, decision: &Decision, size_field: &str) -> Option<Problem> {
    let fails = |text| Some(Problem { code: ProblemCode::OperationFails, text });
    let cannot_follow = |reason: &&Reason| {
        matches!(reason, Reason::Waiting { what: Awaited::EndOfSpool | Awaited::EndOfHold })
    };
    if let Some(error) = &state.feed_error {
        return fails(format!("releasing WAL for replay fails: {error}"));
    }
    if let Some(sentence) = decision.because.iter().filter(cannot_follow).find_map(Reason::sentence) {
        return fails(sentence);
    }
    if state.full {
        let text = format!(
            "the shadow has stopped receiving WAL, because only a tenth of its volume is left: raise {size_field}, \
             or let it replay by ending its hold or shortening its delay"
        );
        return Some(Problem { code: ProblemCode::VolumeNearlyFull, text });
    }
    if state.stuck {
        return fails(format!(
            "PostgreSQL has not replayed WAL for {} s although some is due: look for a long query on this member, \
             and read its log",
            STUCK_AFTER.as_secs()
        ));
    }
    fails(format!("receiving WAL from the leader fails: {}", state.receive_error.as_ref()?))
}

#[cfg(test)]
mod tests {
    use ha::{Position, Timeline};
    use postgres::replication::spool::release::ReleasePoint;

    use super::super::SpoolExtent;
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// WAL is released up to 100. Its last commit is of second 10, and there is none until second 20.
    fn released(obeyed: Schedule) -> ShadowState {
        let position = Position { timeline: Timeline(1), lsn: Lsn(100) };
        let point = ReleasePoint { position, newest_commit: at(10), shows: at(20) };
        let spool = Some(SpoolExtent { point, end: position, resumes_at: Lsn(0) });
        ShadowState { spool, obeyed: Some(obeyed), replayed_until: Some(at(5)), ..ShadowState::default() }
    }

    #[test]
    fn until_appears_only_when_a_dump_would_show_that_moment() {
        let shown = |schedule, replayed: Option<u64>| until(schedule, &released(schedule), replayed.map(Lsn));
        assert_eq!(shown(Schedule::Until(at(15)), Some(100)), Some(at(15)));
        assert_eq!(shown(Schedule::Until(at(15)), Some(99)), None, "released, but not replayed");
        assert_eq!(shown(Schedule::Until(at(15)), None), None, "PostgreSQL does not answer");
        assert_eq!(shown(Schedule::Until(at(21)), Some(100)), None, "a commit may be missing");
        assert_eq!(shown(Schedule::Until(at(9)), Some(100)), Some(at(20)), "the time is passed");
        assert_eq!(shown(Schedule::Hold, Some(100)), Some(at(20)));
        let running = released(Schedule::Behind(jiff::SignedDuration::ZERO));
        assert_eq!(until(Schedule::Hold, &running, Some(Lsn(100))), None, "a release may be under way");
        let paused = ShadowState { paused: true, ..released(Schedule::Hold) };
        assert_eq!(until(Schedule::Hold, &paused, Some(Lsn(50))), Some(at(5)));
    }

    #[test]
    fn only_a_time_before_a_released_commit_is_passed() {
        let passed = |second| passed_time(Schedule::Until(at(second)), &released(Schedule::Hold));
        assert!(passed(9).is_some() && passed(10).is_none());
    }
}
