//! Lists the rules outside the crate `ha` that a mutation can switch off. All are on by default.

/// Switches for the rules that the driver, the operator or PostgreSQL enforce. `ha::Rules` has the switches
/// for the rules in `ha::decide`.
#[derive(Debug, Clone, Copy)]
#[allow(clippy::struct_excessive_bools, reason = "a list of switches, one per rule, each named")]
pub struct WorldRules {
    /// A standby stops streaming before it reports its seal (I2).
    pub seal_stops_stream: bool,
    /// A seal is on disk before it is reported (I3).
    pub seal_durable: bool,
    /// The API server accepts a write of the record only if the write expects the current version.
    pub compare_and_swap: bool,
    /// The new electorate's `synchronous_standby_names` are in effect before the promotion (I7).
    pub names_before_promotion: bool,
    /// The agent relies on a new `synchronous_standby_names` only once every PostgreSQL process uses it (P5).
    pub names_surely_in_force: bool,
    /// A standby flushes before it acknowledges.
    pub flush_before_reply: bool,
    /// A cancel does not end a commit's wait for standbys (S11).
    pub commit_guard: bool,
    /// Members get `whenShort: block` unless the user has chosen `continue` (S11).
    pub block_by_default: bool,
    /// A new volume has a new incarnation (I3).
    pub new_incarnation: bool,
    /// The agent finds the end of a standby's WAL by reading the WAL. It cannot rely on the replay position,
    /// because PostgreSQL's startup process can sleep while WAL is still unread (P8).
    pub measure_end: bool,
    /// The agent writes timeline history files before a promotion, so that PostgreSQL chooses the timeline
    /// that the record names (P11).
    pub plant_timelines: bool,
    /// The history files of `plant_timelines` are removed if the promotion does not complete (P11).
    pub remove_planted: bool,
    /// A member that has no fence token creates `standby.signal` before every start (P24).
    pub signal_before_start: bool,
    /// The gate is closed before every start and every promotion (P6, P21).
    pub close_gate: bool,
    /// Every process of the previous PostgreSQL server has ended before a new server starts (P7).
    pub end_every_process: bool,
    /// A compare-and-swap expects the version of the record on which the decision was based.
    pub snapshot_version: bool,
    /// A leader of an older epoch cannot change the write route, the EndpointSlice of `pgwrite` (S5).
    pub route_guard: bool,
    /// Before a rewind begins, the promise file marks the copy as being rewound (§4 step 10).
    pub mark_rewinding: bool,
    /// `restore_command` is cleared before a promotion (§4 step 6).
    pub strip_restore: bool,
    /// Deadlines use `CLOCK_BOOTTIME`, which cannot be set (§5).
    pub boottime: bool,
    /// The kubelet kills a container whose PID 1 does not answer (§5).
    pub liveness_probe: bool,
    /// In asynchronous mode, it does so before another member can take over (§5).
    pub quick_probe_in_async: bool,
    /// The operator empties the write route only if the route has not changed since the operator read it
    /// (K3).
    pub route_compare: bool,
    /// The operator discards a member's volume only when no electorate names the member (K14, S6).
    pub give_up_spare_only: bool,
    /// The operator reads the record once more before it discards a volume (K14, S6).
    pub give_up_rereads: bool,
    /// The operator asks the leader for its record before it discards a volume (K14, S6).
    pub give_up_asks_leader: bool,
    /// A lost record is restored only after every member has reported its stored copy of the record (§2).
    pub rebuild_with_all: bool,
    /// A member reports its stored copy of the record only if it has itself seen that the record is lost, and
    /// if none of its swaps is pending (§2).
    pub rebuild_closed: bool,
    /// The operator creates an empty Lease before it asks the members about a lost record, and restores the
    /// record only into that same Lease (§2).
    pub rebuild_in_place: bool,
    /// A leader stores a record on disk before it sets the matching `synchronous_standby_names` (§2, I9).
    pub keep_before_names: bool,
    /// If a standby accepts no connections, the agent reads the standby's state from its files (P29).
    pub act_without_session: bool,
    /// A member of an electorate keeps its old data until the new clone is complete (S6).
    pub keep_counted_copies: bool,
    /// WAL from the archive is placed only while no seal forbids following the leader (I2).
    pub fetch_only_unsealed: bool,
    /// WAL from the archive makes the measured end of the log unknown (I2).
    pub fetch_forgets_end: bool,
    /// Only a member that no electorate names restores a backup (I4).
    pub restore_only_unnamed: bool,
    /// A passive member streams under an application name that `synchronous_standby_names` never lists (§9).
    pub passive_name: bool,
    /// A shadow keeps its delay when its volume is nearly full (§9).
    pub delay_when_full: bool,
    /// Decoding waits for the slots of all standby names (§10).
    pub list_all_slots: bool,
    /// A change of the names ends a consumer whose list lacks a quorum of the new one (§10).
    pub end_stale_consumers: bool,
    /// Decoding stays halted while a member clones (§10).
    pub halt_for_clones: bool,
    /// A leader makes a blocker for a lost slot before its gate opens (§10).
    pub block_lost_slots: bool,
    /// A closed gate keeps subscriptions from connecting (§10).
    pub gate_subscriptions: bool,
    /// A standby checks the record at which its replay stands (§12).
    pub check_standing_replay: bool,
    /// A standby with damaged WAL seals with the true end of its log (§12).
    pub seal_true_end: bool,
    /// A promotion waits until replay has reached the elected position (§12).
    pub replay_before_promotion: bool,
    /// A copy with damaged pages stays until its clone is complete (§12).
    pub keep_damaged_copy: bool,
    /// A member announces its newest copy of the record, even if the Lease is older (§12).
    pub announce_newest_copy: bool,
    /// The operator deletes the Lease of a restored etcd, and rebuilds it (§12).
    pub delete_outdated_record: bool,
}

impl Default for WorldRules {
    fn default() -> Self {
        Self {
            seal_stops_stream: true,
            seal_durable: true,
            compare_and_swap: true,
            names_before_promotion: true,
            names_surely_in_force: true,
            flush_before_reply: true,
            commit_guard: true,
            block_by_default: true,
            new_incarnation: true,
            measure_end: true,
            plant_timelines: true,
            remove_planted: true,
            signal_before_start: true,
            close_gate: true,
            end_every_process: true,
            snapshot_version: true,
            route_guard: true,
            mark_rewinding: true,
            strip_restore: true,
            boottime: true,
            liveness_probe: true,
            quick_probe_in_async: true,
            route_compare: true,
            give_up_spare_only: true,
            give_up_rereads: true,
            give_up_asks_leader: true,
            rebuild_with_all: true,
            rebuild_closed: true,
            rebuild_in_place: true,
            keep_before_names: true,
            act_without_session: true,
            keep_counted_copies: true,
            fetch_only_unsealed: true,
            fetch_forgets_end: true,
            restore_only_unnamed: true,
            passive_name: true,
            delay_when_full: true,
            list_all_slots: true,
            end_stale_consumers: true,
            halt_for_clones: true,
            block_lost_slots: true,
            gate_subscriptions: true,
            check_standing_replay: true,
            seal_true_end: true,
            replay_before_promotion: true,
            keep_damaged_copy: true,
            announce_newest_copy: true,
            delete_outdated_record: true,
        }
    }
}
