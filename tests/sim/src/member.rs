//! One simulated member: a volume, which survives restarts, and a pod with supervisor, agent and PostgreSQL.
//!
//! **Clocks.** Each member has a `CLOCK_BOOTTIME` that never goes back, with its own offset and a rate of 0.9
//! to 1.1. This clock keeps running while the node is suspended, but stands still while the virtual machine
//! is paused (`World::thaw`). Only quorum mode tolerates such a pause (§1.2). Members have no wall clock,
//! because no decision uses one. Only under the mutation `wall-clock` can a fault make `CLOCK_BOOTTIME` jump
//! forward or back, as a wall clock would.

use std::collections::{BTreeMap, BTreeSet};

use ha::{
    Boot, Decision, Epoch, Gate, Incarnation, Instant, MemberId, MemberName, Memory, Names, Peer, Position,
    Promise, Record, Role, ServerActionKind, Settings, Swap, Upstream,
};

use crate::api_server::Hidden;
use crate::faults::disks::{Disk, driver::VolumeDriver};
use crate::logical::slots::{Decoding, Slot};
use crate::major_upgrade::directories::Conversion;
use crate::major_upgrade::driver::UpgradeDriver;
use crate::pools::shadow::Receiver;
use crate::wal::Wal;

#[derive(Debug, Clone, Default)]
#[allow(clippy::struct_excessive_bools, reason = "each is a file or a state of its own")]
pub struct Data {
    pub wal: Wal,
    /// The control file's timeline.
    pub control: u32,
    /// The last shutdown was clean.
    pub clean: bool,
    pub was_standby: bool,
    /// After a clone or a rewind, the directory is consistent only once its log reaches this position.
    pub consistent_at: usize,
    /// Roles and the first database exist.
    pub provisioned: bool,
    /// A rewind did not finish, so a server that starts on this directory serves torn pages (P22).
    pub torn: bool,
    /// `standby.signal` exists.
    pub signal: bool,
    /// The `hba_file` admits clients.
    pub gate_open: bool,
    /// Set by a rewind: the timeline of the last checkpoint that this copy shares with the rewind's source.
    /// The next start begins at that checkpoint and writes this timeline to the control file.
    pub backup_label: Option<u32>,
    /// How long the checkpoint after a promotion takes, if a scripted scenario sets this delay (P22).
    pub late_checkpoint: Option<u64>,
    /// Timeline history files that the agent wrote to make a promotion skip these timelines (P11).
    pub planted: BTreeSet<u32>,
    /// How many WAL records were removed from the beginning of the log. No standby can stream them any more.
    pub begins: usize,
    /// A rewind needed WAL that was removed, so PostgreSQL finds no checkpoint to start from.
    pub unstartable: bool,
    /// The log that a shadow has received, from its very beginning. `wal` is the part that was released.
    pub spool: Option<Wal>,
    pub slot: Option<Slot>,
    /// The number of major upgrades behind this directory.
    pub major: u16,
    /// The position of the last restartpoint that an upgrade has asked for. Replay never falls behind it.
    pub restartpoint: usize,
    /// `pg_upgrade` has renamed the control file.
    pub disabled: bool,
    /// Set if a damaged record follows this position.
    pub readable_end: Option<usize>,
    /// The log has lost records whose changes are in the data files.
    pub has_newer_pages: bool,
}

#[derive(Debug, Clone, Default)]
pub struct StandbyState {
    /// `primary_conninfo`.
    pub upstream: Option<Upstream>,
    /// Counts the changes of `upstream`.
    pub upstreams: u64,
    pub conn: Option<u64>,
    /// How far the standby has received WAL since this start of PostgreSQL.
    pub received: Option<usize>,
    pub received_at: Option<u64>,
    /// When the driver last searched for the end of the log.
    pub measured_at: u64,
    /// The end of the log, once found.
    pub end: Option<Position>,
    /// The new timeline and `synchronous_standby_names` of a running promotion.
    pub promoting: Option<(u32, Names)>,
    /// The standby accepts no connections until this time, because a transaction with more than 64
    /// subtransactions is open on the leader (P29).
    pub silent_until: u64,
    /// Replay stalls until this time, at this position. This models a recovery conflict, a restart or a slow
    /// disk (P8).
    pub stall: Option<(u64, usize)>,
    /// The archive has failed to continue the log in this run of PostgreSQL.
    pub is_beyond_archive: bool,
    /// The leader of the last fetch. A transfer outlives its act, so one more file arrives after the next seal.
    pub late_fetch: Option<Upstream>,
}

impl StandbyState {
    pub fn is_paused(&self) -> bool {
        self.stall.is_some_and(|(until, _)| until == u64::MAX)
    }
}

/// A walsender as its primary sees it.
#[derive(Debug, Clone)]
pub struct Sender {
    pub conn: u64,
    /// The last flush position that the standby reported.
    pub flushed: Option<usize>,
    /// The standby is passive. Only a mutation lets the primary take it for one of its standbys.
    pub passive: bool,
}

#[derive(Debug, Clone)]
pub struct PrimaryState {
    pub timeline: u32,
    /// The end of the first WAL record that this run of the server wrote as a primary.
    pub first: usize,
    /// The `synchronous_standby_names` in effect. During a change, this is the old value.
    pub names: Names,
    /// During a change of `synchronous_standby_names`, the new value, which some processes already use.
    pub next_names: Option<Names>,
    /// Counts the changes of `synchronous_standby_names`.
    pub changes: u64,
    pub gate: Gate,
    /// The next transaction id, once the driver has read it.
    pub fence_xid: Option<u64>,
    /// When the driver will have read `fence_xid`.
    pub fence_read_at: u64,
    pub senders: BTreeMap<Incarnation, Sender>,
    /// The members that have a replication slot.
    pub prepared: BTreeSet<Incarnation>,
    /// The end positions of the commits that wait for standbys.
    pub waiting: BTreeSet<usize>,
    /// Clients can read everything up to this position. Cancelling a wait for standbys does not advance it.
    pub visible: usize,
    /// A fast shutdown is under way.
    pub stopping: bool,
    /// The epoch in which this server became a primary, according to the member's promise. The simulator
    /// checks with it that an old primary stops acknowledging commits before a new one starts (A1).
    pub epoch: Epoch,
    pub decoding: Decoding,
}

#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "most members are standbys")]
pub enum PostgresState {
    Down,
    /// Holds the `synchronous_standby_names` if the agent asked for a primary, and `None` for a standby.
    Starting(Option<Names>),
    Standby(StandbyState),
    Primary(Box<PrimaryState>),
}

/// A swap that is waiting for its response.
#[derive(Debug, Clone)]
pub struct Pending {
    /// The id of the request, or [`Self::UNKNOWN`].
    pub id: u64,
    pub swap: Swap,
}

impl Pending {
    /// The `id` of a swap whose outcome is unknown until the next read of the record.
    pub(crate) const UNKNOWN: u64 = 0;
}

#[derive(Debug, Clone)]
pub struct SeenRecord {
    pub record: Record,
    pub version: u64,
    /// When the agent sent the latest read request that returned this version, by the member's clock.
    pub confirmed_at: Instant,
    /// When the agent first saw this version, by the member's clock.
    pub changed_at: Instant,
}

/// An action that blocks all other actions of its agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LongAct {
    Initdb,
    Clone,
    Rewind,
    Promotion,
    Stop,
}

impl LongAct {
    pub fn name(self) -> &'static str {
        match self {
            Self::Initdb => "initdb",
            Self::Clone => "clone",
            Self::Rewind => "rewind",
            Self::Promotion => "promotion",
            Self::Stop => "stop",
        }
    }
}

/// An action that can run beside others, but not twice at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShortAct {
    Server(ServerActionKind),
    Publish,
    Label,
}

#[derive(Debug)]
pub struct Agent {
    /// Identifies this run of the agent. Not the protocol's "life", which is a run of the supervisor.
    pub life: u64,
    pub memory: Memory,
    pub known: Option<SeenRecord>,
    /// The disk is slow, and the agent is still saving its copy of the newest record in the promise file.
    pub keeping: bool,
    /// Why the record cannot be read.
    pub hidden: Option<Hidden>,
    /// The id of the latest request that found no readable record. Late answers to earlier ones are ignored.
    pub hidden_by: u64,
    /// The time of the agent's last decision, and its knowledge of the record at that time. The operator
    /// rebuilds a lost record from what the agents knew.
    pub kept: Option<(u64, ha::Kept)>,
    /// The decision log, if `World::logs` is set.
    pub log: Option<String>,
    /// When the latest decision that `World::wake_agent` scheduled is due.
    pub wakeup_at: u64,
    pub peers: BTreeMap<MemberName, Peer>,
    /// The epoch and boot in the write Service's EndpointSlice, as last read. The outer `None` means that the
    /// agent has not read the EndpointSlice yet.
    pub route: Option<Option<(Epoch, Boot)>>,
    pub pending: Option<Pending>,
    pub busy: Option<LongAct>,
    pub doing: BTreeSet<ShortAct>,
    /// The `synchronous_standby_names` that the agent ordered last. An earlier order for another value has no
    /// effect if it finishes late.
    pub names_ordered: Option<Names>,
    pub decision: Decision,
    /// When the checkpoints for the current request to leave end, by the world's clock.
    pub checkpoints_end_at: Option<u64>,
    /// When the agent last sent its state to its peers, by the world's clock.
    pub announced: u64,
    /// When the agent last requested the record, by the world's clock. Setting it to 0 forces a read.
    pub asked: u64,
    /// Until this world time, a newly started agent does not know the state of a running PostgreSQL.
    pub first_answer_at: u64,
    /// The time of the next periodic decision. Stored so that the decision is not scheduled twice.
    pub next_tick: u64,
    pub receiver: Option<Receiver>,
    pub upgrade: UpgradeDriver,
    pub volume: VolumeDriver,
}

impl Agent {
    /// If the pending swap has this `id`, marks its outcome as unknown, forces a read, and returns true.
    pub(crate) fn lose_outcome_of(&mut self, id: u64) -> bool {
        let Some(pending) = self.pending.as_mut().filter(|pending| pending.id == id) else { return false };
        pending.id = Pending::UNKNOWN;
        self.asked = 0;
        true
    }

    /// Drops the actions for a PostgreSQL that has died, so that they do not affect the next server to start.
    pub(crate) fn cancel_server_actions(&mut self) {
        if matches!(self.busy, Some(LongAct::Promotion | LongAct::Stop)) {
            self.busy = None;
        }
        self.doing.clear();
        self.names_ordered = None;
    }
}

#[derive(Debug)]
pub struct Pod {
    /// Identifies this run of the supervisor.
    pub boot: Boot,
    pub agent: Option<Agent>,
    /// When the agent was last alive. The supervisor kills PostgreSQL if that was too long ago.
    ///
    /// `u64::MAX` marks a `Pod` that is not a real pod. When backends outlive their postmaster, the simulator
    /// moves them into an extra `Pod`, which no supervisor watches (`zombie.rs`).
    pub beat: u64,
    /// Identifies this run of PostgreSQL.
    pub pg: u64,
    pub state: PostgresState,
    pub terminating: bool,
    /// In asynchronous mode, when the leader's lease began. The agent reports this time to the supervisor.
    pub lease_from: Option<ha::Instant>,
    pub role: Role,
    /// The major of the container's programs.
    pub major: u16,
}

#[derive(Debug)]
pub struct Member {
    pub name: MemberName,
    pub promise: Promise,
    pub data: Option<Data>,
    pub conversion: Option<Conversion>,
    pub pod: Option<Pod>,
    /// The agent is frozen until this time.
    pub agent_frozen: u64,
    /// The supervisor hangs until this time.
    pub supervisor_frozen: u64,
    /// PostgreSQL is frozen until this time.
    pub pg_frozen: u64,
    /// Until this time, PostgreSQL serves open sessions but answers no new connection, not even the agent's.
    /// This models a catalog lock or a hung postmaster.
    pub unanswered_until: u64,
    /// The disk is full until this time.
    pub full_until: u64,
    pub disk: Disk,
    /// When the member last resumed from a freeze.
    pub thawed: u64,
    /// The settings that have reached this member.
    pub settings: Settings,
    /// The version of `settings`. Older settings that arrive late are ignored.
    pub settings_version: u64,
    /// The PersistentVolumeClaim was deleted, so the volume disappears when the pod ends.
    pub claim_deleted: bool,
    /// When the node disappeared, together with the volume (K14).
    pub node_gone: Option<u64>,
    /// The node on which the pod runs or ran last.
    pub node: u64,
    /// The simulator's own id of the volume. Used to check that no two volumes share an incarnation (I10).
    pub volume: u64,
    /// True if this is not a real member, but an old server that runs beside its replacement (`zombie.rs`).
    pub zombie: bool,
    /// The clock's offset in nanoseconds.
    pub offset: u64,
    /// The clock's rate in thousandths.
    pub rate: u64,
}

impl Member {
    pub fn node_name(&self) -> String {
        format!("node-{}", self.node)
    }

    pub fn id(&self) -> MemberId {
        MemberId { name: self.name.clone(), incarnation: self.promise.incarnation }
    }

    /// The member's own `CLOCK_BOOTTIME` at the world time `now`.
    pub fn clock(&self, now: u64) -> Instant {
        Instant(self.offset + now / 1000 * self.rate)
    }

    /// The world time at which the member's clock shows `at`.
    pub fn world_time(&self, at: Instant) -> u64 {
        at.0.saturating_sub(self.offset) / self.rate.max(1) * 1000 + 1000
    }

    pub fn replayed(&self, now: u64) -> usize {
        let flushed = self.data.as_ref().map_or(0, |data| data.readable_end.unwrap_or(data.wal.flushed));
        match self.standby().and_then(|standby| standby.stall) {
            Some((until, at)) if now < until => at.min(flushed),
            _ => flushed,
        }
    }

    pub fn primary(&self) -> Option<&PrimaryState> {
        match &self.pod.as_ref()?.state {
            PostgresState::Primary(primary) => Some(primary),
            _ => None,
        }
    }

    pub fn primary_mut(&mut self) -> Option<&mut PrimaryState> {
        match &mut self.pod.as_mut()?.state {
            PostgresState::Primary(primary) => Some(primary),
            _ => None,
        }
    }

    pub fn standby(&self) -> Option<&StandbyState> {
        match &self.pod.as_ref()?.state {
            PostgresState::Standby(standby) => Some(standby),
            _ => None,
        }
    }

    pub fn standby_mut(&mut self) -> Option<&mut StandbyState> {
        match &mut self.pod.as_mut()?.state {
            PostgresState::Standby(standby) => Some(standby),
            _ => None,
        }
    }

    pub fn boot(&self) -> Option<Boot> {
        self.pod.as_ref().map(|pod| pod.boot)
    }

    /// The role of the running pod. Without a pod, the member counts as regular.
    pub fn role(&self) -> Role {
        self.pod.as_ref().map_or(Role::Regular, |pod| pod.role)
    }

    pub fn has_open_gate(&self) -> bool {
        self.primary().is_some_and(|primary| primary.gate == Gate::Open)
    }

    pub fn agent(&self) -> Option<&Agent> {
        self.pod.as_ref()?.agent.as_ref()
    }

    /// Returns `None` if the agent with this `life` has ended.
    pub fn agent_mut(&mut self, life: u64) -> Option<&mut Agent> {
        self.pod.as_mut()?.agent.as_mut().filter(|agent| agent.life == life)
    }

    pub fn agent_life(&self) -> Option<u64> {
        Some(self.agent()?.life)
    }

    pub(crate) fn known_record(&self) -> Option<&Record> {
        Some(&self.agent()?.known.as_ref()?.record)
    }

    pub(crate) fn keep_record(&mut self, record: &Record) {
        if let Some(boot) = self.boot() {
            let id = self.id();
            self.promise.keep(record, &id, boot);
        }
    }

    pub fn pg_life(&self) -> Option<u64> {
        self.pod.as_ref().map(|pod| pod.pg)
    }
}
