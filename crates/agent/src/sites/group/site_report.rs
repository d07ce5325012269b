//! What a site reports to its partner through the stores.

use std::collections::BTreeMap;
use std::time::Duration;

use api::site::SiteWarning;
use ha::Lsn;
use ha::site::Tenure;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

pub(crate) const RECENT: Duration = Duration::from_secs(60);
pub(crate) const TOLERATED_LAG: Duration = Duration::from_secs(300);

/// Stores keep this as JSON, so a new field needs a serde default.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SiteReport {
    pub(crate) time: Timestamp,
    pub(crate) standing: Standing,
    /// How far the leader has written, or the best electable member of a standby site has replayed.
    pub(crate) position: Option<Lsn>,
    /// The start of the segment that the leader was writing five minutes ago, or when it began to lead.
    pub(crate) due: Option<Lsn>,
    pub(crate) last_commit: Option<Timestamp>,
}

/// The part of a report whose changes are written at once.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct Standing {
    pub(crate) site: String,
    pub(crate) cluster_uid: String,
    pub(crate) origin: String,
    pub(crate) tenure: Tenure,
    pub(crate) is_active: bool,
    pub(crate) serves: bool,
    pub(crate) has_position: bool,
    pub(crate) is_switching: bool,
    pub(crate) awaits_rescue: bool,
    /// This standby site is asked to take over. Its notice may follow only hours later.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_promoting: bool,
    /// `spec.site` was removed at this active site. The last report of a site that has left still says so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_leaving: bool,
    /// What must be equal at both sites, each after its name for users.
    pub(crate) profile: Vec<(String, String)>,
    #[serde(default, skip_serializing_if = "Outlook::is_empty")]
    pub(crate) outlook: Outlook,
}

impl SiteReport {
    pub(crate) fn is_younger_than(&self, age: Duration) -> bool {
        SignedDuration::try_from(age).is_ok_and(|age| Timestamp::now().duration_since(self.time) < age)
    }

    pub(crate) fn is_recent(&self) -> bool {
        self.is_younger_than(RECENT)
    }
}

/// What a site tells its partner about a takeover. Stores keep this unencrypted.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Outlook {
    /// The active site reports the limits that it runs with.
    pub(crate) limits: Limits,
    /// The standby site reports what its takeover would change.
    pub(crate) warnings: Vec<SiteWarning>,
}

impl Outlook {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

pub(crate) type Limits = BTreeMap<String, u64>;
