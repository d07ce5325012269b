//! Runs scenarios. A scenario is a script for the simulated cluster, and a regression test for a known bug.
//!
//! A scenario file has comments (`#`), commands (`>`), and after each command its output. The runner
//! regenerates the whole file from its comments and commands. The simulated cluster has no random faults.
//!
//! The simulation stops at the first violated invariant. A command such as `past I13` lets it continue, to
//! show what loss the violation causes. `until` waits for a condition, `expect` checks a condition once, and
//! `always` checks a condition throughout a period (`scenario/claims.rs`).

mod claims;

use std::cell::RefCell;
use std::fmt::Write;

use anyhow::Context;
use ha::{DurabilityMode, Gate, Record, Rules, WhenShort};

use crate::api_server::Hidden;
use crate::dice::{MS, SECOND, seconds};
use crate::event::Event;
use crate::member::PostgresState;
use crate::mutation::{Mutation, WorldRules};
use crate::world::World;

struct ScenarioRunner {
    world: Option<World>,
    rules: Rules,
    world_rules: WorldRules,
    seed: u64,
}

/// Runs the scenario in `text`. Returns its comments and commands, each command followed by its output.
pub fn transcript(text: &str) -> anyhow::Result<String> {
    let (rules, world_rules) = (Rules::default(), WorldRules::default());
    let mut script = ScenarioRunner { world: None, rules, world_rules, seed: 1 };
    let mut out = String::new();
    for line in text.lines() {
        if line.starts_with('#') || (line.is_empty() && out.starts_with('#') && script.world.is_none()) {
            let _ = writeln!(out, "{line}");
        }
        let Some(command) = line.strip_prefix("> ") else { continue };
        let _ = writeln!(out, "{line}");
        let said = script.command(command).with_context(|| format!("in {command:?}, after\n{out}"))?;
        out.push_str(&said);
    }
    Ok(out)
}

impl ScenarioRunner {
    fn world(&mut self) -> anyhow::Result<&mut World> {
        self.world.as_mut().context("begin with `members N`")
    }

    fn command(&mut self, command: &str) -> anyhow::Result<String> {
        let words: Vec<&str> = command.split_whitespace().collect();
        match words.as_slice() {
            ["seed", seed] => self.seed = seed.parse()?,
            ["without", rule] => {
                let rule = Mutation::named(rule).context("no such rule")?;
                rule.switch_off(&mut self.rules, &mut self.world_rules);
            }
            ["members", n] => {
                let mut world = World::quiet(n.parse()?, self.seed, self.rules, self.world_rules);
                world.transcript = true;
                world.notes = Some(RefCell::default());
                self.world = Some(world);
            }
            ["past", rule] => {
                self.world()?.past.insert((*rule).to_owned(), false);
            }
            ["show"] => return Ok(show(self.world()?)),
            ["run", time] => {
                let until = self.world()?.now + duration(time)?;
                return self.run(|world| world.now >= until, until);
            }
            ["until", rest @ ..] => {
                let bound = self.world()?.now + 60 * SECOND;
                claims::holds(self.world()?, rest)?;
                let said = self.run(|world| claims::holds(world, rest).unwrap_or(true), bound)?;
                anyhow::ensure!(
                    self.world()?.now < bound,
                    "not within a minute: {said}{}",
                    show(self.world()?)
                );
                return Ok(said);
            }
            ["expect", rest @ ..] => {
                let world = self.world()?;
                anyhow::ensure!(claims::holds(world, rest)?, "it is not so: {}", show(world));
            }
            ["always", time, rest @ ..] => {
                let until = self.world()?.now + duration(time)?;
                claims::holds(self.world()?, rest)?;
                let lasts = |world: &World| claims::holds(world, rest).unwrap_or(false);
                let said = self.run(|world| world.now >= until || !lasts(world), until)?;
                let world = self.world()?;
                anyhow::ensure!(lasts(world), "not always: {said}{}", show(world));
                return Ok(said);
            }
            _ => act(self.world()?, &words)?,
        }
        Ok(self.world.as_mut().map_or_default(take_transcript))
    }

    fn run(&mut self, done: impl Fn(&World) -> bool, bound: u64) -> anyhow::Result<String> {
        let world = self.world()?;
        while world.violation.is_none() && world.now < bound && !done(world) && world.step() {}
        Ok(take_transcript(world))
    }
}

fn take_transcript(world: &mut World) -> String {
    let notes = world.notes.replace(RefCell::default()).map_or_default(RefCell::into_inner);
    let mut said = String::new();
    for note in notes {
        let _ = writeln!(said, "{}", note.trim_end());
    }
    said
}

fn duration(text: &str) -> anyhow::Result<u64> {
    let (number, unit) = match text.strip_suffix("ms") {
        Some(number) => (number, SECOND / 1000),
        None => (text.strip_suffix('s').context("a time such as 5s or 300ms")?, SECOND),
    };
    Ok(number.parse::<u64>()? * unit)
}

fn member(world: &World, name: &str) -> anyhow::Result<usize> {
    world.members.iter().position(|member| member.name.0 == name).with_context(|| format!("no member {name}"))
}

#[allow(clippy::too_many_lines, reason = "one arm per command")]
fn act(world: &mut World, words: &[&str]) -> anyhow::Result<()> {
    match words {
        ["kill", "postgres", name] => world.kill_postgres(member(world, name)?),
        ["kill", "postmaster", name] => world.kill_postmaster(member(world, name)?),
        ["kill", "agent", name, "for", time] => {
            let m = member(world, name)?;
            let delay = duration(time)?;
            if let Some(pod) = world.pod_mut(m) {
                pod.agent = None;
                let pod = pod.boot.0;
                world.later(delay, Event::AgentStart { m, pod });
            }
        }
        ["kill" | "power", what @ .., name, "for", time] => {
            let m = member(world, name)?;
            world.kill_pod(m, what.is_empty());
            world.later(duration(time)?, Event::PodStart { m });
        }
        ["freeze", "supervisor", name, "for", time] => {
            let m = member(world, name)?;
            world.freeze_supervisor(m, duration(time)?);
        }
        ["freeze", what, name, "for", time] => {
            let (m, long) = (member(world, name)?, duration(time)?);
            let until = world.now + long;
            if let Some(member) = world.members.get_mut(m) {
                if *what != "postgres" {
                    member.agent_frozen = until;
                }
                if *what != "agent" {
                    member.pg_frozen = until;
                }
            }
            world.thaw_after(m, long, *what == "vm");
        }
        ["remove-wal", name] => world.remove_wal(member(world, name)?),
        ["unanswered", name, "for", time] => world.stop_answering(member(world, name)?, duration(time)?),
        ["cut", name] => world.net.isolate(member(world, name)?, false),
        ["cut", name, "from", other] => {
            let (one, other) = (member(world, name)?, member(world, other)?);
            world.net.cut_both(one, other);
        }
        ["cut", name, "to", other] => {
            let (from, to) = (member(world, name)?, member(world, other)?);
            world.net.cut(from, to);
        }
        ["slow", name, "to", other, time] => {
            // Delays messages by up to `time`, without losing any.
            let (from, to, most) = (member(world, name)?, member(world, other)?, duration(time)?);
            if let Some(link) = world.net.link_mut(from, to) {
                link.delay = most / MS;
            }
        }
        ["keeps-late", name] => {
            // An agent saves the newest record that it has seen in its promise file. Make that write hang, so
            // that the saved record is no longer updated.
            let m = member(world, name)?;
            let agent = world.pod_mut(m).and_then(|pod| pod.agent.as_mut());
            agent.context("no agent")?.keeping = true;
        }
        ["late-checkpoint", name, time] => {
            // The checkpoint after this member's promotion takes `time` (P22).
            let (m, delay) = (member(world, name)?, duration(time)?);
            let data = world.data_mut(m);
            data.context("no data directory")?.late_checkpoint = Some(delay);
        }
        ["cut", name, "api"] => {
            let m = member(world, name)?;
            world.net.set_api(m, false);
        }
        ["heal", name, "links"] => {
            let m = member(world, name)?;
            world.net.isolate(m, true);
        }
        ["heal", name, "api"] => {
            let m = member(world, name)?;
            world.net.set_api(m, true);
        }
        ["heal"] => {
            world.net.mend();
            world.api.down = false;
        }
        ["api", "down"] => world.api.down = true,
        ["api", "up"] => world.api.down = false,
        ["api", "loses-answers", share] => world.api.lost_answers = share.parse()?,
        ["api", "refuses", share] => world.api.refuses = share.parse()?,
        ["api", "late", share] => world.api.late = share.parse()?,
        ["api", "repeats", share] => world.api.repeats = share.parse()?,
        ["record", "deleted"] => {
            world.api.hidden = Some(Hidden::Missing);
            world.api.place = None;
        }
        ["proxies", "never", "quiet"] => world.proxy_wait = ha::PROXY_QUIET_TIMEOUT.as_nanos().try_into()?,
        ["operator"] => world.start_operator(),
        ["record", "edited"] => world.api.hidden = Some(Hidden::Tampered),
        ["record", "restored", "epoch", epoch] => {
            let of = |(old, _): &&(Record, u64)| old.epoch.0.to_string() == *epoch;
            let (old, version) =
                world.api.backups.iter().rev().find(of).cloned().context("no backup of that epoch")?;
            world.restore_record(old, version);
        }
        ["record", "restored", "write", write] => {
            let of = |(old, _): &&(Record, u64)| old.generation.to_string() == *write;
            let (old, version) =
                world.api.backups.iter().rev().find(of).cloned().context("no backup of that write")?;
            world.restore_record(old, version);
        }
        ["record", "acks", acks] => {
            // A manual edit of the record. It changes neither the generation nor the Lease's spec.
            world.api.newest = Some(world.api.record.clone());
            if let Some(newest) = world.api.record.electorates.last_mut() {
                newest.acks = acks.parse()?;
            }
            world.api.version += 1;
        }
        ["promote", name, "after", "epoch", epoch] => {
            let m = member(world, name)?;
            world.request_forced_promotion(m, ha::Epoch(epoch.parse()?));
        }
        ["record", "mended"] => world.mend_record(),
        ["switchover", name] => {
            let to = member(world, name).map(|m| world.members.get(m).map(|member| member.name.clone()))?;
            world.api.request_switchover(to);
        }
        ["wish", what @ ..] => change_settings(world, what)?,
        ["disk", "full", name, "for", time] => {
            let (m, until) = (member(world, name)?, world.now + duration(time)?);
            if let Some(member) = world.members.get_mut(m) {
                member.full_until = until;
            }
        }
        ["swap-volumes", name, other] => {
            let (m, other) = (member(world, name)?, member(world, other)?);
            world.swap_volumes(m, other);
        }
        ["force-delete", name] => {
            let m = member(world, name)?;
            anyhow::ensure!(world.force_delete(m), "{name} is no primary");
        }
        // A human confirms that the leader's old life has ended. Does nothing unless the leader's pod has
        // moved to another node, where the new life cannot tell whether the old one still runs.
        ["attest"] => world.attest(),
        ["end-ghosts"] => {
            for z in world.member_count()..world.members.len() {
                world.end_zombie(z);
            }
        }
        ["stall", "replay", name, "for", time] => {
            let (m, until) = (member(world, name)?, world.now + duration(time)?);
            let at = world.members.get(m).map_or(0, |member| member.replayed(world.now));
            if let Some(standby) = world.standby_mut(m) {
                standby.stall = Some((until, at));
            }
        }
        ["rewind-breaks", name] => {
            let m = member(world, name)?;
            if let Some(member) = world.members.get_mut(m) {
                member.promise.rewinding = true;
            }
        }
        ["catching-up", name] => {
            let m = member(world, name)?;
            if let Some(member) = world.members.get_mut(m)
                && let Some(data) = &mut member.data
            {
                // The copy can never become consistent: it needs WAL that its leader will never flush.
                data.consistent_at = data.wal.end() + 1_000_000;
                member.promise.catching_up = Some(data.wal.timeline());
            }
        }
        ["terminate", name] => world.terminate(member(world, name)?),
        ["lose", "volume", name] => world.replace_volume(member(world, name)?),
        _ => anyhow::bail!("no such command"),
    }
    Ok(())
}

fn change_settings(world: &mut World, what: &[&str]) -> anyhow::Result<()> {
    match what {
        ["acks", acks] => world.settings.acks = acks.parse()?,
        ["no-log-comparison"] => world.settings.compares_logs = false,
        ["paused"] => world.settings.paused = true,
        ["unpaused"] => world.settings.paused = false,
        ["block"] => world.settings.when_short = WhenShort::Block,
        ["async"] => world.settings.mode = DurabilityMode::Async,
        ["lag", records] => world.settings.max_lag_bytes = records.parse()?,
        ["leaving", name] => {
            world.settings.leaving.insert(ha::MemberName((*name).to_owned()));
        }
        ["switchover", "to", name, "in", "epoch", epoch] => {
            let (epoch, to) = (ha::Epoch(epoch.parse()?), Some(ha::MemberName((*name).to_owned())));
            world.settings.switchover = Some(ha::RequestedSwitchover { epoch, to });
        }
        ["never", name] => {
            world.settings.electable.remove(&ha::MemberName((*name).to_owned()));
        }
        ["electable", name] => {
            world.settings.electable.insert(ha::MemberName((*name).to_owned()));
        }
        ["priority", name, value] => {
            world.settings.priorities.insert(ha::MemberName((*name).to_owned()), value.parse()?);
        }
        _ => anyhow::bail!("no such wish"),
    }
    for member in &mut world.members {
        member.settings = world.settings.clone();
    }
    Ok(())
}

fn show(world: &World) -> String {
    let mut out = String::new();
    let record = &world.api.record;
    let leader = record.leader.as_ref().map_or("nobody", |leader| leader.name.0.as_str());
    let electorates: Vec<String> = record
        .electorates
        .iter()
        .map(|one| {
            let names: Vec<&str> = one.members.iter().map(|id| id.name.0.as_str()).collect();
            format!("{}: {} of [{}]", one.leader.name, one.acks, names.join(" "))
        })
        .collect();
    let _ = writeln!(
        out,
        "{:>9.3}  record: epoch {} timeline {} leader {leader}, {}",
        seconds(world.now),
        record.epoch,
        record.timeline,
        electorates.join("; ")
    );
    for member in &world.members {
        let Some(pod) = &member.pod else {
            if !member.zombie {
                let _ = writeln!(out, "           {}: no pod", member.name);
            }
            continue;
        };
        let state = match &pod.state {
            PostgresState::Down => "down".to_owned(),
            PostgresState::Starting(_) => "starting".to_owned(),
            PostgresState::Standby(standby) => match (&standby.upstream, standby.conn) {
                (Some(upstream), Some(_)) => format!("streams from {}", upstream.member.name),
                (Some(upstream), None) => format!("looks for {}", upstream.member.name),
                _ => "standby without an upstream".to_owned(),
            },
            PostgresState::Primary(primary) => format!(
                "primary on timeline {}, gate {}, {} commits wait",
                primary.timeline,
                if primary.gate == Gate::Open { "open" } else { "closed" },
                if primary.waiting.is_empty() { "no" } else { "some" },
            ),
        };
        let sealed = member.promise.sealed_below;
        let seal = if sealed > record.epoch { format!(", sealed below {sealed}") } else { String::new() };
        let zombie = if member.zombie { " (ghost)" } else { "" };
        let broken = if member.promise.rewinding { ", half rewound" } else { "" };
        let _ = writeln!(out, "           {}{zombie}: {state}{seal}{broken}", member.name);
    }
    let late = world.now.saturating_sub(world.oracle.acknowledged_at) > SECOND;
    let _ =
        writeln!(out, "           commits are {}", if late { "not acknowledged" } else { "acknowledged" });
    out
}
