//! One simulated cluster, and the loop that handles its events.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash};

use ha::{Boot, Incarnation, MemberName, Promise, Record, Rules, Settings};

use crate::api_server::ApiServer;
use crate::dice::{Dice, MS, SECOND, seconds};
use crate::event::{Event, Queue};
use crate::faults::FAULTS;
use crate::faults::disks::{Disk, Disks};
use crate::faults::triggered::{Moment, Trigger};
use crate::invariants::Oracle;
use crate::logical::Outside;
use crate::lost_record::Rebuild;
use crate::major_upgrade::Upgrades;
use crate::member::{Agent, Data, Member, Pod, PostgresState, PrimaryState, StandbyState};
use crate::misreading::Misreading;
use crate::mutation::WorldRules;
use crate::network::Network;
use crate::operator::Operators;
use crate::pools::{POOLS, Pools};
use crate::replication::Conn;

/// How many kinds of fault, from the start of the list `FAULTS`, draw their frequency from the world's main
/// random generator. The other kinds use a second generator. Without it, appending a kind would shift the
/// main generator's later numbers, and each seed would produce a different cluster.
const FIRST_FAULTS: usize = 19;

/// A trace line appears in a scenario's transcript if it contains one of these texts.
const TRANSCRIPT_KEYWORDS: [&str; 12] = [
    "FAULT",
    "RECORD",
    "VIOLATION",
    "out of recovery",
    "its gate",
    "PID 1",
    "kubelet",
    "outlive",
    "ghost",
    "attests",
    "now holds",
    "stopped cleanly",
];

#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "switches of the one who watches")]
pub struct World {
    /// Nanoseconds since the beginning.
    pub now: u64,
    pub queue: Queue,
    pub dice: Dice,
    pub members: Vec<Member>,
    pub api: ApiServer,
    pub net: Network,
    /// The replication streams, by id.
    pub conns: BTreeMap<u64, Conn>,
    /// The settings that users want.
    pub settings: Settings,
    /// Switches that disable individual safety rules of `ha::decide`, to test that the simulator notices.
    pub rules: Rules,
    /// Like `rules`, but for the rules of the driver, the operator and PostgreSQL.
    pub world_rules: WorldRules,
    /// A deliberate error in the model of PostgreSQL, to test that `tests/differential` detects it.
    pub misreading: Option<Misreading>,
    pub oracle: Oracle,
    pub trace: bool,
    /// The first violated invariant.
    pub violation: Option<String>,
    /// The invariants whose violation does not stop the scenario. The value is true once one was violated.
    pub(crate) past: BTreeMap<String, bool>,
    /// If true, no more faults are injected.
    pub calm: bool,
    pub events: u64,
    /// Per mille of commits that do not wait for a standby, and so have no durability guarantee (P15).
    pub weak_commits: u64,
    /// The normal value of `weak_commits`, which applies unless a fault has changed `synchronous_commit`.
    pub(crate) weak_usually: u64,
    /// The operator's processes. If `None`, members get the settings directly.
    pub operators: Option<Operators>,
    /// `None` in a world that has only default members.
    pub pools: Option<Pools>,
    /// The consumer and the publisher. `None` in a world without logical replication.
    pub outside: Option<Outside>,
    /// `None` in a world without major upgrades.
    pub upgrades: Option<Upgrades>,
    /// `None` in a world without faulty volumes.
    pub disks: Option<Disks>,
    pub seed: u64,
    pub fault_count: u64,
    /// The sequence numbers of faults to skip. Used to shrink a failing run to the faults that cause it.
    pub skip: BTreeSet<u64>,
    /// Whether agents keep decision logs.
    pub logs: bool,
    /// If true, `notes` collects the trace lines that match `TRANSCRIPT_KEYWORDS`, not just the faults.
    pub transcript: bool,
    /// The collected trace lines. `None` turns collecting off.
    pub notes: Option<RefCell<Vec<String>>>,
    /// If true, the run may end without a leader, because a fault needs a manual repair that is not modeled.
    /// Such faults mix up volumes, or move the leader to another node with a volume that lacks commits.
    pub lost_leader: bool,
    /// When a clone or rewind last failed by chance, which also happens after the other faults have ended.
    pub copy_failed_at: u64,
    /// The relative frequency of each kind of fault in this world.
    pub weights: [u64; FAULTS.len()],
    /// Members whose next change of `synchronous_standby_names` is slow.
    pub(crate) slow_names: BTreeSet<usize>,
    /// The two members whose volumes a fault has swapped.
    pub(crate) mixed_up: Option<(usize, usize)>,
    /// A standby from which a fault hides the leader's lease renewals. The fault ends when the standby seals.
    pub(crate) blind: Option<usize>,
    /// A member whose agent was killed. The member is cut off as soon as its new agent has read the record.
    pub(crate) forgetful: Option<usize>,
    /// A hash of everything that happened, to compare two runs of one seed.
    pub(crate) digest: Option<RefCell<DefaultHasher>>,
    /// If true, faults come at longer intervals, so that they rarely overlap.
    pub sparse: bool,
    /// Faults that will be injected when a certain event happens, such as a step of a promotion.
    pub(crate) triggers: BTreeMap<Moment, Trigger>,
    /// How long session proxies delay the clean stop of a serving primary. Zero in a world without proxies.
    pub(crate) proxy_wait: u64,
    pub(crate) ids: u64,
}

impl World {
    /// A new cluster of two to five members. Its record is uninitialised, and its pods are about to start.
    pub fn new(seed: u64, rules: Rules, world_rules: WorldRules, trace: bool) -> Self {
        let members = usize::try_from(Dice::new(!seed).between(2, 5)).unwrap_or(3);
        Self::of(members, seed, rules, world_rules, trace)
    }

    /// A new cluster of one to four members.
    pub fn small(seed: u64, rules: Rules, world_rules: WorldRules, trace: bool) -> Self {
        Self::of(Dice::new(!seed).index(4) + 1, seed, rules, world_rules, trace)
    }

    /// A new cluster of two or three default members, which gets a pool of each role once it has data.
    pub fn with_pools(seed: u64, rules: Rules, world_rules: WorldRules, trace: bool) -> Self {
        let members = usize::try_from(Dice::new(!seed).between(2, 3)).unwrap_or(3);
        let mut world = Self::of(members + POOLS, seed, rules, world_rules, trace);
        world.start_pools();
        world
    }

    /// A world without random faults. It has `whenShort: continue`, so that a script can leave the leader alone.
    pub fn quiet(members: usize, seed: u64, rules: Rules, world_rules: WorldRules) -> Self {
        let mut world = Self::of(members, seed, rules, world_rules, false);
        world.net.heal();
        world.net.delay = 5;
        world.api.make_reliable();
        world.weak_commits = 0;
        world.weak_usually = 0;
        world.calm = true;
        world.settings =
            Settings { when_short: ha::WhenShort::Continue, ..Settings::new(world.settings.electable) };
        for member in &mut world.members {
            member.settings = world.settings.clone();
        }
        world
    }

    fn of(n: usize, seed: u64, rules: Rules, world_rules: WorldRules, trace: bool) -> Self {
        let mut dice = Dice::new(seed);
        let names: Vec<MemberName> = (0..n).map(|i| MemberName(format!("pg-{i}"))).collect();
        let mut settings = Settings::new(names.iter().cloned());
        if n > 3 && dice.permille(400) {
            settings.acks = 2;
        }
        // Most users of two members choose `continue`, and most others keep the default.
        let blocks = if n > 2 { dice.permille(650) } else { seed.is_multiple_of(4) };
        if !blocks {
            settings.when_short = ha::WhenShort::Continue;
        }
        let net = Network::new(n, &mut dice);
        if dice.permille(150) {
            let name = dice.index(n);
            settings.priorities.extend(names.get(name).map(|name| (name.clone(), 10)));
        }
        let lost_answers = if dice.permille(350) { dice.between(0, 700) } else { 0 };
        let mut sometimes = |most: u64| if dice.permille(200) { dice.between(0, most) } else { 0 };
        let (refuses, late, repeats, lags) = (sometimes(500), sometimes(300), sometimes(500), sometimes(500));
        let weak_commits = sometimes(300);
        let weights = weights(seed, &mut dice);
        let mut world = Self {
            now: 0,
            queue: Queue::default(),
            members: Vec::new(),
            api: ApiServer {
                record: Record::uninitialised("cluster"),
                version: 1,
                restored: BTreeMap::new(),
                restored_at: 0,
                route: None,
                labels: BTreeMap::new(),
                down: false,
                lost_answers,
                hidden: None,
                newest: None,
                place: None,
                backups: Vec::new(),
                refuses,
                late,
                repeats,
                lags,
                deaf: BTreeMap::new(),
            },
            net,
            conns: BTreeMap::new(),
            settings,
            rules,
            world_rules,
            misreading: None,
            oracle: Oracle::default(),
            trace,
            violation: None,
            past: BTreeMap::new(),
            calm: false,
            events: 0,
            weak_commits,
            weak_usually: weak_commits,
            operators: None,
            pools: None,
            outside: None,
            upgrades: None,
            disks: None,
            seed,
            fault_count: 0,
            skip: BTreeSet::new(),
            notes: None,
            transcript: false,
            logs: false,
            lost_leader: false,
            copy_failed_at: 0,
            weights,
            slow_names: BTreeSet::new(),
            mixed_up: None,
            blind: None,
            forgetful: None,
            digest: None,
            sparse: false,
            triggers: BTreeMap::new(),
            proxy_wait: 0,
            ids: 0,
            dice,
        };
        world.add_members(names);
        world.queue.push(SECOND, Event::ClientWrite);
        world.queue.push(SECOND, Event::ClientRead);
        let first_fault = world.dice.millis(6_000, 14_000);
        world.queue.push(first_fault, Event::Fault);
        world
    }

    fn add_members(&mut self, names: Vec<MemberName>) {
        for (m, name) in names.into_iter().enumerate() {
            let incarnation = Incarnation(self.dice.number());
            let rate = self.dice.between(900, 1100);
            let offset = self.dice.between(500_000, 1_000_000) * MS;
            let settings = self.settings.clone();
            self.members.push(Member {
                name,
                promise: Promise::new(incarnation, "cluster"),
                data: None,
                conversion: None,
                pod: None,
                agent_frozen: 0,
                supervisor_frozen: 0,
                pg_frozen: 0,
                unanswered_until: 0,
                full_until: 0,
                disk: Disk::default(),
                thawed: 0,
                settings,
                settings_version: 0,
                claim_deleted: false,
                node_gone: None,
                node: m as u64,
                volume: incarnation.0,
                zombie: false,
                offset,
                rate,
            });
            let at = self.dice.millis(0, 1500);
            self.queue.push(at, Event::PodStart { m });
        }
    }

    pub(crate) fn boot(&self, m: usize) -> Option<Boot> {
        self.members.get(m)?.boot()
    }

    pub(crate) fn data(&self, m: usize) -> Option<&Data> {
        self.members.get(m)?.data.as_ref()
    }

    pub(crate) fn data_mut(&mut self, m: usize) -> Option<&mut Data> {
        self.members.get_mut(m)?.data.as_mut()
    }

    pub(crate) fn pod_mut(&mut self, m: usize) -> Option<&mut Pod> {
        self.members.get_mut(m)?.pod.as_mut()
    }

    /// Member `m`'s agent, if the agent has not restarted. Here `life` is the id of one agent process.
    pub(crate) fn agent_mut(&mut self, m: usize, life: u64) -> Option<&mut Agent> {
        self.members.get_mut(m)?.agent_mut(life)
    }

    pub(crate) fn primary_mut(&mut self, m: usize) -> Option<&mut PrimaryState> {
        self.members.get_mut(m)?.primary_mut()
    }

    pub(crate) fn standby_mut(&mut self, m: usize) -> Option<&mut StandbyState> {
        self.members.get_mut(m)?.standby_mut()
    }

    /// Member `m`, if `pg` still identifies its current run of PostgreSQL.
    pub(crate) fn member_with_pg(&mut self, m: usize, pg: u64) -> Option<&mut Member> {
        self.members.get_mut(m).filter(|member| member.pg_life() == Some(pg))
    }

    pub fn id(&mut self) -> u64 {
        self.ids += 1;
        self.ids
    }

    pub(crate) fn is_watched(&self) -> bool {
        self.trace || self.digest.is_some()
    }

    /// Adds a line to the trace. `what` is called only if the trace is printed, hashed or collected.
    pub fn say(&self, what: impl FnOnce() -> String) {
        if !self.is_watched() && self.notes.is_none() {
            return;
        }
        let what = what();
        if let Some(digest) = &self.digest {
            (self.now, &what).hash(&mut *digest.borrow_mut());
        }
        let told = self.transcript && TRANSCRIPT_KEYWORDS.iter().any(|part| what.contains(part));
        if let Some(notes) = self.notes.as_ref().filter(|_| told) {
            notes.borrow_mut().push(format!("{:>9.3}  {what}", seconds(self.now)));
        } else if let Some(notes) = self.notes.as_ref().filter(|_| what.starts_with("FAULT")) {
            notes.borrow_mut().push(format!(
                "{:>9.3} s  #{:<3} {}",
                seconds(self.now),
                self.fault_count,
                &what[6..]
            ));
        }
        if self.trace {
            println!("{:>10.3} {what}", seconds(self.now));
        }
    }

    pub fn report_violation(&mut self, what: String) {
        let rule = what.split(':').next().unwrap_or_default();
        if let Some(noted) = self.past.get_mut(rule) {
            if !std::mem::replace(noted, true) {
                self.say(|| format!("VIOLATION {what}"));
            }
            return;
        }
        self.say(|| format!("VIOLATION {what}"));
        self.violation.get_or_insert(what);
    }

    /// Schedules an event after `delay` nanoseconds.
    pub fn later(&mut self, delay: u64, event: Event) {
        self.queue.push(self.now + delay, event);
    }

    /// The time until which the process that handles `event` is frozen.
    fn frozen_until(&self, event: &Event) -> u64 {
        let agent = |m: usize| self.members.get(m).map_or(0, |member| member.agent_frozen);
        let pg = |m: usize| self.members.get(m).map_or(0, |member| member.pg_frozen);
        let supervisor = |m: usize| self.members.get(m).map_or(0, |member| member.supervisor_frozen);
        match event {
            Event::Tick { m, .. }
            | Event::Announce { to: m, .. }
            | Event::Refused { m, .. }
            | Event::Done { m, .. }
            | Event::SealPromise { m, .. }
            | Event::Kept { m, .. }
            | Event::PromoteStep { m, .. }
            | Event::Response { m, .. }
            | Event::Timeout { m, .. }
            | Event::Watch { m, .. }
            | Event::Stopping { m, .. }
            | Event::Rebuild(Rebuild::Ask { m, .. }) => agent(*m),
            Event::Connect { m, .. }
            | Event::StandbyFlush { m, .. }
            | Event::PrimaryFlush { m, .. }
            | Event::Started { m, .. }
            | Event::Promoted { m, .. }
            | Event::SignalRemoved { m, .. }
            | Event::Cancel { m, .. }
            | Event::Checkpointed { m, .. }
            | Event::Measured { m, .. }
            | Event::NamesInForce { m, .. } => pg(*m),
            Event::Wal { conn, .. } => self.conns.get(conn).map_or(0, |conn| pg(conn.standby)),
            Event::Reply { conn, .. } => self.conns.get(conn).map_or(0, |conn| pg(conn.primary)),
            // If both the agent and PostgreSQL are frozen, the whole node is, including the supervisor.
            Event::Supervise { m, .. } => agent(*m).min(pg(*m)).max(supervisor(*m)),
            Event::AgentStart { m, .. } => supervisor(*m),
            _ => 0,
        }
    }

    /// Handles the next event. Returns false if none is left.
    pub fn step(&mut self) -> bool {
        let Some((at, event)) = self.queue.pop() else { return false };
        self.now = self.now.max(at);
        let frozen = self.frozen_until(&event).max(self.hung_until(&event));
        if frozen > self.now {
            self.queue.push(frozen, event);
            return true;
        }
        self.events += 1;
        if let Some(digest) = &self.digest {
            (self.now, std::mem::discriminant(&event)).hash(&mut *digest.borrow_mut());
        }
        self.handle(event);
        self.check();
        true
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Tick { m, agent } => self.run_turn(m, agent),
            Event::Announce { to, said } => self.receive_announcement(to, &said),
            Event::Refused { m, agent, peer } => self.note_refused_connection(m, agent, &peer),
            Event::Connect { m, pg } => self.connect(m, pg),
            Event::Wal { conn, start, records } => self.wal_arrives(conn, start, records),
            Event::StandbyFlush { m, pg, conn, to } => self.standby_flushed(m, pg, conn, to),
            Event::Reply { conn, flushed } => self.reply_arrives(conn, flushed),
            Event::Keepalive { conn } => self.keepalive(conn),
            Event::Hangup { conn } => self.close(conn),
            Event::PrimaryFlush { m, pg, to } => self.primary_flushed(m, pg, to),
            Event::Started { m, pg } => self.finish_start(m, pg),
            Event::Promoted { m, pg } => self.finish_promotion(m, pg),
            Event::Checkpointed { m, pg, timeline } => self.finish_checkpoint(m, pg, timeline),
            Event::PromoteStep { m, agent, timeline, names } => {
                self.tell_postgres_to_promote(m, agent, timeline, names);
            }
            Event::SignalRemoved { m, pg } => self.remove_signal_file(m, pg),
            Event::Cancel { m, pg, at } => self.cancel(m, pg, at),
            Event::ClientRead => self.client_read(),
            Event::Wishes { m, version, settings } => self.apply_settings(m, version, &settings),
            Event::Reconcile { copy, again } => self.reconcile(copy, again),
            Event::EmptyRoute { seen } => self.empty_route(seen),
            Event::GiveUp { m, incarnation, seen } => self.give_up(m, incarnation, seen),
            Event::Rebuild(step) => self.rebuild(step),
            Event::Kept { m, agent } => self.finish_keeping(m, agent),
            Event::Asked { m } => self.force_promotion_now(m),
            Event::Cut { .. } | Event::CutApi { .. } if self.calm => {}
            Event::Cut { m } => {
                self.say(|| format!("FAULT pg-{m}: cut off"));
                self.net.isolate(m, false);
            }
            Event::CutApi { m } => self.lose_api(m),
            Event::FollowUp { part } => self.follow_up(part),
            Event::Thaw { m, pod, clock } => self.thaw(m, pod, clock),
            Event::Measured { m, pg, upstreams } => self.finish_measuring(m, pg, upstreams),
            Event::NamesInForce { m, pg, change } => self.names_in_force(m, pg, change),
            Event::Stopping { m, pg, agent, since } => self.check_fast_stop(m, pg, agent, since),
            Event::Done { m, agent, action } => self.finish_action(m, agent, &action),
            Event::SealPromise { m, agent, below } => self.write_seal_promise(m, agent, below),
            Event::Request { m, agent, id, sent, request } => {
                self.handle_request(m, agent, id, sent, *request);
            }
            Event::Response { m, agent, id, sent, response } => {
                self.handle_response(m, agent, id, sent, *response);
            }
            Event::Timeout { m, agent, id } => self.give_up_request(m, agent, id),
            Event::Watch { m, agent, record, version } => {
                self.receive_watch_event(m, agent, &record, version);
            }
            Event::ClientWrite => self.client_write(),
            Event::Fault => self.inject_next_fault(),
            Event::Heal(heal) => self.heal(heal),
            Event::Supervise { m, pod } => self.supervise(m, pod),
            Event::Probed { m, pod } => self.check_liveness(m, pod),
            Event::PodStart { m } => self.start_pod(m),
            Event::AgentStart { m, pod } => self.start_agent(m, pod),
            Event::PoolTurn => self.run_pool_turn(),
            Event::LogicalTurn => self.run_logical_turn(),
            Event::UpgradeTurn => self.run_upgrade_turn(),
            Event::UpgradeFault { m } => self.interrupt_upgrade(m),
            Event::DiskTurn => self.run_disk_turn(),
            Event::Calm => self.calm_down(),
        }
    }

    fn start_pod(&mut self, m: usize) {
        let (boot, pg) = (self.dice.number(), self.id());
        let (now, role, is_deployed) = (self.now, self.role_of(m), self.is_deployed(m));
        let Some(member) = self.members.get_mut(m) else { return };
        if member.pod.is_some() || member.zombie || member.node_gone.is_some() || !is_deployed {
            return;
        }
        if !self.world_rules.seal_durable {
            member.promise.sealed_below = ha::Epoch(0);
        }
        member.agent_frozen = 0;
        member.supervisor_frozen = 0;
        member.pg_frozen = 0;
        member.pod = Some(Pod {
            boot: Boot(boot),
            agent: None,
            beat: now,
            pg,
            state: PostgresState::Down,
            terminating: false,
            lease_from: None,
            role,
            major: 0,
        });
        self.choose_image(m);
        if role.is_passive() {
            self.note_passive_life(m, Boot(boot));
        }
        self.say(|| format!("pg-{m} pod starts, boot {boot:016x}"));
        self.later(50 * MS, Event::AgentStart { m, pod: boot });
        self.later(500 * MS, Event::Supervise { m, pod: boot });
    }

    /// Runs the supervisor's periodic check, which kills PostgreSQL if the agent is silent too long (§5).
    fn supervise(&mut self, m: usize, pod: u64) {
        let now = self.now;
        let Some(member) = self.members.get_mut(m) else { return };
        let frozen = member.agent_frozen > now;
        let Some(running) = member.pod.as_mut().filter(|running| running.boot.0 == pod) else { return };
        if running.agent.is_some() && !frozen {
            running.beat = now;
        }
        if running.beat == u64::MAX {
            return;
        }
        let silent = now.saturating_sub(running.beat) > 2 * SECOND;
        let runs = !matches!(running.state, PostgresState::Down);
        if silent && runs {
            self.say(|| format!("pg-{m} PID 1 kills Postgres: its agent is silent"));
            self.kill_postgres(m);
        }
        self.later(250 * MS, Event::Supervise { m, pod });
    }

    /// Ends the pod at once. `power` simulates a power failure, which may also lose unflushed WAL.
    pub fn kill_pod(&mut self, m: usize, power: bool) {
        // Backends that outlived their postmaster end with the pod. Their WAL stays on the volume.
        self.end_zombies_beside(m);
        self.kill_postgres(m);
        let Some(member) = self.members.get_mut(m) else { return };
        if power && let Some(data) = &mut member.data {
            let keep = self.dice.between(data.wal.flushed as u64, data.wal.end() as u64);
            data.wal.records.truncate(usize::try_from(keep).unwrap_or(0));
        }
        let Some(member) = self.members.get_mut(m) else { return };
        member.pod = None;
        member.agent_frozen = 0;
        member.supervisor_frozen = 0;
        member.pg_frozen = 0;
    }
}

/// Draws the weight of each kind of fault for this world. Some become frequent, and some never happen.
fn weights(seed: u64, dice: &mut Dice) -> [u64; FAULTS.len()] {
    let mut weights = [0; FAULTS.len()];
    // Kinds after the first `FIRST_FAULTS` use a separate generator. Adding a kind then does not shift the
    // main generator's numbers, so each seed keeps its cluster.
    let mut later = Dice::new(seed ^ 0x5EED);
    for (kind, (weight, (_, usual, _))) in weights.iter_mut().zip(FAULTS).enumerate() {
        let dice = if kind < FIRST_FAULTS { &mut *dice } else { &mut later };
        *weight = usual * dice.between(0, 3).pow(2);
    }
    weights
}
