//! What a member knows while its site leaves the group.

use serde::{Deserialize, Serialize};

use crate::Instant;

/// Says that `spec.site` was removed. The members still list all stores, also those that have left the spec.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Departure {
    /// For each store that remains in the spec, when its last listing began. A listing counts only if it shows
    /// this site's notice, because a replaced partner needs that, and nobody would write it later.
    pub remaining_listed_at: Vec<Option<Instant>>,
}
