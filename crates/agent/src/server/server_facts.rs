//! Facts about the running PostgreSQL that only the agent knows, because no query shows them. For example:
//! - `SHOW` does not prove which `synchronous_standby_names` are in effect (§4 step 7a).
//! - A reload reaches each process at a different time (P13).
//! - No system view shows which life of the leader a standby was told to follow.
//!
//! *Before* an act changes the server, it sets the affected fact to "unknown" or to the safer value. The act
//! stores the new value after verifying the change. Every start of PostgreSQL resets all facts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ha::{Gate, Incarnation, Lsn, Names, Position, Upstream};
use parking_lot::Mutex;
use postgres::replication::logical_slots::SlotInventory;
use postgres::settings::GateState;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplayState {
    Running,
    /// A user has paused replay, or PostgreSQL has, because a parameter is lower than on the primary (P19).
    Paused,
    /// Replay waits for a query. Only a reporting member looks for this state.
    Blocked,
}

/// What the configuration does for logical slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogicalMode {
    Off,
    On,
    /// The server also copies the slots of its upstream, if it has one.
    Syncing,
}

/// Facts about one run of PostgreSQL, from its start to its end.
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct ServerFacts {
    /// Incremented at each start and stop of PostgreSQL, so that results from an earlier run are recognized.
    pub(crate) run: u64,
    /// The member that this standby was told to stream from. Set before the stream can start.
    pub(crate) upstream: Option<Upstream>,
    /// The server cannot be streaming: it has had no upstream since it was started or sealed.
    pub(crate) detached: bool,
    /// The end of the local WAL, measured while the server had no upstream.
    pub(crate) end: Option<Position>,
    /// See [`ha::View::rewound_wal_end`].
    pub(crate) rewound_wal_end: Option<Lsn>,
    /// Whether clients may connect. A primary's agent sets this to `Open` just before it opens the gate.
    pub(crate) gate: Gate,
    /// This agent process has closed the gate and kept it closed, so no client can be in the middle of a
    /// login. If an earlier agent process closed the gate, a login may still be in progress.
    pub(crate) closed_by_this_agent: bool,
    /// A shutdown was requested, so the state that `PostgresProbe` last polled is out of date.
    pub(crate) stopping: bool,
    /// The `synchronous_standby_names` that are verified to be in effect.
    pub(crate) names: Names,
    /// The postmaster's start time in Unix microseconds, once the probe has seen the server as a primary.
    pub(crate) primary_started: Option<i64>,
    /// The same time, while the probe sees a standby that accepts connections.
    pub(crate) standby_started: Option<i64>,
    /// Whether that standby was streaming at the last probe.
    pub(crate) is_streaming: bool,
    /// Whether this primary was sending a base backup at the last probe.
    pub(crate) is_being_copied: bool,
    /// The process id of a walreceiver that had outlived its own timeout at the last probe.
    pub(crate) silent_receiver: Option<i32>,
    /// `None` if an earlier agent process has made the server a primary, or if it rejected connections then.
    pub(crate) restart: Option<session::verdict::Restart>,
    /// See [`wire::proxy::Lineage::began_cleanly_in`].
    pub(crate) began_cleanly_in: Option<ha::Epoch>,
    /// See [`ha::Primary::first_record`].
    pub(crate) first_record: Option<Lsn>,
    /// See [`ha::Primary::fence_xid`].
    pub(crate) fence_xid: Option<u64>,
    /// Roles, passwords and database were provisioned in this run.
    pub(crate) provisioned: bool,
    /// Members whose slot and role were created or found in this run.
    pub(crate) prepared: BTreeSet<Incarnation>,
    /// How many members stream from this server, if it is a primary.
    pub(crate) streaming_members: Option<usize>,
    /// The WAL archive has failed to continue this standby's log since it last streamed.
    pub(crate) is_beyond_archive: bool,
    /// The end of the last segment that this run has got from the WAL archive.
    pub(crate) fed_until: Option<ha::Lsn>,
    /// Members whose slots were unused and held back VACUUM at the last check.
    pub(crate) idle_slots: BTreeSet<Incarnation>,
    /// How much of this server's WAL each peer was known to have while this server was a standby. Their slots
    /// keep earlier WAL only for a rewind.
    pub(crate) peers_flushed: BTreeMap<Incarnation, Lsn>,
    /// The cluster's members at the last complete cleanup. A cleanup drops the slots and roles of removed
    /// members. A primary skips it while the cluster still has exactly these members.
    pub(crate) cleaned_up_for: Option<BTreeSet<Incarnation>>,
    /// The minimum values of parameters such as `max_connections`. A standby must not set these parameters
    /// lower than its primary does (P19).
    pub(crate) floors: BTreeMap<String, u64>,
    /// The state of this standby's replay at the last probe.
    pub(crate) replay: ReplayState,
    /// Replay cannot go on until PostgreSQL restarts with higher values of such parameters.
    pub(crate) is_below_floors: bool,
    /// A lock on a system catalog keeps the agent from logging in to this standby.
    pub(crate) is_locked_out: bool,
    /// The logical slots at the last look. `None` until then, and while the rules for logical slots do not
    /// apply. They still apply after `logicalReplication` was switched off, for as long as a slot is left.
    pub(crate) logical_slots: Option<Arc<SlotInventory>>,
    /// `None` until this agent process has written the whole configuration.
    pub(crate) logical_mode: Option<LogicalMode>,
    /// This standby runs with `wal_level = logical`, and has no slot that is in the way of a copy.
    pub(crate) may_sync_slots: bool,
    /// Since when this standby has streamed without copying slots.
    pub(crate) slots_uncopied_since: Option<ha::Instant>,
    /// Whether the configuration halts logical decoding. It does until the leader resumes it.
    pub(crate) lists_halt: bool,
    /// Whether the server is known to have read `lists_halt`.
    pub(crate) is_halt_verified: bool,
}

impl ServerFacts {
    pub(crate) fn gate_state(&self) -> GateState {
        if self.gate == Gate::Open { GateState::Open } else { GateState::Closed }
    }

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
            primary_started: None,
            standby_started: None,
            is_streaming: false,
            is_being_copied: false,
            silent_receiver: None,
            restart: None,
            began_cleanly_in: None,
            first_record: None,
            fence_xid: None,
            provisioned: false,
            prepared: BTreeSet::new(),
            streaming_members: None,
            is_beyond_archive: false,
            fed_until: None,
            idle_slots: BTreeSet::new(),
            peers_flushed: BTreeMap::new(),
            cleaned_up_for: None,
            floors: BTreeMap::new(),
            replay: ReplayState::Running,
            is_below_floors: false,
            is_locked_out: false,
            logical_slots: None,
            logical_mode: None,
            may_sync_slots: false,
            slots_uncopied_since: None,
            lists_halt: true,
            is_halt_verified: false,
        }
    }
}

/// The facts, shared by the acts and `PostgresProbe`. The lock is never held across an await.
#[derive(Debug)]
pub(crate) struct SharedServerFacts(Mutex<ServerFacts>);

impl Default for SharedServerFacts {
    fn default() -> Self {
        Self(Mutex::new(ServerFacts::of_run(0)))
    }
}

impl SharedServerFacts {
    pub(crate) fn get(&self) -> ServerFacts {
        self.0.lock().clone()
    }

    /// Reads the gate's state from `pg_hba.conf`, for an agent that restarted while PostgreSQL kept running.
    pub(crate) fn adopt_running_server(&self, hba: &str) {
        let open = hba.lines().any(|line| line.trim() == "hostssl all all all scram-sha-256");
        self.update(|facts| facts.gate = if open { Gate::Open } else { Gate::Closed });
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut ServerFacts)) {
        change(&mut self.0.lock());
    }

    /// Call this before PostgreSQL starts and after it has ended.
    pub(crate) fn reset(&self) {
        let mut facts = self.0.lock();
        *facts = ServerFacts::of_run(facts.run + 1);
    }

    /// Marks the server as stopping until the returned guard is dropped.
    pub(crate) fn mark_stopping(&self) -> StoppingMark<'_> {
        self.update(|facts| facts.stopping = true);
        StoppingMark(self)
    }
}

/// Drop this guard when the stop has ended or was cancelled, so that `PostgresProbe` reports the real state.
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
    fn the_stopping_mark_ends_with_its_guard_or_its_run() {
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
