//! Which databases the teams may enter, as `acts/upkeep/access.rs` has last found it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use api::databases::WantedObjects;
use parking_lot::Mutex;
use postgres::settings::TeamAccess;

/// The result of the last survey.
#[derive(Debug, Default)]
pub(crate) struct KnownAccess {
    /// With the run of PostgreSQL in which it was read.
    pub(crate) last: Mutex<(Option<u64>, TeamAccess)>,
    /// Whether the server may have other lines than those of `last`.
    pub(crate) needs_reload: AtomicBool,
    /// Whether the last survey has found the rights on the objects in the databases.
    pub(crate) had_object_rights: AtomicBool,
    /// On a shadow, the operator's list of roles with its digest.
    pub(crate) list: Mutex<Option<(String, Arc<WantedObjects>)>>,
}

impl KnownAccess {
    pub(crate) fn teams(&self) -> TeamAccess {
        self.last.lock().1.clone()
    }

    /// Whether the last survey is from this run, and has found no team.
    pub(crate) fn has_no_teams(&self, run: u64) -> bool {
        let last = self.last.lock();
        last.0 == Some(run) && !last.1.has_teams()
    }
}
