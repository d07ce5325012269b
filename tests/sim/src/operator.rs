//! Models zero, one or two operator processes. Each has a cache that may lag.
//!
//! Only the operator's part in the protocol is modeled. The operator:
//! - passes the users' settings on to the members;
//! - empties the write route (the write Service's endpoint) when the route's pod is gone (K3);
//! - deletes ("gives up") a volume whose node is gone (K14);
//! - creates the record before the first pod starts.
//!
//! In the product, a Lease lets only one operator process act. Here two may act, because safety must not
//! depend on that Lease. The operator is often down for a while, to test that a failover works without it.
//! Members then use the last settings that reached them (§1.4). After the cluster has recovered, the operator
//! must write nothing (L2).
//!
//! If the record is deleted, the operator restores it from what the members have stored
//! (`lost_record.rs`). A faulty process creates an uninitialised record instead (K15).

use std::collections::BTreeMap;
use std::rc::Rc;

use ha::{Boot, Epoch, Incarnation, MemberId, NotRebuilt, Phase, Record, Settings};

use crate::api_server::Hidden;
use crate::dice::{Dice, SECOND};
use crate::event::Event;
use crate::lost_record::RebuildAttempt;
use crate::world::World;

/// The time from the loss of a node until its pods are deleted and their replacements are pending.
const NODE_LOST: u64 = 7 * SECOND;

#[derive(Debug, Clone)]
struct CachedView {
    at: u64,
    record: Rc<Record>,
    route: Option<(Epoch, Boot)>,
}

#[derive(Debug)]
pub(crate) struct OperatorProcess {
    pub(crate) life: u64,
    /// Whether the process wrongly creates an uninitialised record if the record is missing.
    faulty: bool,
    /// How far the process's cache of settings, record and write route lags, in nanoseconds.
    lag: u64,
    /// The newest settings that the process has seen, as an index into `Operators::wishes`. Never decreases.
    seen: usize,
    saw: Option<CachedView>,
}

/// All processes of the operator, and what they write.
#[derive(Debug)]
pub struct Operators {
    pub(crate) dice: Dice,
    pub(crate) copies: Vec<OperatorProcess>,
    /// The attempts to restore a lost record, each with the members' answers so far.
    pub(crate) attempts: BTreeMap<u64, RebuildAttempt>,
    /// Why the last attempt to restore the record failed.
    pub(crate) not_rebuilt: Option<NotRebuilt>,
    /// Every version of the users' settings, each with the time when it was made.
    wishes: Vec<(u64, Rc<Settings>)>,
    /// The settings that the operator has written for the members. `version` grows with each write.
    settings: Rc<Settings>,
    version: u64,
    pub writes: u64,
}

impl Operators {
    fn start(&mut self, life: u64, faulty: bool, lag: u64) {
        let seen = self.wishes.len().saturating_sub(1);
        self.copies.push(OperatorProcess { life, faulty, lag, seen, saw: None });
    }
}

impl World {
    pub(crate) fn start_operator(&mut self) {
        let settings = Rc::new(self.settings.clone());
        self.operators = Some(Operators {
            dice: Dice::new(self.seed ^ 0xC0_11EC),
            copies: Vec::new(),
            attempts: BTreeMap::new(),
            not_rebuilt: None,
            wishes: vec![(self.now, settings.clone())],
            settings,
            version: 1,
            writes: 0,
        });
        self.run_operators(&[(false, 0)]);
    }

    /// Replaces all operator processes. `copies` has one `(faulty, lag)` pair for each new `OperatorProcess`.
    fn run_operators(&mut self, copies: &[(bool, u64)]) {
        let lives: Vec<u64> = copies.iter().map(|_| self.id()).collect();
        let Some(operators) = &mut self.operators else { return };
        operators.copies.clear();
        for (life, (faulty, lag)) in lives.iter().zip(copies) {
            operators.start(*life, *faulty, *lag);
        }
        for copy in lives {
            let soon = self.operators.as_mut().map_or(0, |all| all.dice.millis(10, 1_500));
            self.later(soon, Event::Reconcile { copy, again: true });
        }
    }

    /// Injects a fault: for a while the operator is down, runs twice, is faulty, or lags.
    pub(crate) fn disturb_operators(&mut self) {
        let until = self.dice.millis(3_000, 25_000);
        let (what, lag) = (self.dice.between(0, 4), self.dice.millis(1_000, 12_000));
        let copies: &[(bool, u64)] = match what {
            0 => &[],
            1 => &[(false, 0), (false, lag)],
            2 => &[(false, lag / 4), (true, 0)],
            3 => &[(true, 0)],
            _ => &[(false, lag)],
        };
        self.say(|| {
            format!("FAULT copies of the operator, faulty or not, and nanoseconds behind: {copies:?}")
        });
        self.run_operators(copies);
        self.later(until, Event::Heal(crate::faults::Heal::Operators));
        if what == 3 && self.dice.permille(600) {
            // Delete the record, so that the faulty process creates an uninitialised one.
            self.lose_record(Hidden::Missing);
        }
    }

    /// Makes every operator process reconcile soon, as if its watch had reported a deletion.
    pub(crate) fn wake_operators(&mut self) {
        let Some(all) = &mut self.operators else { return };
        let looks: Vec<(u64, u64)> =
            all.copies.iter().map(|copy| (copy.life, copy.lag + all.dice.millis(10, 600))).collect();
        for (copy, delay) in looks {
            self.later(delay, Event::Reconcile { copy, again: false });
        }
    }

    /// Restarts the operator with a cache that is filled once and then stays stale for a while.
    pub(crate) fn freeze_view_of_operators(&mut self) {
        let lag = self.dice.millis(13_000, 16_000);
        self.say(|| format!("FAULT a copy of the operator is {lag} ns behind"));
        self.run_operators(&[(false, lag)]);
    }

    /// Returns to a single sound process without lag.
    pub(crate) fn restart_operator(&mut self) {
        self.run_operators(&[(false, 0)]);
    }

    /// Called after a user changed the settings. Each operator process sees the change after its own delay,
    /// and then writes it for the members. If the world models no operator, members get the change directly.
    pub fn publish_settings(&mut self) {
        let wanted = Rc::new(self.settings.clone());
        let now = self.now;
        let Some(all) = &mut self.operators else {
            for m in 0..self.member_count() {
                let soon = self.dice.permille(700);
                let delay = if soon { self.dice.millis(5, 300) } else { self.dice.millis(300, 8_000) };
                self.later(delay, Event::Wishes { m, version: 0, settings: wanted.clone() });
            }
            return;
        };
        all.wishes.push((now, wanted));
        let looks: Vec<(u64, u64)> =
            all.copies.iter().map(|copy| (copy.life, copy.lag + all.dice.millis(2, 100))).collect();
        for (copy, delay) in looks {
            self.later(delay, Event::Reconcile { copy, again: false });
        }
    }

    /// Writes the settings at once, like an operator without lag. Member `m` sees them after `soon`.
    pub(crate) fn deliver_settings_soon(&mut self, m: usize, soon: u64) {
        let wanted = Rc::new(self.settings.clone());
        let Some(mut all) = self.operators.take() else {
            self.later(soon, Event::Wishes { m, version: 0, settings: wanted });
            return;
        };
        all.wishes.push((self.now, wanted.clone()));
        for copy in &mut all.copies {
            copy.seen = all.wishes.len() - 1;
        }
        self.write_settings(&mut all, wanted, Some((m, soon)));
        self.operators = Some(all);
    }

    /// Writes the settings for the members. Each member sees them after a random delay. `first` is an
    /// optional `(member, delay)` pair that fixes the delay for one member.
    fn write_settings(&mut self, all: &mut Operators, settings: Rc<Settings>, first: Option<(usize, u64)>) {
        all.settings = settings;
        all.version += 1;
        all.writes += 1;
        for m in 0..self.member_count() {
            let soon = all.dice.permille(700);
            let delay = if soon { all.dice.millis(5, 300) } else { all.dice.millis(300, 8_000) };
            let delay = first.filter(|(one, _)| *one == m).map_or(delay, |(_, soon)| soon);
            self.later(delay, Event::Wishes { m, version: all.version, settings: all.settings.clone() });
        }
    }

    /// A watch delivers the settings to this member.
    pub(crate) fn apply_settings(&mut self, m: usize, version: u64, settings: &Rc<Settings>) {
        let reached = self.net.reaches_api(m) && !self.api.down;
        if version > 0 && !reached {
            self.later(SECOND / 2, Event::Wishes { m, version, settings: settings.clone() });
            return;
        }
        let Some(member) = self.members.get_mut(m).filter(|member| member.settings_version <= version) else {
            return;
        };
        member.settings_version = version;
        member.settings = Settings::clone(settings);
        self.wake_agent(m);
    }

    pub(crate) fn reconcile(&mut self, life: u64, again: bool) {
        let Some(mut all) = self.operators.take() else { return };
        if let Some(mut copy) =
            all.copies.iter().position(|copy| copy.life == life).map(|i| all.copies.remove(i))
        {
            if again {
                let pause = all.dice.millis(1_000, 4_000);
                self.later(pause, Event::Reconcile { copy: life, again });
            }
            if !self.api.down {
                self.run_operator_turn(&mut all, &mut copy);
            }
            all.copies.push(copy);
        }
        self.operators = Some(all);
    }

    fn run_operator_turn(&mut self, all: &mut Operators, copy: &mut OperatorProcess) {
        let seen = all.wishes.iter().rposition(|(since, _)| since + copy.lag <= self.now).unwrap_or(0);
        copy.seen = copy.seen.max(seen);
        if let Some((_, wanted)) = all.wishes.get(copy.seen).cloned() {
            let rendered = self.render(&wanted, &all.settings);
            if rendered != *all.settings {
                self.say(|| "a copy of the operator writes the settings".to_owned());
                self.write_settings(all, Rc::new(rendered), None);
            }
        }
        let paused = all.settings.paused;
        // The record and the route come from the cache, but the list of pods is always current.
        if let Some(CachedView { record, route, .. }) = copy.saw.clone().filter(|_| !paused) {
            self.patch_images(&record);
            self.check_route(all, route);
            let writable =
                record.leader.as_ref().is_some_and(|leader| route == Some((record.epoch, leader.boot)));
            if writable {
                self.check_lost_nodes(all, &record);
            }
        }
        if copy.faulty {
            self.create_record(all);
        } else if !paused {
            self.restore_record_if_missing(all, copy.life);
        }
        let due = copy.saw.as_ref().is_none_or(|saw| self.now - saw.at >= copy.lag);
        if due && self.api.hidden.is_none() {
            let record = Rc::new(self.api.record.clone());
            copy.saw = Some(CachedView { at: self.now, record, route: self.api.route });
        }
    }

    /// Builds the members' settings from the users' settings (`wanted`), and marks members on lost nodes as
    /// leaving. While the cluster is paused, keeps the previous settings (`told`) and only sets `paused`.
    fn render(&self, wanted: &Settings, told: &Settings) -> Settings {
        if wanted.paused {
            return Settings { paused: true, ..told.clone() };
        }
        let gone = (0..self.member_count()).filter(|m| self.is_node_lost(*m));
        let gone = gone.filter_map(|m| self.members.get(m).map(|member| member.name.clone()));
        let leaving = wanted.leaving.iter().cloned().chain(gone).collect();
        Settings { leaving, ..wanted.clone() }
    }

    /// Empties the write route if the pod that it points at is gone. The operator reads the route first and
    /// then lists the pods. Its write succeeds only if the route has not changed since it was read (K3).
    fn check_route(&mut self, all: &mut Operators, route: Option<(Epoch, Boot)>) {
        let Some((epoch, boot)) = route.filter(|(_, boot)| *boot != Boot(0)) else { return };
        let there = self
            .members
            .iter()
            .any(|member| !member.zombie && member.pod.as_ref().is_some_and(|pod| pod.boot == boot));
        if !there {
            let delay = all.dice.millis(1, 60);
            self.later(delay, Event::EmptyRoute { seen: (epoch, boot) });
        }
    }

    /// Applies the write that `check_route` scheduled. `seen` is the route as the operator read it.
    pub(crate) fn empty_route(&mut self, seen: (Epoch, Boot)) {
        if self.api.down || (self.world_rules.route_compare && self.api.route != Some(seen)) {
            return;
        }
        self.say(|| "a copy of the operator empties the write route".to_owned());
        self.judge_published(seen.0);
        self.api.route = Some((seen.0, Boot(0)));
        self.count_write();
    }

    /// Deletes the volume of a member whose node is gone, if all of these hold (K14, S6):
    /// - Another member leads and still has a pod.
    /// - No electorate names the lost member.
    /// - Enough members of the current electorate still have a pod to supply the `acks` of the settings.
    fn check_lost_nodes(&mut self, all: &mut Operators, record: &Rc<Record>) {
        let Some(leader) = record.leader.as_ref().filter(|_| record.phase == Phase::Running) else { return };
        let lost: Vec<(usize, MemberId)> = (0..self.member_count())
            .filter(|m| self.is_node_lost(*m))
            .filter_map(|m| Some((m, self.members.get(m)?.id())))
            .collect();
        for (m, id) in lost {
            let well = |name: &ha::MemberName| {
                self.members.iter().any(|member| {
                    !member.zombie && member.name == *name && member.name != id.name && member.pod.is_some()
                })
            };
            let named = |electorate: &ha::Electorate| {
                electorate.members.iter().any(|member| member.name == id.name)
                    || electorate.leader.name == id.name
            };
            let needed = self.world_rules.give_up_spare_only && record.electorates.iter().any(named);
            let good = record
                .current_electorate()
                .map_or(0, |newest| newest.members.iter().filter(|member| well(&member.name)).count());
            let enough = good >= self.settings.acks.max(1) as usize;
            if leader.name != id.name && well(&leader.name) && !needed && enough {
                let delay = all.dice.millis(1, 60);
                let (incarnation, seen) = (id.incarnation, Some(record.clone()));
                self.later(delay, Event::GiveUp { m, incarnation, seen });
            }
        }
    }

    /// Whether the member's node has been gone for long enough that its new pod is waiting for a node.
    fn is_node_lost(&self, m: usize) -> bool {
        self.members.get(m).is_some_and(|member| {
            member.pod.is_none() && member.node_gone.is_some_and(|since| self.now - since > NODE_LOST)
        })
    }

    /// Deletes a volume. This function runs twice: the first run checks that the record still equals `seen`
    /// and that its leader knows no newer one. It schedules the second with `seen: None`. The second run
    /// deletes the volume claim by its UID. The member then starts on another node with an empty volume.
    pub(crate) fn give_up(&mut self, m: usize, incarnation: Incarnation, seen: Option<Rc<Record>>) {
        let same = self.members.get(m).is_some_and(|member| member.promise.incarnation == incarnation);
        if self.api.down || !same || !self.is_node_lost(m) {
            return;
        }
        if let Some(seen) = seen {
            let unchanged = self.api.hidden.is_none() && self.api.record == *seen;
            let confirmed = !self.world_rules.give_up_asks_leader || self.leader_confirms(&seen);
            if confirmed && (unchanged || !self.world_rules.give_up_rereads) {
                let delay = self.operators.as_mut().map_or(0, |all| all.dice.millis(1, 40));
                self.later(delay, Event::GiveUp { m, incarnation, seen: None });
            }
            return;
        }
        self.say(|| format!("a copy of the operator gives up the volume of pg-{m}"));
        self.judge_wiped(m);
        if let Some(member) = self.members.get_mut(m) {
            member.node_gone = None;
        }
        self.replace_volume(m);
        self.count_write();
    }

    /// Any running agent answers, even one that is cut off or frozen. Silence would only make the operator wait.
    fn leader_confirms(&self, record: &Record) -> bool {
        let answer = |m: usize| {
            Some(ha::lost_record::known(&self.members.get(m)?.agent()?.memory, &self.view_without_peers(m)?))
        };
        (0..self.member_count()).filter_map(answer).any(|known| known.confirm(record).is_ok())
    }

    fn count_write(&mut self) {
        if let Some(all) = &mut self.operators {
            all.writes += 1;
        }
    }

    /// Replaces a missing record by an uninitialised one, as only a faulty process does (K15). Does nothing
    /// until every member has stored the newest record. A member that lacks the newest record might not
    /// detect the replacement, and no protocol could stay safe in that case.
    fn create_record(&mut self, all: &mut Operators) {
        let all_know = self.members.iter().all(|member| {
            let kept = member.promise.last_record.as_ref();
            member.data.is_some() && kept.is_some_and(|kept| !kept.is_older_than(&self.api.record))
        });
        let something = self.api.newest.is_some() || self.api.place.is_some();
        if self.api.hidden != Some(Hidden::Missing) || something || !all_know {
            return;
        }
        self.say(|| "a faulty copy of the operator makes an uninitialised record".to_owned());
        let old = std::mem::replace(&mut self.api.record, Record::uninitialised("cluster"));
        self.api.newest = Some(old);
        self.api.hidden = None;
        self.api.version += 1;
        all.writes += 1;
    }
}
