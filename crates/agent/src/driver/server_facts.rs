//! What the agent knows of the running PostgreSQL and no query shows.
//!
//! `SHOW` does not prove which names are in force (rule 7a), a reload reaches each process at its own time (P13), and
//! no view tells which life of the upstream was checked. So an act stores "unknown" or the cautious value here
//! *before* it changes something, and the new value once it is proved. Every start of PostgreSQL resets all of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ha::{Gate, Incarnation, Lsn, Names, Position, Upstream};

/// Facts about one run of PostgreSQL, from its start to its end.
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct ServerFacts {
    /// Counts the runs, so that a probe of an earlier run is recognised.
    pub(crate) run: u64,
    /// The upstream in the configuration, as checked by the act that wrote it.
    pub(crate) upstream: Option<Upstream>,
    /// Whether it surely streams from nobody: it was started or sealed without an upstream, and was given none since.
    pub(crate) detached: bool,
    /// The end of the local log, as shown by the seal.
    pub(crate) end: Option<Position>,
    /// See [`ha::View::rewound_wal_end`].
    pub(crate) rewound_wal_end: Option<Lsn>,
    /// Who may connect. It is set to `Open` before anybody can.
    pub(crate) gate: Gate,
    /// This agent process has closed the gate in this run and not opened it since, so no client from before can still
    /// be connecting. A file that an earlier agent process left closed does not prove that.
    pub(crate) closed_by_this_agent: bool,
    /// A shutdown was requested, so the last probe is out of date.
    pub(crate) stopping: bool,
    /// The `synchronous_standby_names` that are proved to be in force.
    pub(crate) names: Names,
    /// See [`ha::Primary::first_record`].
    pub(crate) first_record: Option<Lsn>,
    /// See [`ha::Primary::fence_xid`].
    pub(crate) fence_xid: Option<u64>,
    /// Roles, passwords and database were provisioned in this run.
    pub(crate) provisioned: bool,
    /// Members whose slot and role were made or seen in this run.
    pub(crate) prepared: BTreeSet<Incarnation>,
    /// Members whose slots were unused when last inspected, and held back VACUUM.
    pub(crate) idle_slots: BTreeSet<Incarnation>,
    /// The members that remain, once the slots and roles of all others were dropped in this run.
    pub(crate) cleaned_up_for: Option<BTreeSet<Incarnation>>,
    /// The least values that parameters of this standby may have (P19).
    pub(crate) floors: BTreeMap<String, u64>,
}

impl ServerFacts {
    fn of_run(run: u64) -> Self {
        Self {
            run,
            upstream: None,
            detached: false,
            end: None,
            rewound_wal_end: None,
            gate: Gate::Closed,
            closed_by_this_agent: false,
            stopping: false,
            names: Names::Unknown,
            first_record: None,
            fence_xid: None,
            provisioned: false,
            prepared: BTreeSet::new(),
            idle_slots: BTreeSet::new(),
            cleaned_up_for: None,
            floors: BTreeMap::new(),
        }
    }
}

/// The facts, shared by the acts and the probe. The lock is never held across an await.
#[derive(Debug)]
pub(crate) struct SharedServerFacts(Mutex<ServerFacts>);

impl Default for SharedServerFacts {
    fn default() -> Self {
        Self(Mutex::new(ServerFacts::of_run(0)))
    }
}

impl SharedServerFacts {
    /// A copy of the facts.
    pub(crate) fn get(&self) -> ServerFacts {
        self.lock().clone()
    }

    /// After a restart of the agent alone: takes the state of the gate from the `pg_hba.conf` of the running server.
    pub(crate) fn adopt_running_server(&self, hba: &str) {
        let open = hba.lines().any(|line| line.trim() == "hostssl all all all scram-sha-256");
        self.update(|facts| facts.gate = if open { Gate::Open } else { Gate::Closed });
    }

    /// Changes the facts.
    pub(crate) fn update(&self, change: impl FnOnce(&mut ServerFacts)) {
        change(&mut self.lock());
    }

    /// Resets all facts: PostgreSQL is about to be started, or has ended.
    pub(crate) fn reset(&self) {
        let mut facts = self.lock();
        *facts = ServerFacts::of_run(facts.run + 1);
    }

    /// Marks the server as stopping until the result is dropped.
    pub(crate) fn mark_stopping(&self) -> StoppingMark<'_> {
        self.update(|facts| facts.stopping = true);
        StoppingMark(self)
    }

    fn lock(&self) -> MutexGuard<'_, ServerFacts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// To be dropped when the stop has ended or was given up. The next probe shows the state of PostgreSQL then.
#[derive(Debug)]
pub(crate) struct StoppingMark<'a>(&'a SharedServerFacts);

impl Drop for StoppingMark<'_> {
    fn drop(&mut self) {
        self.0.update(|facts| facts.stopping = false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_that_ends_or_is_given_up_leaves_the_next_look_to_tell() {
        let server_facts = SharedServerFacts::default();
        let stopping = server_facts.mark_stopping();
        assert!(server_facts.get().stopping);
        drop(stopping);
        assert!(!server_facts.get().stopping);
        let given_up = server_facts.mark_stopping();
        server_facts.reset();
        assert!(!server_facts.get().stopping, "another run");
        drop(given_up);
    }
}
