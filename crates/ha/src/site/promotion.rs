//! What a member knows and announces while its site catches up with the stores for `site promote`.
//!
//! At the request, the driver *surveys* each store by itself: it asks how far the archive and the backups
//! reach. That fixes the goal, even if the partner still writes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::StartNotice;
use crate::{Instant, Promise, Record};

/// The driver's answer to [`CatchUpOrder`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CatchUp {
    /// Repeats [`CatchUpOrder::since`], so that the surveys of an earlier request do not count.
    pub since: Instant,
    /// What each store, by its name, can add to the copy as it is in this view.
    pub stores: BTreeMap<String, StoreOffer>,
    /// Whether a rescue has failed since the request.
    pub rescue_failed: bool,
    pub figures: PromotionFigures,
}

/// How what one store held at the request compares with this member's copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum StoreOffer {
    /// The survey has not ended. The store last answered a part of it at `heard_at`, or was first asked then.
    Asked { heard_at: Instant },
    /// The store held more, and the feed is on its way there.
    Wal,
    /// The store held more, which only a restore reaches: the copy is stranded, behind a gap, or missing.
    Backup,
    /// The store held more, but neither WAL nor a backup leads there.
    OutOfReach,
    /// The copy has all that the store held.
    Drained,
}

/// The restore of a backup beside the data directory, which stays promotable meanwhile.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Staging {
    /// It is not wanted, or still runs. When all backups have failed, no store offers one any more.
    #[default]
    Incomplete,
    /// The staged copy gets further than the present one. This also holds after a crash within the exchange.
    Ready,
    /// The volume cannot hold two copies.
    NoRoom,
}

/// Asks the driver to survey the stores, and to keep [`CatchUp`] up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CatchUpOrder {
    /// When this member learnt of the request.
    pub since: Instant,
    pub step: CatchUpStep,
}

/// What a member does for a promotion. Later variants are nearer to the takeover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CatchUpStep {
    /// It waits for the first answers of the stores.
    Searching,
    /// It needs a restore, but keeps its copy while a peer tries.
    Waiting,
    /// It needs a restore, and first archives the commits that only its site has.
    Rescuing,
    /// It restores a backup. While the copy is whole, this orders the driver to stage one.
    Restoring,
    Replaying,
    /// It gets no further.
    Sealing,
}

/// Tells the peers that this member may get further than they did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CatchUpNews {
    pub step: CatchUpStep,
    /// The stores whose end this member has reached, or still expects to reach.
    pub stores: BTreeSet<String>,
    pub figures: PromotionFigures,
}

/// Figures for `status.site.promotion`. No decision depends on them. Times are in seconds since 1970.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PromotionFigures {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_left: Option<u64>,
    /// When the furthest WAL was archived that a store held at the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archived_until: Option<i64>,
    /// The time that the copy has reached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reached: Option<i64>,
}

/// How far a promotion got. The record keeps it, so that the status outlives the member that took over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PromotionOutcome {
    /// Why the site took over although a store held more. `None` if no answering store did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shortfall: Option<Shortfall>,
    /// Whether a store never said what it holds.
    pub has_silent_store: bool,
    pub figures: PromotionFigures,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Shortfall {
    Skipped,
    NoRoom,
    RescueFailed,
    /// The files that lead further are missing, damaged or not delivered. Also a cause of a newer agent.
    #[serde(other)]
    OutOfReach,
}

impl CatchUp {
    pub(crate) fn news(&self, step: CatchUpStep) -> CatchUpNews {
        let is_expected = |offer: &StoreOffer| match offer {
            StoreOffer::Asked { .. } => step == CatchUpStep::Searching,
            StoreOffer::Wal | StoreOffer::Backup => step != CatchUpStep::Sealing,
            StoreOffer::OutOfReach => false,
            StoreOffer::Drained => true,
        };
        let stores = self.stores.iter().filter(|(_, offer)| is_expected(offer));
        CatchUpNews { step, stores: stores.map(|(name, _)| name.clone()).collect(), figures: self.figures }
    }

    pub(crate) fn has(&self, offer: StoreOffer) -> bool {
        self.stores.values().any(|it| *it == offer)
    }

    /// When the last answer came from a store whose survey has not ended. `None` if all surveys have ended.
    pub(crate) fn last_heard_at(&self) -> Option<Instant> {
        let heard_at = |offer: &StoreOffer| match offer {
            StoreOffer::Asked { heard_at } => Some(*heard_at),
            _ => None,
        };
        self.stores.values().filter_map(heard_at).max()
    }
}

impl Promise {
    /// Whether the WAL behind a damaged record keeps this copy from joining `source`, although its readable
    /// part may end before the fork. No feed begins then, so a promotion must not wait for one.
    pub fn is_stranded_by_damage(&self, source: &StartNotice) -> bool {
        let damaged = self.tenure().zip(self.damaged_wal_end);
        damaged.is_some_and(|(own, end)| *own != source.tenure && !source.continues(own, end))
    }

    /// The tenure whose archive a promotion catches up with: the record's, or the copy's own if the partner
    /// has gone on to another major version.
    pub fn promotion_source<'a>(&'a self, record: &'a Record) -> Option<&'a StartNotice> {
        let newest = record.start_notice()?;
        Some(self.site.copy.as_deref().filter(|it| it.tenure.major != newest.tenure.major).unwrap_or(newest))
    }
}
