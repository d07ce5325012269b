//! Decides whether a transaction has committed, after its connection was lost.
//!
//! `pg_xact_status` alone cannot tell, because a later run gives the ids of lost transactions to new ones.

use crate::rules::{Rule, Rules};

/// An epoch of the cluster, and the timeline that its leader writes to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Term {
    pub epoch: u64,
    pub timeline: u32,
}

/// Identifies a transaction of one run. It is taken before the server is asked to commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    /// The term that the proxy knew when it asked for the other fields.
    pub term: Term,
    pub xid: u64,
    /// The transaction's commit is not logged below this position.
    pub lsn: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Committed,
    NotCommitted,
    Unknown,
}

/// What `pg_xact_status` says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum XactStatus {
    Committed,
    Aborted,
    InProgress,
    InFuture,
    /// The server no longer knows.
    TooOld,
}

/// How a run began, by a start as a primary or by a promotion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restart {
    pub epoch: u64,
    /// The run gave out no id below this one. After a start as a primary, it is exactly the first.
    pub next_xid: u64,
}

/// What the leader knows of its run, when that is not the ticket's.
#[derive(Debug, Clone, Copy)]
pub struct LaterRun<'a> {
    /// The last terms, oldest first, up to the current one.
    pub terms: &'a [Term],
    /// Where the current timeline's history leaves the ticket's timeline.
    pub fork: Option<u64>,
    pub restart: Option<Restart>,
}

/// `None` while the transaction goes on. A commit counts only once the standbys have it too, which the caller
/// must wait for.
pub fn in_same_run(status: XactStatus) -> Option<Verdict> {
    match status {
        XactStatus::Committed => Some(Verdict::Committed),
        XactStatus::Aborted => Some(Verdict::NotCommitted),
        XactStatus::InProgress => None,
        XactStatus::InFuture | XactStatus::TooOld => Some(Verdict::Unknown),
    }
}

pub fn in_later_run(ticket: Ticket, status: XactStatus, run: LaterRun<'_>, rules: Rules) -> Verdict {
    let is_ours = match status {
        XactStatus::Aborted | XactStatus::InProgress | XactStatus::InFuture => Some(false),
        XactStatus::Committed => owns_id(ticket, run, rules),
        XactStatus::TooOld => None,
    };
    is_ours
        .map_or(Verdict::Unknown, |is_ours| if is_ours { Verdict::Committed } else { Verdict::NotCommitted })
}

/// Whether the ticket's id was never given out again. `None` without a proof.
fn owns_id(ticket: Ticket, run: LaterRun<'_>, rules: Rules) -> Option<bool> {
    let later = match run.terms.iter().position(|term| *term == ticket.term) {
        Some(index) => &run.terms[index + 1..],
        None if rules.hold(Rule::HistoryReachesTicket) => return None,
        None => run.terms,
    };
    // A run in between may have used the id, and then this run finds it in the WAL.
    let is_next = |restart: &Restart| later.first().is_some_and(|term| term.epoch == restart.epoch);
    let restart = run.restart.filter(|it| is_next(it) || !rules.hold(Rule::RestartFollowsTicket));
    if later.last()?.timeline == ticket.term.timeline {
        return Some(ticket.xid < restart?.next_xid || !rules.hold(Rule::IdBeforeRestart));
    }
    if run.fork.is_none_or(|fork| fork <= ticket.lsn) && rules.hold(Rule::ForkAboveTicket) {
        return Some(false);
    }
    // The WAL below the fork lacks the id of a transaction that had logged nothing before its ticket. An id from
    // the bound on proves no loss, because replay can go on after the bound is read.
    (ticket.xid < restart?.next_xid || !rules.hold(Rule::IdBeforePromotion)).then_some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_success_after_a_promotion_needs_the_bound_of_the_next_term() {
        let terms = [1, 2, 3].map(|timeline| Term { epoch: timeline.into(), timeline });
        let ticket = Ticket { term: terms[0], xid: 700, lsn: 50 };
        for (known_terms, fork, bound, verdict) in [
            (2, 51, Some(701), Verdict::Committed),
            (2, 51, Some(700), Verdict::Unknown),
            (2, 51, None, Verdict::Unknown),
            (3, 51, Some(701), Verdict::Unknown),
            (2, 50, None, Verdict::NotCommitted),
            (3, 50, Some(701), Verdict::NotCommitted),
        ] {
            let restart = bound.map(|next_xid| Restart { epoch: terms[known_terms - 1].epoch, next_xid });
            let run = LaterRun { terms: &terms[..known_terms], fork: Some(fork), restart };
            assert_eq!(
                in_later_run(ticket, XactStatus::Committed, run, Rules::default()),
                verdict,
                "{run:?}"
            );
        }
    }
}
