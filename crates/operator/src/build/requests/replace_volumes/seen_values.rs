//! Remembers the annotation's values, because a GitOps tool may put an earlier one back after a manual request.

use crate::{dereference::ObservedCluster, digest::short_digest};

/// The key in the ConfigMap of the templates.
const KEY: &str = "volume-requests";
const MOST_REMEMBERED: usize = 32;

/// Digests of the values since the annotation was last absent. The present one comes last.
#[derive(Clone, Debug, Default)]
pub(super) struct SeenValues(Vec<String>);

impl SeenValues {
    pub(super) fn up_to(request: &str, observed: &ObservedCluster) -> Self {
        let stored = observed.objects.templates.as_ref().and_then(|map| map.data.as_ref()?.get(KEY));
        let mut digests: Vec<String> =
            stored.into_iter().flat_map(|text| text.split_whitespace()).map(str::to_owned).collect();
        digests.push(short_digest(request));
        digests.dedup();
        Self(digests.split_off(digests.len().saturating_sub(MOST_REMEMBERED)))
    }

    pub(super) fn is_repeated(&self) -> bool {
        self.0.split_last().is_some_and(|(present, earlier)| earlier.contains(present))
    }

    pub(super) fn to_entry(&self) -> Option<(String, String)> {
        (!self.0.is_empty()).then(|| (KEY.to_owned(), self.0.join(" ")))
    }
}
