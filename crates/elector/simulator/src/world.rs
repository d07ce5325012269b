//! A simulated world: candidates on their machines, the API server, and the events between them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use ha::election::{Candidate, Content, Times};
use sim::dice::{Dice, MS, SECOND};

use crate::api_server::{ApiServer, LeaseRequest, LeaseResponse, StoredLease};
use crate::candidate::{SimulatedCandidate, Step};
use crate::clock::{Clock, LocalTime};
use crate::mutation::Mutation;

mod faults;

/// The kind of a world.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorldKind {
    /// There are faults of all kinds, and clocks run at the limits of their rate.
    Chaos,
    /// Every request arrives, but sometimes an answer gets lost, and watches lag (E4).
    Gentle,
    /// There are no faults (E5).
    Calm,
}

/// The duration of the phase with faults.
pub const FAULTS: u64 = 120 * SECOND;
/// The duration of the phase after the faults. At its end the world must be at rest (E3).
pub const RECOVERY: u64 = 75 * SECOND;
/// The wall time at the beginning.
const WALL: u64 = 1_700_000_000 * SECOND;

#[derive(Debug)]
enum Event {
    Wake(usize, u64),
    Land(usize, u64, u64, LeaseRequest),
    Answer(usize, u64, u64, LeaseResponse),
    GiveUp(usize, u64, u64),
    Watch(usize, u64, Option<StoredLease>),
    Fault,
    Resume(usize),
    Heal(usize),
    Start(usize),
    ApiUp,
    Calm,
}

/// One process on one machine.
struct Node {
    candidate: Option<SimulatedCandidate>,
    clock: Clock,
    times: Times,
    /// The number of starts. Events of an earlier start are ignored.
    life: u64,
    /// The number of wake-ups. Only the newest one counts.
    wake: u64,
    /// The current request, the time at which it was sent, and its number.
    call: Option<(LeaseRequest, LocalTime, u64)>,
    paused: bool,
    cut: bool,
    deferred: Vec<Event>,
    /// The time of the last event that its watch has delivered or will deliver.
    watched: u64,
    term: Option<u64>,
}

/// A simulated world.
pub struct World {
    /// The true time.
    pub now: u64,
    /// The number of events so far.
    pub events: u64,
    /// The number of terms so far.
    pub terms: u64,
    /// The first violated invariant.
    pub violation: Option<String>,
    /// All events, if they were requested.
    pub trace: Option<Vec<String>>,
    /// The API server.
    pub api_server: ApiServer,
    dice: Dice,
    kind: WorldKind,
    mutation: Option<Mutation>,
    nodes: Vec<Node>,
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    pending: BTreeMap<u64, Event>,
    serial: u64,
    faults: bool,
    api_down: bool,
    deletions: bool,
    highest: u64,
    lost_at: u64,
}

impl World {
    /// Creates the world of a seed.
    pub fn new(seed: u64, kind: WorldKind, mutation: Option<Mutation>, trace: bool) -> Self {
        let mut dice = Dice::new(seed);
        let mixed = kind == WorldKind::Chaos && dice.between(0, 2) == 0;
        let count = dice.between(3, 5);
        let mut world = Self {
            now: 0,
            events: 0,
            terms: 0,
            violation: None,
            trace: trace.then(Vec::new),
            api_server: ApiServer { revision: dice.between(10, 5000), ..ApiServer::default() },
            kind,
            mutation,
            nodes: Vec::new(),
            queue: BinaryHeap::new(),
            pending: BTreeMap::new(),
            serial: 0,
            faults: true,
            api_down: false,
            deletions: !mixed && kind == WorldKind::Chaos,
            highest: 0,
            lost_at: 0,
            dice,
        };
        match world.dice.between(0, 2) {
            0 => {}
            1 => world.put(Content::default()),
            _ => {
                let epoch = world.api_server.revision;
                world.put(Content { epoch: Some(epoch), ..Content::default() });
                world.highest = epoch;
            }
        }
        for node in 0..count {
            let seconds = if mixed { [5, 10, 20][world.dice.index(3)] } else { 10 };
            let ttl = Duration::from_secs(seconds);
            let mut times = Times::of_ttl(ttl).unwrap_or_else(|error| unreachable!("{seconds} s: {error}"));
            if mutation.is_some_and(|mutation| mutation.no_margin) {
                times = times.with_unsafe_deadline(ttl);
            }
            let (rate, offset) = world.rate();
            let clock = Clock::new(world.dice.between(1, 1000) * SECOND, rate, offset);
            world.nodes.push(Node {
                candidate: None,
                clock,
                times,
                life: 0,
                wake: 0,
                call: None,
                paused: false,
                cut: false,
                deferred: Vec::new(),
                watched: 0,
                term: None,
            });
            let at = world.dice.millis(0, 500);
            world.push(at, Event::Start(usize::try_from(node).unwrap_or(0)));
        }
        let first = world.dice.millis(100, 20_000);
        world.push(first, Event::Fault);
        world.push(FAULTS, Event::Calm);
        world
    }

    fn put(&mut self, content: Content) {
        self.api_server.revision += 1;
        self.api_server.lease = Some(StoredLease { version: self.api_server.revision, content });
    }

    /// Chooses the rate of a clock, often at its limits, and the error of the wall clock.
    fn rate(&mut self) -> (u64, u64) {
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

    fn push(&mut self, at: u64, event: Event) {
        self.serial += 1;
        self.queue.push(Reverse((at.max(self.now), self.serial)));
        self.pending.insert(self.serial, event);
    }

    fn trace_event(&mut self, text: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{:>9.3} {}", sim::dice::seconds(self.now), text()));
        }
    }

    /// Handles the next event. False if there is none.
    pub fn step(&mut self) -> bool {
        let Some(Reverse((at, serial))) = self.queue.pop() else { return false };
        let Some(event) = self.pending.remove(&serial) else { return true };
        self.now = at;
        self.events += 1;
        // Notice terms that have ended meanwhile.
        self.check_invariants();
        self.handle(event);
        self.check_invariants();
        true
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Wake(node, wake) => {
                if self.is_paused(node) {
                    self.defer(node, Event::Wake(node, wake));
                } else if self.nodes.get(node).is_some_and(|node| node.wake == wake) {
                    self.run_candidate(node);
                }
            }
            Event::Land(node, life, number, request) => self.deliver_request(node, life, number, &request),
            Event::Answer(node, life, number, response) => {
                if self.is_paused(node) {
                    self.defer(node, Event::Answer(node, life, number, response));
                } else {
                    self.deliver_response(node, life, number, &response);
                }
            }
            Event::GiveUp(node, life, number) => {
                if self.is_paused(node) {
                    self.defer(node, Event::GiveUp(node, life, number));
                } else {
                    self.deliver_response(node, life, number, &LeaseResponse::Unknown);
                }
            }
            Event::Watch(node, life, stored) => {
                if self.is_paused(node) {
                    self.defer(node, Event::Watch(node, life, stored));
                } else {
                    self.deliver_watch_event(node, life, stored.as_ref());
                }
            }
            Event::Fault => {
                if self.faults {
                    self.inject_fault();
                    let next = self.now + self.dice.millis(100, 8000);
                    self.push(next, Event::Fault);
                }
            }
            Event::Resume(node) => {
                let held = self.nodes.get_mut(node).map(|node| {
                    node.paused = false;
                    std::mem::take(&mut node.deferred)
                });
                let mut held = held.unwrap_or_default();
                // A resumed process may handle its timers and its messages in either order.
                if self.dice.permille(500) {
                    held.reverse();
                }
                for event in held {
                    let at = self.now + self.dice.between(0, MS);
                    self.push(at, event);
                }
            }
            Event::Heal(node) => {
                if let Some(node) = self.nodes.get_mut(node) {
                    node.cut = false;
                }
                self.restart_watch(node);
            }
            Event::Start(node) => self.start(node),
            Event::ApiUp => {
                self.api_down = false;
                for node in 0..self.nodes.len() {
                    self.restart_watch(node);
                }
            }
            Event::Calm => {
                self.trace_event(|| "the faults are over".to_owned());
                self.faults = false;
                for node in 0..self.nodes.len() {
                    self.push(self.now, Event::Resume(node));
                    self.push(self.now, Event::Heal(node));
                    if self.nodes.get(node).is_some_and(|node| node.candidate.is_none()) {
                        self.push(self.now, Event::Start(node));
                    }
                }
                self.push(self.now, Event::ApiUp);
            }
        }
    }

    fn is_paused(&self, node: usize) -> bool {
        self.nodes.get(node).is_some_and(|node| node.paused)
    }

    fn defer(&mut self, node: usize, event: Event) {
        if let Some(node) = self.nodes.get_mut(node) {
            node.deferred.push(event);
        }
    }

    fn start(&mut self, index: usize) {
        let wish = (self.dice.between(1, 3), self.dice.permille(100));
        let Some(node) = self.nodes.get_mut(index) else { return };
        if node.candidate.is_some() {
            return;
        }
        node.life += 1;
        node.call = None;
        node.deferred.clear();
        node.watched = self.now;
        let same = self.mutation.is_some_and(|mutation| mutation.same_identity);
        let me = if same { "same".to_owned() } else { format!("n{index}.{}", node.life) };
        // Priorities differ, and a few candidates never lead.
        let priority = if wish.1 && index > 2 { 0 } else { u32::try_from(wish.0).unwrap_or(1) };
        let rules = self.mutation.map(|mutation| mutation.rules).unwrap_or_default();
        let candidate =
            Candidate::new(me, node.times).standing(format!("n{index}"), priority).with_rules(rules);
        let mut simulated = SimulatedCandidate::new(candidate);
        simulated.wall_clock = self.mutation.is_some_and(|mutation| mutation.wall_clock);
        simulated.without_version = self.mutation.is_some_and(|mutation| mutation.without_version);
        node.candidate = Some(simulated);
        self.trace_event(|| format!("n{index} starts"));
        self.restart_watch(index);
        self.run_candidate(index);
    }

    fn stop(&mut self, index: usize) {
        let Some(node) = self.nodes.get_mut(index) else { return };
        node.candidate = None;
        (node.term, node.call, node.paused) = (None, None, false);
        node.deferred.clear();
    }

    /// Runs the next step of a candidate.
    fn run_candidate(&mut self, index: usize) {
        let now = self.now;
        let Some(node) = self.nodes.get_mut(index) else { return };
        if node.call.is_some() || node.paused {
            return;
        }
        let local = node.clock.at(now);
        let Some(candidate) = node.candidate.as_mut() else { return };
        match candidate.next(local) {
            Step::Send(request) => self.send(index, request, local),
            Step::Wait(until) => {
                let at = node.clock.when(until, now).max(now + MS);
                node.wake += 1;
                let wake = node.wake;
                self.push(at, Event::Wake(index, wake));
            }
        }
    }

    fn send(&mut self, index: usize, request: LeaseRequest, local: LocalTime) {
        self.serial += 1;
        let number = self.serial;
        let gentle = matches!(self.kind, WorldKind::Gentle | WorldKind::Calm);
        // Most requests are fast and some are slow. A few arrive when nobody waits for them any more, or never.
        let (delay, lost) = if gentle || !self.faults {
            (self.dice.millis(1, 5), false)
        } else {
            match self.dice.between(0, 99) {
                0..=79 => (self.dice.millis(1, 30), false),
                80..=91 => (self.dice.millis(100, 2500), false),
                92..=95 => (self.dice.millis(1000, 20_000), false),
                _ => (0, true),
            }
        };
        let Some(node) = self.nodes.get_mut(index) else { return };
        let (life, cut) = (node.life, node.cut);
        let bound = node.clock.when(local.boot.after(node.times.call()), self.now);
        node.call = Some((request.clone(), local, number));
        self.push(bound, Event::GiveUp(index, life, number));
        self.trace_event(|| {
            format!("n{index} asks {request:?}{}", if cut || lost { ", which is lost" } else { "" })
        });
        if !cut && !lost {
            self.push(self.now + delay, Event::Land(index, life, number, request));
        }
    }

    fn deliver_request(&mut self, index: usize, life: u64, number: u64, request: &LeaseRequest) {
        let noisy = self.faults && self.kind != WorldKind::Calm;
        let cut = self.nodes.get(index).is_none_or(|node| node.cut);
        let delay = if noisy && self.kind != WorldKind::Gentle && self.dice.permille(100) {
            self.dice.millis(50, 4000)
        } else {
            self.dice.millis(1, 5)
        };
        if self.api_down || (noisy && self.kind != WorldKind::Gentle && self.dice.permille(30)) {
            // Like 429, 500 and 503: answered at once, and nothing is written.
            if !cut {
                self.push(self.now + delay, Event::Answer(index, life, number, LeaseResponse::Unknown));
            }
            return;
        }
        let before = self.api_server.revision;
        let response = self.api_server.apply(request);
        if self.api_server.revision != before {
            let lease = self.api_server.lease.clone();
            self.trace_event(|| format!("n{index}'s write lands: {lease:?}"));
            self.notify_watches();
        }
        // If only answers get lost, lose at most one in each TTL. More would be an outage.
        let lost = match self.kind {
            WorldKind::Gentle => noisy && self.now > self.lost_at + 12 * SECOND && self.dice.permille(60),
            WorldKind::Calm => false,
            WorldKind::Chaos => noisy && self.dice.permille(60),
        };
        if lost {
            self.lost_at = self.now;
        }
        if cut || lost {
            self.trace_event(|| format!("n{index} does not hear {response:?}"));
            return;
        }
        self.push(self.now + delay, Event::Answer(index, life, number, response));
    }

    fn deliver_response(&mut self, index: usize, life: u64, number: u64, response: &LeaseResponse) {
        let Some(node) = self.nodes.get_mut(index) else { return };
        if node.life != life || node.call.as_ref().is_none_or(|(_, _, sent)| *sent != number) {
            return;
        }
        let Some((request, started, _)) = node.call.take() else { return };
        let now = node.clock.at(self.now);
        if let Some(candidate) = node.candidate.as_mut() {
            candidate.handle_response(&request, started, response.clone(), now);
        }
        self.trace_event(|| format!("n{index} hears {response:?}"));
        self.run_candidate(index);
    }

    fn notify_watches(&mut self) {
        for index in 0..self.nodes.len() {
            self.notify_watch(index);
        }
    }

    /// Schedules an event of the watch. Events may be late, but stay in order.
    fn notify_watch(&mut self, index: usize) {
        let slow = self.faults && self.kind != WorldKind::Calm && self.dice.permille(50);
        let delay = if slow { self.dice.millis(100, 6000) } else { self.dice.millis(1, 10) };
        let stored = self.api_server.lease.clone();
        let Some(node) = self.nodes.get_mut(index) else { return };
        if node.cut || node.candidate.is_none() || self.api_down {
            return;
        }
        node.watched = node.watched.max(self.now + delay);
        let (at, life) = (node.watched, node.life);
        self.push(at, Event::Watch(index, life, stored));
    }

    /// Starts a broken watch again, which begins with the present state.
    fn restart_watch(&mut self, index: usize) {
        self.notify_watch(index);
    }

    fn deliver_watch_event(&mut self, index: usize, life: u64, stored: Option<&StoredLease>) {
        let Some(node) = self.nodes.get_mut(index) else { return };
        if node.life != life {
            return;
        }
        let now = node.clock.at(self.now);
        // The driver does the same: it handles events that arrive during a request after it, with the newest state.
        if let Some(candidate) = node.candidate.as_mut() {
            candidate.observe_lease(stored, now);
        }
        self.run_candidate(index);
    }

    fn step_down(&mut self, index: usize) {
        let Some(node) = self.nodes.get_mut(index) else { return };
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

    /// The candidates that may act now, according to their own clocks.
    pub fn leaders(&self) -> Vec<usize> {
        let leads = |node: &Node| {
            node.candidate.as_ref().is_some_and(|candidate| candidate.leads(node.clock.at(self.now)))
        };
        (0..self.nodes.len()).filter(|index| self.nodes.get(*index).is_some_and(leads)).collect()
    }

    /// Checks E1, E2 and E4.
    fn check_invariants(&mut self) {
        let leaders = self.leaders();
        if leaders.len() > 1 {
            self.report_violation(&format!("E1: {leaders:?} may act at once"));
        }
        let mut begun = Vec::new();
        let (mut ended, calm) = (false, matches!(self.kind, WorldKind::Gentle | WorldKind::Calm));
        for (index, node) in self.nodes.iter_mut().enumerate() {
            let epoch = node.candidate.as_ref().map(SimulatedCandidate::epoch);
            let term = leaders.contains(&index).then_some(epoch.unwrap_or(0));
            if term != node.term {
                ended |= node.term.is_some();
                begun.extend(term.map(|term| (index, term)));
                node.term = term;
            }
        }
        if ended && calm {
            self.report_violation("E4: a term ended though every request landed");
        }
        for (index, epoch) in begun {
            self.trace_event(|| format!("n{index} leads in epoch {epoch}"));
            self.terms += 1;
            if epoch <= self.highest {
                self.report_violation(&format!(
                    "E2: n{index} leads in epoch {epoch}, and there was {} before",
                    self.highest
                ));
            }
            self.highest = self.highest.max(epoch);
        }
    }

    /// Records a violated invariant, unless there was one before.
    pub fn report_violation(&mut self, what: &str) {
        if self.violation.is_none() {
            self.trace_event(|| what.to_owned());
            self.violation = Some(format!("{:.3} s: {what}", sim::dice::seconds(self.now)));
        }
    }

    /// Kills a process, which does not start again. For measurements.
    pub fn kill(&mut self, index: usize) {
        self.stop(index);
    }

    /// Makes a leader step down. False while it cannot. For measurements.
    pub fn try_step_down(&mut self, index: usize) -> bool {
        self.step_down(index);
        !self.leaders().contains(&index)
    }
}
