//! Words the progress and the result of a promotion, so that the operator and the plugin say the same.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::{PromotionStep, SitePromotion, SiteStatus, SiteWarningReason};
use crate::Backup;

impl SitePromotion {
    /// What the members are doing, and how far they are.
    pub fn describe_progress(&self) -> String {
        let mebibytes = self.bytes_left.map(|bytes| bytes.unsigned_abs().div_ceil(1 << 20));
        let parts = [
            Some(self.message.clone()),
            mebibytes.map(|count| format!("{count} MiB left")),
            self.reached.as_ref().map(|time| format!("the data has reached {:.0}", time.0)),
            self.archived_until.as_ref().map(|time| format!("the archive ends at {:.0}", time.0)),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
    }

    fn describe_shortfall(&self) -> Option<String> {
        (self.step == PromotionStep::FellShort).then(|| {
            format!(
                "the promotion fell short: this site has the commits until {}, but a repository holds WAL \
                 until {}; {}",
                describe_time(self.reached.as_ref()),
                describe_time(self.archived_until.as_ref()),
                self.message
            )
        })
    }
}

impl SiteStatus {
    /// The promotion that was requested in `epoch`. The status may still show an earlier one.
    pub fn promotion_of(&self, epoch: u64) -> Option<&SitePromotion> {
        self.promotion.as_ref().filter(|promotion| u64::try_from(promotion.epoch) == Ok(epoch))
    }

    /// What a user must know although the promotion of `epoch` has succeeded, the most urgent first.
    pub fn warnings_after_promotion(&self, epoch: u64, backup: Option<&Backup>) -> Vec<String> {
        let shortfall = self.promotion_of(epoch).and_then(SitePromotion::describe_shortfall);
        let departed = self.warnings.iter().filter(|it| it.reason == SiteWarningReason::PartnerLeft);
        let departed = departed.map(|warning| warning.message.clone());
        departed.chain(self.describe_missing_notice(backup)).chain(shortfall).collect()
    }

    /// Names the repositories from which the partner cannot learn that this site is active.
    fn describe_missing_notice(&self, backup: Option<&Backup>) -> Option<String> {
        let lacking = self.repositories_without_notice.as_ref().filter(|names| !names.is_empty())?;
        let names = lacking.join(", ");
        let mut stores = backup.into_iter().flat_map(Backup::site_stores);
        Some(if stores.all(|store| lacking.contains(&store.name)) {
            format!(
                "THE PARTNER CANNOT LEARN THAT THIS SITE IS ACTIVE, because no repository ({names}) has the \
                 notice; if it runs, both sites accept writes, so stop it or keep all clients away from it"
            )
        } else {
            format!(
                "these repositories lack the notice that this site is active: {names}; a partner that \
                 reaches no other goes on accepting writes, so keep clients away from it"
            )
        })
    }
}

/// A time of [`SiteStatus`] for use in a sentence.
pub fn describe_time(time: Option<&Time>) -> String {
    time.map_or_else(|| "an unknown time".to_owned(), |time| format!("{:.0}", time.0))
}
