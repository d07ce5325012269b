//! Measures the pause, which begins in one container and ends in the next.
//!
//! Its start is kept on the pod's memory volume. If another pod ends the pause, the duration stays unknown.

use std::path::PathBuf;

use ha::{Gate, Instant, Postgres, Record, View};

use super::{UpgradeState, millis};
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

pub(super) fn observe_end(state: &mut UpgradeState, view: &View, record: &Record, now: Instant) {
    if !record.names(&view.member) {
        state.paused_at = None;
    } else if matches!(&view.postgres, Postgres::Primary(primary) if primary.gate == Gate::Open)
        && let Some(began) = state.paused_at.take()
    {
        tracing::info!(millis = millis(now.since(began)), "the pause of the major upgrade is over");
        state.pause = Some(now.since(began));
    }
}
