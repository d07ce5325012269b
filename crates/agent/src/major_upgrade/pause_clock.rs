//! Measures the pause, which begins in one container and ends in the next.
//!
//! Its start is kept on the pod's memory volume. If another pod ends the pause, the duration stays unknown.
#![allow(clippy::disallowed_methods, reason = "the files are in memory")]

use std::path::PathBuf;

use ha::Instant;

use super::{UpgradeContext, millis};
use crate::clock;
use crate::configuration::agent_config::Directories;

fn path(places: &Directories, system_identifier: u64) -> PathBuf {
    places.tls.join(format!("paused-for-{system_identifier}"))
}

pub(super) fn store_start(places: &Directories, system_identifier: u64) {
    if let Err(error) = std::fs::write(path(places, system_identifier), clock::now().0.to_string()) {
        tracing::warn!(%error, "the duration of the pause will be unknown");
    }
}

pub(super) fn load_start(places: &Directories, system_identifier: u64) -> Option<Instant> {
    std::fs::read_to_string(path(places, system_identifier)).ok()?.parse().ok().map(Instant)
}

/// Call this when the leader has opened its gate.
pub(crate) fn note_end(context: &UpgradeContext) {
    context.upgrade.update(|state| {
        if let Some(pause) = state.paused_at.take().map(|began| clock::now().since(began)) {
            tracing::info!(millis = millis(pause), "the pause of the major upgrade is over");
            state.pause = Some(pause);
        }
    });
}
