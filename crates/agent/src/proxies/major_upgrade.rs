//! What proxies are told about the runs before a major upgrade.

use ha::{Epoch, Record};
use session::verdict::{self, Verdict, XactStatus};
use wire::proxy::{Run, Ticket};

/// Separates the runs of the last two major versions.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct UpgradeBoundary {
    /// The epoch of the commit, in which no server runs as a primary.
    epoch: Epoch,
    /// The run that the upgrade has stopped cleanly.
    last_run: Option<Run>,
}

impl UpgradeBoundary {
    pub(super) fn of(record: &Record) -> Option<Self> {
        let upgraded = record.upgraded.as_ref()?;
        let last_run = upgraded.run.map(|run| Run { boot: run.boot, started: run.started });
        Some(Self { epoch: upgraded.epoch, last_run })
    }

    /// `None` for a ticket of the new version. Timelines begin again with that version, so they prove nothing
    /// about an earlier ticket. But a clean stop loses no transaction id.
    pub(super) fn judge(self, ticket: Ticket, status: XactStatus) -> Option<Verdict> {
        if Some(ticket.run) == self.last_run {
            return Some(verdict::in_same_run(status).unwrap_or(Verdict::Unknown));
        }
        (ticket.epoch <= self.epoch).then_some(Verdict::Unknown)
    }

    /// The value of [`wire::proxy::Lineage::began_cleanly_in`] for a run that leads in `epoch`. Proxies trust a
    /// clean start only in the epoch after the stop, so the first run claims the epoch of the commit.
    pub(super) fn began_cleanly_in(self, epoch: Epoch, observed: Option<Epoch>) -> Option<Epoch> {
        let is_first_run = observed.unwrap_or(epoch).0 == self.epoch.0 + 1;
        if is_first_run { Some(self.epoch) } else { observed }
    }
}

#[cfg(test)]
mod tests {
    use ha::{Boot, Lsn, Timeline};

    use super::*;

    const BOUNDARY: UpgradeBoundary =
        UpgradeBoundary { epoch: Epoch(6), last_run: Some(Run { boot: Boot(1), started: 50 }) };

    #[test]
    fn of_the_old_version_only_the_last_run_has_known_outcomes() {
        for (epoch, started, status, verdict) in [
            (5, 50, XactStatus::Committed, Some(Verdict::Committed)),
            (4, 50, XactStatus::Aborted, Some(Verdict::NotCommitted)),
            (5, 50, XactStatus::InProgress, Some(Verdict::Unknown)),
            (5, 50, XactStatus::InFuture, Some(Verdict::Unknown)),
            (3, 30, XactStatus::Committed, Some(Verdict::Unknown)),
            (3, 30, XactStatus::Aborted, Some(Verdict::Unknown)),
            (7, 70, XactStatus::Committed, None),
        ] {
            let run = Run { boot: Boot(1), started };
            let ticket = Ticket { run, epoch: Epoch(epoch), timeline: Timeline(1), xid: 900, lsn: Lsn(8) };
            assert_eq!(BOUNDARY.judge(ticket, status), verdict, "{ticket:?} {status:?}");
        }
    }

    #[test]
    fn only_the_first_run_of_the_new_version_claims_the_epoch_of_the_commit() {
        for (epoch, observed, claimed) in [
            (7, Some(7), Some(6)),
            (7, None, Some(6)),
            (8, Some(7), Some(6)),
            (8, Some(8), Some(8)),
            (8, None, None),
        ] {
            assert_eq!(BOUNDARY.began_cleanly_in(Epoch(epoch), observed.map(Epoch)), claimed.map(Epoch));
        }
    }
}
