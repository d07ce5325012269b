//! One member: a volume, which survives, and a pod with supervisor, agent and PostgreSQL, which does not.
//!
//! **Clocks.** Each member has a `CLOCK_BOOTTIME` with an offset of its own and a rate of 0.9 to 1.1. It never
//! goes back. After a machine was suspended, its clock is ahead of what its processes remember. After a virtual
//! machine was paused, its clock continues where it stood ([`World::thaw`](crate::world::World)), which only
//! quorum mode allows (§1.2). There is no wall clock, because nothing uses it: `decide` gets the time as an
//! argument, the agent reads `CLOCK_BOOTTIME`, and wall times in records and logs are for people. So a step of
//! it (fault `clock`) changes nothing. The mutation `wall-clock` shows what would happen if a deadline depended
//! on it.

use std::collections::{BTreeMap, BTreeSet};

use ha::{
    Boot, Decision, Epoch, Gate, Incarnation, Instant, MemberId, MemberName, Memory, Names, Peer, Position,
    Promise, Record, ServerActionKind, Settings, Swap, Upstream,
};

use crate::api_server::Hidden;
use crate::wal::Wal;

/// The content of a data directory.
#[derive(Debug, Clone, Default)]
#[allow(clippy::struct_excessive_bools, reason = "each is a file or a state of its own")]
pub struct Data {
    pub wal: Wal,
    /// The control file's timeline.
    pub control: u32,
    /// Stopped cleanly.
    pub clean: bool,
    /// It was a standby when it last ran.
    pub was_standby: bool,
    /// After a clone or a rewind, it is consistent only when its log reaches this end.
    pub consistent_at: usize,
    /// Roles and the first database exist.
    pub provisioned: bool,
    /// A rewind did not finish, so a server that starts on it serves torn pages (P22).
    pub torn: bool,
    /// `standby.signal` is there.
    pub signal: bool,
    /// The `hba_file` admits clients.
    pub gate_open: bool,
    /// The timeline of the last common checkpoint. The start after a rewind begins there, and the control file
    /// shows it from then on.
    pub backup_label: Option<u32>,
    /// How long the checkpoint after a promotion takes, if a scenario says so (P22).
    pub late_checkpoint: Option<u64>,
    /// Timeline history files without a timeline behind them (P11).
    pub planted: BTreeSet<u32>,
    /// How many records at the beginning of the log were removed, so that nobody can get them here.
    pub begins: usize,
    /// A rewind needed WAL that was removed, so PostgreSQL finds no checkpoint to start from.
    pub unstartable: bool,
}

/// A hot standby.
#[derive(Debug, Clone, Default)]
pub struct StandbyState {
    /// `primary_conninfo`.
    pub upstream: Option<Upstream>,
    /// Counts the changes of `upstream`.
    pub upstreams: u64,
    pub conn: Option<u64>,
    /// How far it has received since this start of PostgreSQL.
    pub received: Option<usize>,
    /// When `received` last grew.
    pub received_at: Option<u64>,
    /// When the driver last searched for the end of its log.
    pub measured_at: u64,
    /// The end of its log, once found.
    pub end: Option<Position>,
    /// The timeline and the names of a promotion that runs.
    pub promoting: Option<(u32, Names)>,
    /// It accepts no connections until then, because a transaction with more than 64 subtransactions is open on
    /// the leader (P29).
    pub silent_until: u64,
    /// Replay stands still until then, at this end, because of a conflict, a restart or a slow disk (P8).
    pub stall: Option<(u64, usize)>,
}

impl StandbyState {
    /// Whether replay is paused: it stands still until somebody lets it go on.
    pub fn is_paused(&self) -> bool {
        self.stall.is_some_and(|(until, _)| until == u64::MAX)
    }
}

/// A walsender as its primary sees it.
#[derive(Debug, Clone)]
pub struct Sender {
    pub conn: u64,
    /// The last flush position that arrived.
    pub flushed: Option<usize>,
}

/// A server out of recovery.
#[derive(Debug, Clone)]
pub struct PrimaryState {
    pub timeline: u32,
    /// The end of this start's first record.
    pub first: usize,
    /// Names in force with every process, or on the way out.
    pub names: Names,
    /// Names on the way in: some processes use them already.
    pub next_names: Option<Names>,
    /// Counts the changes of the names.
    pub changes: u64,
    pub gate: Gate,
    /// The next transaction id, once it was read.
    pub fence_xid: Option<u64>,
    /// When the driver has read `fence_xid`.
    pub fence_read_at: u64,
    /// Streams by incarnation.
    pub senders: BTreeMap<Incarnation, Sender>,
    /// Slots made.
    pub prepared: BTreeSet<Incarnation>,
    /// The end positions of the commits that wait for standbys.
    pub waiting: BTreeSet<usize>,
    /// What a client can see without a cancelled wait: everything up to here.
    pub visible: usize,
    /// A fast stop is under way.
    pub stopping: bool,
    /// The epoch that the agent knew when it last let this server lead; used for the trace and A1.
    pub epoch: Epoch,
}

/// What Postgres does.
#[derive(Debug, Clone)]
pub enum State {
    /// Not running.
    Down,
    /// Starting; with the names if it starts as a primary.
    Starting(Option<Names>),
    /// In recovery.
    Standby(StandbyState),
    /// Out of recovery.
    Primary(Box<PrimaryState>),
}

/// A swap whose outcome is awaited.
#[derive(Debug, Clone)]
pub struct Pending {
    pub id: u64,
    pub swap: Swap,
}

/// The record as an agent knows it.
#[derive(Debug, Clone)]
pub struct Known {
    pub record: Record,
    pub version: u64,
    /// By the member's clock.
    pub confirmed_at: Instant,
    /// By the member's clock.
    pub changed_at: Instant,
}

/// What keeps an agent from doing anything else.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LongAct {
    Initdb,
    Clone,
    Rewind,
    Promotion,
    Stop,
}

impl LongAct {
    /// Its name in the agent's view.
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

/// What an agent does beside other things, but never twice at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShortAct {
    /// An action on its PostgreSQL.
    Server(ServerActionKind),
    /// Writing the route.
    Publish,
    /// Labelling a pod.
    Label,
}

/// A running agent.
#[derive(Debug)]
pub struct Agent {
    pub life: u64,
    /// What `decide` remembers.
    pub memory: Memory,
    pub known: Option<Known>,
    /// A slow disk is still writing the newest record to the promise.
    pub keeping: bool,
    /// Why the record cannot be read.
    pub hidden: Option<Hidden>,
    /// The newest read that found the record unreadable.
    pub hidden_by: u64,
    /// The time of its newest turn, and what that turn answers about a lost record, if anything.
    pub kept: Option<(u64, ha::Kept)>,
    /// Its decision log, when somebody wants it.
    pub log: Option<String>,
    /// When a turn is planned because something changed.
    pub nudged: u64,
    pub peers: BTreeMap<MemberName, Peer>,
    /// The route as read last.
    pub route: Option<Option<(Epoch, Boot)>>,
    /// A swap under way.
    pub pending: Option<Pending>,
    /// The long act that is under way: the agent begins nothing beside it.
    pub busy: Option<LongAct>,
    /// Short acts under way, not to be begun again.
    pub doing: BTreeSet<ShortAct>,
    /// The names that were ordered last. An older order that is still under way has no effect.
    pub names_ordered: Option<Names>,
    pub decision: Decision,
    /// When it last sent an announcement, by the world's clock.
    pub announced: u64,
    /// When the record was last asked for, by the world's clock.
    pub asked: u64,
    /// When it first got an answer from a PostgreSQL that it found running, by the world's clock.
    pub looked: u64,
    /// When the next turn is scheduled; prevents scheduling a second one.
    pub next_tick: u64,
}

/// A running pod.
#[derive(Debug)]
pub struct Pod {
    /// Unique: life of the supervisor.
    pub boot: Boot,
    /// Its agent, when it runs.
    pub agent: Option<Agent>,
    /// When the agent was last alive.
    pub beat: u64,
    /// The life of Postgres.
    pub pg: u64,
    /// What Postgres does.
    pub state: State,
    pub terminating: bool,
    /// When the agent's lease began, as the supervisor was told.
    pub lease_from: Option<ha::Instant>,
}

#[derive(Debug)]
pub struct Member {
    pub name: MemberName,
    pub promise: Promise,
    pub data: Option<Data>,
    /// Its pod, when it runs.
    pub pod: Option<Pod>,
    /// The agent is frozen until then.
    pub agent_frozen: u64,
    /// PID 1 hangs until then.
    pub supervisor_frozen: u64,
    /// Postgres is frozen until then.
    pub pg_frozen: u64,
    /// Until then its PostgreSQL serves existing connections, but answers no new one, not even the agent's: a
    /// lock on a catalogue, or a hanging postmaster.
    pub unanswered_until: u64,
    /// Nothing can be written to its disk until then.
    pub full_until: u64,
    /// When it last thawed.
    pub thawed: u64,
    /// The settings that it knows.
    pub settings: Settings,
    /// The version of the object with these settings.
    pub settings_version: u64,
    /// Somebody has deleted its claim: the volume goes when the pod does.
    pub claim_deleted: bool,
    /// Since when its node is gone, and its volume with it until the node returns (K14).
    pub node_gone: Option<u64>,
    /// Where its pod runs, or ran last.
    pub node: u64,
    /// The identity of its volume, whatever is written on it.
    pub volume: u64,
    /// This is a zombie: an old process of another member that nobody has ended yet (§2).
    pub zombie: bool,
    /// The clock's offset in nanoseconds.
    pub offset: u64,
    /// The clock's rate in thousandths.
    pub rate: u64,
}

impl Member {
    /// Its identity now.
    pub fn id(&self) -> MemberId {
        MemberId { name: self.name.clone(), incarnation: self.promise.incarnation }
    }

    /// The member's own `CLOCK_BOOTTIME` at a time of the world.
    pub fn clock(&self, now: u64) -> Instant {
        Instant(self.offset + now / 1000 * self.rate)
    }

    /// The time of the world at which the member's clock shows this.
    pub fn world_time(&self, at: Instant) -> u64 {
        at.0.saturating_sub(self.offset) / self.rate.max(1) * 1000 + 1000
    }

    /// What its Postgres has replayed, when it recovers.
    pub fn replayed(&self, now: u64) -> usize {
        let flushed = self.data.as_ref().map_or(0, |data| data.wal.flushed);
        match self.standby().and_then(|standby| standby.stall) {
            Some((until, at)) if now < until => at.min(flushed),
            _ => flushed,
        }
    }

    pub fn primary(&self) -> Option<&PrimaryState> {
        match &self.pod.as_ref()?.state {
            State::Primary(primary) => Some(primary),
            _ => None,
        }
    }

    pub fn primary_mut(&mut self) -> Option<&mut PrimaryState> {
        match &mut self.pod.as_mut()?.state {
            State::Primary(primary) => Some(primary),
            _ => None,
        }
    }

    pub fn standby(&self) -> Option<&StandbyState> {
        match &self.pod.as_ref()?.state {
            State::Standby(standby) => Some(standby),
            _ => None,
        }
    }

    pub fn standby_mut(&mut self) -> Option<&mut StandbyState> {
        match &mut self.pod.as_mut()?.state {
            State::Standby(standby) => Some(standby),
            _ => None,
        }
    }

    /// Its agent, if it is still this life.
    pub fn agent_mut(&mut self, life: u64) -> Option<&mut Agent> {
        self.pod.as_mut()?.agent.as_mut().filter(|agent| agent.life == life)
    }

    pub fn agent_life(&self) -> Option<u64> {
        Some(self.pod.as_ref()?.agent.as_ref()?.life)
    }

    pub fn pg_life(&self) -> Option<u64> {
        self.pod.as_ref().map(|pod| pod.pg)
    }
}
