//! Reports on a promotion that has made this site active. Its notice reaches the repositories only later.

use api::Backup;
use api::requests::{Request as _, RequestReason as Reason};
use api::site::{PromotionStep, SiteOrder, SitePromote, SiteRole, SiteStatus};
use ha::site::SiteRecord;

use super::{RequestForSite as _, outcome};
use crate::build::requests::Verdict;
use crate::dereference::ObservedCluster;

struct FinishedPromotion<'a> {
    epoch: u64,
    recorded: &'a SiteRecord,
    reported: &'a SiteStatus,
    /// The repositories that the members have, which a refused spec may not show.
    backup: Option<Backup>,
}

impl<'a> FinishedPromotion<'a> {
    /// Returns `None` unless the site is active by the request in its annotation, and the members say so.
    fn find(observed: &'a ObservedCluster) -> Option<Self> {
        let request = SitePromote::of(&observed.cluster)?;
        let record = observed.objects.known_record().filter(|record| !record.is_standby_site())?;
        let recorded = record.site.as_deref()?;
        let is_answered = outcome::find(record, request.order())?.reason == Reason::Completed;
        if !is_answered || !recorded.progress.takeover()?.is_forced {
            return None;
        }
        Some(Self {
            epoch: request.epoch,
            recorded,
            reported: observed.cluster.site_status().filter(|site| site.role == SiteRole::Active)?,
            backup: observed.objects.member_settings()?.backup,
        })
    }

    fn describe(&self, site: &SiteStatus) -> String {
        let mut parts = vec![outcome::name_active_site(self.recorded)];
        parts.extend(site.warnings_after_promotion(self.epoch, self.backup.as_ref()));
        let complete = site.promotion_of(self.epoch).filter(|it| it.step == PromotionStep::Complete);
        parts.extend(complete.map(|promotion| promotion.message.clone()));
        if site.repositories_without_notice.as_ref().is_some_and(Vec::is_empty) {
            parts.push("every repository has the notice for the partner".to_owned());
        }
        parts.join("; ")
    }
}

/// Follows the members' reports until every repository has had the notice. The entry is final from then on,
/// because the annotation stays, and a store's outage months later is no fault of the promotion.
pub(super) fn verdict(observed: &ObservedCluster) -> Option<Verdict<SiteOrder>> {
    let promotion = FinishedPromotion::find(observed)?;
    let all_told = SiteStatus { repositories_without_notice: Some(Vec::new()), ..promotion.reported.clone() };
    let last = promotion.describe(&all_told);
    let is_final = SitePromote::status(&observed.cluster).is_some_and(|earlier| earlier.message == last);
    let message = if is_final { last } else { promotion.describe(promotion.reported) };
    Some(Verdict::new(Reason::Completed, message))
}

/// What a user must know although the promotion has succeeded.
pub(crate) fn warnings(observed: &ObservedCluster) -> Vec<String> {
    FinishedPromotion::find(observed)
        .map_or_default(|it| it.reported.warnings_after_promotion(it.epoch, it.backup.as_ref()))
}
