//! The events of a simulated cluster, and their queue.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::rc::Rc;

use ha::{
    Announcement, Boot, Epoch, Incarnation, Instant, MemberName, Names, Record, ServerAction, Settings,
};

use crate::api_server::{AgentRequest, Response};
use crate::faults::Heal;
use crate::faults::triggered::FollowUp;
use crate::lost_record::Rebuild;
use crate::wal::SimWalRecord;

/// `m` is the index of a member. The fields `agent`, `pg` and `pod` identify one run of its agent, PostgreSQL
/// or pod. The event has no effect if that run has ended. `conn` identifies a replication connection.
#[derive(Debug, Clone)]
pub enum Event {
    /// An agent runs one iteration of its main loop.
    Tick {
        m: usize,
        agent: u64,
    },
    /// An announcement arrives at member `to`.
    Announce {
        to: usize,
        said: Rc<Announcement>,
    },
    /// A connection to a peer was refused.
    Refused {
        m: usize,
        agent: u64,
        peer: MemberName,
    },
    /// A walreceiver tries to connect.
    Connect {
        m: usize,
        pg: u64,
    },
    /// WAL arrives at a standby.
    Wal {
        conn: u64,
        start: usize,
        records: Vec<SimWalRecord>,
    },
    /// A standby has finished flushing WAL.
    StandbyFlush {
        m: usize,
        pg: u64,
        conn: u64,
        to: usize,
    },
    /// A walreceiver exits. Its standby was told to stop streaming some time ago.
    Hangup {
        conn: u64,
    },
    /// A standby's reply arrives at its primary.
    Reply {
        conn: u64,
        flushed: usize,
    },
    /// Each end of a replication connection checks that the other end is still reachable.
    Keepalive {
        conn: u64,
    },
    /// A primary has finished flushing WAL.
    PrimaryFlush {
        m: usize,
        pg: u64,
        to: usize,
    },
    Started {
        m: usize,
        pg: u64,
    },
    /// A promotion's end-of-recovery record is written.
    Promoted {
        m: usize,
        pg: u64,
    },
    /// The checkpoint after a promotion is done.
    Checkpointed {
        m: usize,
        pg: u64,
        timeline: u32,
    },
    /// A promotion has written its timeline history files and `synchronous_standby_names`.
    PromoteStep {
        m: usize,
        agent: u64,
        timeline: u32,
        names: Names,
    },
    /// A promotion has removed `standby.signal` (P24).
    SignalRemoved {
        m: usize,
        pg: u64,
    },
    /// A client cancels a commit that is waiting for standbys (P2).
    Cancel {
        m: usize,
        pg: u64,
        at: usize,
    },
    /// A client reads from any primary whose gate is open.
    ClientRead,
    /// This version of the settings reaches a member.
    Wishes {
        m: usize,
        version: u64,
        settings: Rc<Settings>,
    },
    /// The operator process with the id `copy` reconciles. With `again`, it also schedules its next run.
    Reconcile {
        copy: u64,
        again: bool,
    },
    /// An operator process empties the write Service's EndpointSlice, if the slice still equals `seen` (K3).
    EmptyRoute {
        seen: (Epoch, Boot),
    },
    /// An operator process discards a member's volume. This takes two events. The first checks that the
    /// record still equals `seen`. The second has `seen: None` and deletes the PersistentVolumeClaim (K14).
    GiveUp {
        m: usize,
        incarnation: Incarnation,
        seen: Option<Rc<Record>>,
    },
    /// A step in restoring a lost record.
    Rebuild(Rebuild),
    /// A delayed disk write completes: the member has now stored its copy of the record.
    Kept {
        m: usize,
        agent: u64,
    },
    /// A human forces this member to lead.
    Asked {
        m: usize,
    },
    /// A member is cut off from all peers.
    Cut {
        m: usize,
    },
    /// A member is cut off from the API server.
    CutApi {
        m: usize,
    },
    /// A later step of a fault that has several steps.
    FollowUp {
        part: FollowUp,
    },
    /// This pod's frozen processes resume. If the node's clock was frozen too, it continues from `clock`.
    Thaw {
        m: usize,
        pod: Boot,
        clock: Option<Instant>,
    },
    /// A standby's search for the end of its WAL finishes.
    Measured {
        m: usize,
        pg: u64,
        upstreams: u64,
    },
    /// A change of `synchronous_standby_names` has reached every PostgreSQL process.
    NamesInForce {
        m: usize,
        pg: u64,
        change: u64,
    },
    /// The agent checks whether a fast shutdown of PostgreSQL has finished.
    Stopping {
        m: usize,
        pg: u64,
        agent: u64,
        since: u64,
    },
    /// An action of the driver ends.
    Done {
        m: usize,
        agent: u64,
        action: Box<ServerAction>,
    },
    /// The second step of a seal: writing the promise.
    SealPromise {
        m: usize,
        agent: u64,
        below: u64,
    },
    /// A request arrives at the API server.
    Request {
        m: usize,
        agent: u64,
        id: u64,
        sent: u64,
        request: Box<AgentRequest>,
    },
    /// The API server's response arrives.
    Response {
        m: usize,
        agent: u64,
        id: u64,
        sent: u64,
        response: Box<Response>,
    },
    /// A request to the API server times out.
    Timeout {
        m: usize,
        agent: u64,
        id: u64,
    },
    /// A watch delivers a new version of the record.
    Watch {
        m: usize,
        agent: u64,
        record: Rc<Record>,
        version: u64,
    },
    ClientWrite,
    /// The next random fault is injected.
    Fault,
    Heal(Heal),
    /// A supervisor checks its agent.
    Supervise {
        m: usize,
        pod: u64,
    },
    /// The kubelet runs its last liveness probe, and restarts the container if the supervisor still hangs.
    Probed {
        m: usize,
        pod: u64,
    },
    PodStart {
        m: usize,
    },
    AgentStart {
        m: usize,
        pod: u64,
    },
    /// The operator looks at the pools, and a user may change one.
    PoolTurn,
    /// A volume may get a fault.
    DiskTurn,
    /// All faults end.
    Calm,
    /// The consumer, the publisher and the slot sync workers each take a step.
    LogicalTurn,
    /// The kubelets look at the pods' images, and the user at the major upgrade.
    UpgradeTurn,
    /// A fault follows a step that this member has taken in a major upgrade.
    UpgradeFault {
        m: usize,
    },
}

#[derive(Debug)]
struct Scheduled {
    at: u64,
    seq: u64,
    event: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.seq == other.seq
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.seq).cmp(&(self.at, self.seq))
    }
}

/// Events in order of time. Events with the same time keep the order in which they were scheduled.
#[derive(Debug, Default)]
pub struct Queue {
    heap: BinaryHeap<Scheduled>,
    seq: u64,
}

impl Queue {
    pub fn push(&mut self, at: u64, event: Event) {
        self.seq += 1;
        self.heap.push(Scheduled { at, seq: self.seq, event });
    }

    pub fn pop(&mut self) -> Option<(u64, Event)> {
        self.heap.pop().map(|next| (next.at, next.event))
    }
}
