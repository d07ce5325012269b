//! What a member knows while its site leaves the group.

use serde::{Deserialize, Serialize};

use crate::Instant;

/// Says that `spec.site` was removed. The members still list all stores, also those that have left the spec.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Departure {
    /// For each store that remains in the spec, when its last listing began. The listing must show this
    /// site's notice, which nobody would write later. Removed stores that still work may be included.
    pub remaining_listed_at: Vec<Option<Instant>>,
}
