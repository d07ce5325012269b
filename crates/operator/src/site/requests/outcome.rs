//! Reads in the record what the members have made of a request.

use std::cmp::Ordering;

use api::requests::RequestReason as Reason;
use api::site::SiteOrder;
use ha::site::{SiteAnswer, SiteRecord, SiteRefusal, SiteRequestKind};
use ha::{Epoch, Record};

use super::ASK_AGAIN;
use crate::build::requests::Verdict;

/// Returns `None` if the request can still run.
pub(super) fn find(record: &Record, order: SiteOrder) -> Option<Verdict<SiteOrder>> {
    let site = record.site.as_ref()?;
    let epoch = epoch_of(order);
    if let Some(answer) = &site.answer
        && answer.request.epoch.0 == epoch
        && (answer.request.kind == SiteRequestKind::Switchover) == is_switchover(order)
    {
        return Some(explain_answer(site, answer));
    }
    Some(match epoch.cmp(&record.epoch.0) {
        Ordering::Less if !is_switchover(order) && record.admits_site_request(Epoch(epoch)) => return None,
        Ordering::Less => Verdict::new(Reason::EpochOver, explain_lapse(order)),
        Ordering::Greater => Verdict::new(
            Reason::EpochAhead,
            format!("epoch {epoch} had not begun when the request was made; {ASK_AGAIN}"),
        ),
        Ordering::Equal if is_switchover(order) == record.is_standby_site() => Verdict::new(
            Reason::OtherSite,
            "a switchover is asked for at the active site, and a promotion at the standby site",
        ),
        Ordering::Equal => return None,
    })
}

fn explain_answer(site: &SiteRecord, answer: &SiteAnswer) -> Verdict<SiteOrder> {
    let awaits_partner = answer.request.kind == SiteRequestKind::Switchover && site.notices.end.is_some();
    match answer.refusal_text() {
        None if awaits_partner => Verdict::new(
            Reason::InProgress,
            "this site has stopped, and waits for its partner to take over, which normally takes some seconds; \
             only if the partner is lost, run \
             `kubectl matriarch site promote --allow-data-loss` here",
        ),
        None => Verdict::new(Reason::Completed, name_active_site(site)),
        Some(why) if answer.refusal == Some(SiteRefusal::Withdrawn) => {
            Verdict::new(Reason::EpochOver, format!("{why}; {ASK_AGAIN}"))
        }
        Some(why) => Verdict::new(Reason::PartnerState, why),
    }
}

/// Says how an epoch can end without an answer to the request.
fn explain_lapse(order: SiteOrder) -> String {
    match order {
        SiteOrder::Switchover { epoch } => format!(
            "epoch {epoch} has ended without it, by a failover or because the last WAL could not be archived \
             in every repository; the condition BackupHealthy names one that fails; repair it, or remove it \
             from spec.backup at both sites, and {ASK_AGAIN}"
        ),
        SiteOrder::Promote { epoch, .. } => format!(
            "epoch {epoch} has ended without it, for example because this site has read news of its partner; \
             see `kubectl matriarch status`, and {ASK_AGAIN}"
        ),
    }
}

pub(super) fn name_active_site(site: &SiteRecord) -> String {
    format!("{} is the active site", site.notices.start.site)
}

/// Whether two orders differ at most in their flags.
pub(super) fn is_same_request(one: SiteOrder, other: SiteOrder) -> bool {
    epoch_of(one) == epoch_of(other) && is_switchover(one) == is_switchover(other)
}

fn epoch_of(order: SiteOrder) -> u64 {
    let (SiteOrder::Switchover { epoch } | SiteOrder::Promote { epoch, .. }) = order;
    epoch
}

fn is_switchover(order: SiteOrder) -> bool {
    matches!(order, SiteOrder::Switchover { .. })
}

#[cfg(test)]
mod tests {
    use ha::Phase;
    use ha::site::{Notices, StartNotice, Tenure};

    use super::*;

    #[test]
    fn a_carried_promotion_runs_in_one_more_epoch() {
        let start = StartNotice {
            tenure: Tenure { number: 1, cluster_uid: "east".into(), major: 17, is_upgraded: false },
            site: "east".into(),
            system_identifier: 1,
            origin: "east".into(),
            ancestors: Vec::new(),
        };
        let order = SiteOrder::Promote { epoch: 5, stop_partner: true, skip_wait: false };
        for (epoch, carried_from, runs) in
            [(6, Some(Epoch(5)), true), (6, None, false), (7, Some(Epoch(5)), false)]
        {
            let site = Some(Box::new(SiteRecord { carried_from, ..Notices::from(start.clone()).into() }));
            let record =
                Record { phase: Phase::Standby, epoch: Epoch(epoch), site, ..Record::uninitialised("west") };
            assert_eq!(find(&record, order).is_none(), runs, "{epoch} {carried_from:?}");
        }
    }
}
