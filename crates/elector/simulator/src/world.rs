//! The event loop of the elector's simulator. It runs one *world*: a simulated API server, and machines whose
//! candidates compete for one Lease. `lib.rs` lists the numbered invariants, such as E3.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use ha::election::{Candidate, Content, Times};
use sim::dice::{Dice, MS, SECOND};

use crate::api_server::{LeaseApiServer, LeaseRequest, LeaseResponse, StoredLease};
use crate::candidate::{CandidateStep, SimulatedCandidate};
use crate::clock::{Clock, LocalTime};
use crate::mutation::ElectionMutation;

mod faults;
mod invariants;
mod network;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorldKind {
    /// There are faults of all kinds, and clocks run up to 10% fast or slow.
    Chaos,
    /// Every request reaches the API server, but some answers get lost, and watches lag (E4).
    Gentle,
    /// There are no faults (E5).
    Calm,
}

/// The duration of the phase with faults.
pub const FAULTS: u64 = 120 * SECOND;
/// The duration of the phase after the faults. At its end there must be a stable leader (E3).
pub const RECOVERY: u64 = 75 * SECOND;
/// The time that an accurate wall clock shows at the start of the simulation.
const WALL: u64 = 1_700_000_000 * SECOND;

/// Identifies a request, so that a late answer is not mistaken for the answer to a newer request.
#[derive(Debug, Clone, Copy)]
struct RequestId {
    node: usize,
    life: u64,
    number: u64,
}

/// The `node` fields and the unnamed `usize` fields are indexes into `LeaseWorld::nodes`.
#[derive(Debug)]
enum LeaseEvent {
    Wake {
        node: usize,
        wake: u64,
    },
    /// A request reaches the API server.
    Request(RequestId, LeaseRequest),
    /// An answer reaches the candidate. A timeout is delivered as `LeaseResponse::Unknown`.
    Response(RequestId, LeaseResponse),
    Watch {
        node: usize,
        life: u64,
        lease: Option<StoredLease>,
    },
    Fault,
    Resume(usize),
    Reconnect(usize),
    Start(usize),
    ApiUp,
    EndOfFaults,
}

/// A simulated machine and the candidate process that runs on it.
struct CandidateHost {
    /// `None` while the process is not running.
    candidate: Option<SimulatedCandidate>,
    clock: Clock,
    times: Times,
    /// Counts the starts of the process. Events addressed to an earlier life of the process are ignored.
    life: u64,
    /// Counts scheduled wake-ups. Only the newest one takes effect.
    wake: u64,
    /// The request in flight, the time at which it was sent, and its number.
    call: Option<(LeaseRequest, LocalTime, u64)>,
    paused: bool,
    cut_off: bool,
    /// Events that arrived while the process was paused.
    deferred: Vec<LeaseEvent>,
    /// The delivery time of the last scheduled watch event. Later watch events must not arrive before it.
    watched: u64,
    /// The candidate's epoch at the last check of the invariants. `None` if it did not lead then.
    term: Option<u64>,
}

pub struct LeaseWorld {
    /// The simulated time since the start, in nanoseconds. Unlike the candidates' clocks, it is exact.
    pub now: u64,
    pub events: u64,
    pub terms: u64,
    /// The first violated invariant.
    pub violation: Option<String>,
    /// One line for each event, if tracing is on.
    pub trace: Option<Vec<String>>,
    pub api_server: LeaseApiServer,
    dice: Dice,
    kind: WorldKind,
    mutation: Option<ElectionMutation>,
    nodes: Vec<CandidateHost>,
    /// Due time and serial number of each event in `pending`.
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    pending: BTreeMap<u64, LeaseEvent>,
    serial: u64,
    /// Whether the phase with faults is still going on.
    faults: bool,
    api_down: bool,
    may_delete_lease: bool,
    highest_epoch: u64,
    last_lost_answer: u64,
}

impl LeaseWorld {
    pub fn new(seed: u64, kind: WorldKind, mutation: Option<ElectionMutation>, trace: bool) -> Self {
        let mut dice = Dice::new(seed);
        let mixed_ttls = kind == WorldKind::Chaos && dice.between(0, 2) == 0;
        let count = dice.between(3, 5);
        let mut world = Self {
            now: 0,
            events: 0,
            terms: 0,
            violation: None,
            trace: trace.then(Vec::new),
            api_server: LeaseApiServer { revision: dice.between(10, 5000), ..LeaseApiServer::default() },
            kind,
            mutation,
            nodes: Vec::new(),
            queue: BinaryHeap::new(),
            pending: BTreeMap::new(),
            serial: 0,
            faults: true,
            api_down: false,
            may_delete_lease: !mixed_ttls && kind == WorldKind::Chaos,
            highest_epoch: 0,
            last_lost_answer: 0,
            dice,
        };
        // At the start, the Lease is missing, was never held, or was released.
        match world.dice.between(0, 2) {
            0 => {}
            1 => world.api_server.put(Content::default()),
            _ => {
                let epoch = world.api_server.revision;
                world.api_server.put(Content { epoch: Some(epoch), ..Content::default() });
                world.highest_epoch = epoch;
            }
        }
        for node in 0..count {
            let seconds = if mixed_ttls { [5, 10, 20][world.dice.index(3)] } else { 10 };
            let ttl = Duration::from_secs(seconds);
            let mut times = Times::of_ttl(ttl).unwrap_or_else(|error| unreachable!("{seconds} s: {error}"));
            if mutation.is_some_and(|mutation| mutation.no_margin) {
                times = times.with_unsafe_deadline(ttl);
            }
            let (rate, offset) = world.draw_clock_error();
            let clock = Clock::new(world.dice.between(1, 1000) * SECOND, rate, offset);
            world.nodes.push(CandidateHost {
                candidate: None,
                clock,
                times,
                life: 0,
                wake: 0,
                call: None,
                paused: false,
                cut_off: false,
                deferred: Vec::new(),
                watched: 0,
                term: None,
            });
            let at = world.dice.millis(0, 500);
            world.push(at, LeaseEvent::Start(usize::try_from(node).unwrap_or(0)));
        }
        let first = world.dice.millis(100, 20_000);
        world.push(first, LeaseEvent::Fault);
        world.push(FAULTS, LeaseEvent::EndOfFaults);
        world
    }

    /// Picks a clock's rate (1000 is exact) and its wall clock time at the start of the simulation.
    fn draw_clock_error(&mut self) -> (u64, u64) {
        match self.kind {
            WorldKind::Chaos => {
                let rate = match self.dice.between(0, 3) {
                    0 => 900,
                    1 => 1100,
                    _ => self.dice.between(900, 1100),
                };
                (rate, WALL + self.dice.between(0, 60) * SECOND - 30 * SECOND)
            }
            WorldKind::Gentle => (self.dice.between(980, 1020), WALL),
            WorldKind::Calm => (1000, WALL),
        }
    }

    fn push(&mut self, at: u64, event: LeaseEvent) {
        self.serial += 1;
        self.queue.push(Reverse((at.max(self.now), self.serial)));
        self.pending.insert(self.serial, event);
    }

    fn trace_event(&mut self, text: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{:>9.3} {}", sim::dice::seconds(self.now), text()));
        }
    }

    /// Handles the next event. Returns false if there is none.
    pub fn step(&mut self) -> bool {
        let Some(Reverse((at, serial))) = self.queue.pop() else { return false };
        let Some(event) = self.pending.remove(&serial) else { return true };
        self.now = at;
        self.events += 1;
        // Check before the event, too, because a term may have expired since the previous event.
        self.check_invariants();
        self.handle(event);
        self.check_invariants();
        true
    }

    fn handle(&mut self, event: LeaseEvent) {
        if let LeaseEvent::Wake { node, .. }
        | LeaseEvent::Response(RequestId { node, .. }, _)
        | LeaseEvent::Watch { node, .. } = event
            && self.nodes[node].paused
        {
            self.nodes[node].deferred.push(event);
            return;
        }
        match event {
            LeaseEvent::Wake { node, wake } => {
                if self.nodes[node].wake == wake {
                    self.run_candidate(node);
                }
            }
            LeaseEvent::Request(id, request) => self.deliver_request(id, &request),
            LeaseEvent::Response(id, response) => self.deliver_response(id, &response),
            LeaseEvent::Watch { node, life, lease } => self.deliver_watch_event(node, life, lease.as_ref()),
            LeaseEvent::Fault => {
                if self.faults {
                    self.inject_fault();
                    let next = self.now + self.dice.millis(100, 8000);
                    self.push(next, LeaseEvent::Fault);
                }
            }
            LeaseEvent::Resume(node) => {
                self.nodes[node].paused = false;
                let mut held = std::mem::take(&mut self.nodes[node].deferred);
                // A resumed process may handle its timers and its messages in either order.
                if self.dice.permille(500) {
                    held.reverse();
                }
                for event in held {
                    let at = self.now + self.dice.between(0, MS);
                    self.push(at, event);
                }
            }
            // A restarted watch first delivers the current state of the Lease.
            LeaseEvent::Reconnect(node) => {
                self.nodes[node].cut_off = false;
                self.notify_watch(node);
            }
            LeaseEvent::Start(node) => self.start(node),
            LeaseEvent::ApiUp => {
                self.api_down = false;
                self.notify_watches();
            }
            LeaseEvent::EndOfFaults => {
                self.trace_event(|| "the faults are over".to_owned());
                self.faults = false;
                for node in 0..self.nodes.len() {
                    self.push(self.now, LeaseEvent::Resume(node));
                    self.push(self.now, LeaseEvent::Reconnect(node));
                    if self.nodes[node].candidate.is_none() {
                        self.push(self.now, LeaseEvent::Start(node));
                    }
                }
                self.push(self.now, LeaseEvent::ApiUp);
            }
        }
    }

    fn start(&mut self, index: usize) {
        let (priority, only_watches) = (self.dice.between(1, 3), self.dice.permille(100));
        let node = &mut self.nodes[index];
        if node.candidate.is_some() {
            return;
        }
        node.life += 1;
        node.call = None;
        node.deferred.clear();
        node.watched = self.now;
        let same = self.mutation.is_some_and(|mutation| mutation.same_identity);
        let me = if same { "same".to_owned() } else { format!("n{index}.{}", node.life) };
        // A candidate with priority 0 never leads.
        let priority = if only_watches && index > 2 { 0 } else { u32::try_from(priority).unwrap_or(1) };
        let rules = self.mutation.map_or_default(|mutation| mutation.rules);
        let candidate =
            Candidate::new(me, node.times).standing(format!("n{index}"), priority).with_rules(rules);
        let mut simulated = SimulatedCandidate::new(candidate);
        simulated.wall_clock = self.mutation.is_some_and(|mutation| mutation.wall_clock);
        simulated.without_version = self.mutation.is_some_and(|mutation| mutation.without_version);
        node.candidate = Some(simulated);
        self.trace_event(|| format!("n{index} starts"));
        self.notify_watch(index);
        self.run_candidate(index);
    }

    pub fn kill(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.candidate = None;
        (node.term, node.call, node.paused) = (None, None, false);
        node.deferred.clear();
    }

    fn run_candidate(&mut self, index: usize) {
        let now = self.now;
        let node = &mut self.nodes[index];
        if node.call.is_some() || node.paused {
            return;
        }
        let local = node.clock.at(now);
        let Some(candidate) = node.candidate.as_mut() else { return };
        match candidate.next(local) {
            CandidateStep::Send(request) => self.send(index, request, local),
            CandidateStep::Wait(until) => {
                let at = node.clock.when(until, now).max(now + MS);
                node.wake += 1;
                let wake = node.wake;
                self.push(at, LeaseEvent::Wake { node: index, wake });
            }
        }
    }

    pub fn step_down(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        if node.call.is_some() || node.paused {
            return;
        }
        let local = node.clock.at(self.now);
        let request = node.candidate.as_mut().and_then(|candidate| candidate.step_down(local));
        if let Some(request) = request {
            node.wake += 1;
            self.trace_event(|| format!("n{index} steps down"));
            self.send(index, request, local);
        }
    }
}
