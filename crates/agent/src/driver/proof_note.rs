//! Tells a restarted agent that this member's log is proven (§12), so that a failover does not wait for the
//! dead leader. The note is in memory, and holds while the same postmaster knows the receive position.
//!
//! A note on the volume would go back with the volume, which can happen between two lives.
#![allow(clippy::disallowed_methods, reason = "the files are in memory")]

use std::path::PathBuf;

use crate::server::postmaster::Postmaster;

pub(super) struct ProofNote {
    path: PathBuf,
    written: Option<String>,
    pub(super) was_found: bool,
}

impl ProofNote {
    pub(super) fn read(path: PathBuf, postmaster: &Postmaster) -> Self {
        let written = std::fs::read_to_string(&path).ok();
        Self { was_found: written.is_some() && written == name_of_run(postmaster), path, written }
    }

    pub(super) fn write(&mut self, postmaster: &Postmaster) {
        let Some(run) = name_of_run(postmaster).filter(|run| self.written.as_ref() != Some(run)) else {
            return;
        };
        if let Err(error) = std::fs::write(&self.path, &run) {
            tracing::warn!(%error, "a failover just after a restart of this agent may take longer");
        }
        self.written = Some(run);
    }
}

fn name_of_run(postmaster: &Postmaster) -> Option<String> {
    Some(format!("{} {}", postmaster.boot(), postmaster.current_state().pid()?))
}
