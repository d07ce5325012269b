//! One repetition of the failover benchmark: causes a fault while clients write, waits for its effect, ends
//! the fault, and judges the result. A *term* is an epoch of Matriarch, or its equivalent in Patroni.
//!
//! An error before the fault aborts the repetition, since nothing was measured. A later error is recorded in
//! the repetition's `ResultLine`, and the measurement continues.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::isolated::IsolatedClient;
use super::line::{DEFAULT_AWAY_S, ResultLine};
use super::load::{BackgroundLoad, LoadPod};
use super::machine::Machine;
use super::rejoin::{self, Rewound};
use super::system::System;
use super::timeline::{self, ViewHistory};
use super::unknown::Proxies;
use super::{speed, steps};
use crate::client::{ClientOptions, ClientPod, Judgement, Verdict};
use crate::cluster::{FORM_TIMEOUT, HANG_LIMIT, HEAL_TIMEOUT, merge};
use crate::faults::{self, Expected, Fault, FaultSequence, MemberDisk, Victim};
use crate::judge;
use crate::wait;
use crate::world::{E2eWorld, now};

/// How long clients write before the fault. The gap can only be measured from an earlier write.
const LEAD_TIME: Duration = Duration::from_secs(2);
/// The same under a busy load, where this time also shows how long writes pause without a fault.
const BUSY_LEAD_TIME: Duration = Duration::from_secs(20);
/// How long the chart of a repetition (`picture.rs`) continues after writes have resumed.
const PICTURE_TAIL_MICROS: u64 = 10_000_000;

/// The options that stay the same for a whole series of repetitions.
#[derive(Debug, Clone)]
pub(crate) struct Conditions {
    pub(crate) peer: String,
    pub(crate) build: String,
    /// The directory for the members' logs of each pause.
    pub(crate) logs: std::path::PathBuf,
    /// The merge patch for the manifest of the cluster under test.
    pub(crate) settings: Value,
    /// Whether an unrelated EndpointSlice keeps changing, to trigger kube-proxy's rate limit (K4).
    pub(crate) slice_changes: bool,
    /// The duration of faults that must not cause a failover, such as an outage of the API server.
    pub(crate) away: Duration,
    /// A fixed duration for every fault, regardless of its effect.
    pub(crate) lasts: Option<Duration>,
    pub(crate) then: Option<Fault>,
    /// Whether clients run other workloads besides writing single rows.
    pub(crate) more_clients: bool,
    pub(crate) under: Option<BackgroundLoad>,
    pub(crate) machine: Machine,
}

impl Conditions {
    pub(crate) fn line(&self) -> ResultLine {
        ResultLine {
            peer: self.peer.clone(),
            build: self.build.clone(),
            settings: self.settings.clone(),
            slice_changes: self.slice_changes,
            more_clients: self.more_clients,
            under: self.under.map(|load| load.name().to_owned()),
            away_s: Some(self.away.as_secs()).filter(|seconds| *seconds != DEFAULT_AWAY_S),
            lasts_s: self.lasts.map(|lasts| lasts.as_secs()),
            machine: self.machine.clone(),
            ..ResultLine::default()
        }
    }

    fn is_busy(&self) -> bool {
        self.under.is_some_and(BackgroundLoad::is_busy)
    }

    /// The settings of the system that gets this fault. Only a hung volume needs a loop device, whose slower
    /// flushes would distort the other results.
    pub(crate) fn settings_for(&self, fault: Fault) -> Value {
        let mut settings = self.settings.clone();
        if [Some(fault), self.then].contains(&Some(Fault::VolumeHung)) {
            merge(&mut settings, &json!({"spec": {"storage": {"storageClass": MemberDisk::CLASS}}}));
        }
        settings
    }

    /// Returns the fixed duration of this fault, if it has one.
    ///
    /// In asynchronous mode, a primary that is cut off only from its peers still renews its lease at the API
    /// server. There is no failover to wait for, so that fault always gets a fixed duration. So does a hung
    /// volume, which a system may never notice.
    fn lasts(&self, fault: Fault) -> Option<Duration> {
        let is_leased = is_asynchronous(&self.settings);
        let is_hung = fault == Fault::VolumeHung && self.then.is_none();
        self.lasts.or((is_hung || (is_leased && fault == Fault::CutFromPeers)).then_some(self.away))
    }
}

pub(super) fn is_asynchronous(settings: &Value) -> bool {
    settings.pointer("/spec/durability/mode").is_some_and(|mode| mode == "async")
}

/// The times at which the phases of a repetition begin, in microseconds since 1970.
#[derive(Debug, Clone, Copy)]
struct FaultTimes {
    fault: u64,
    /// When the wait for the fault's effect ended: writes had resumed, or the fault had lasted long enough.
    over: u64,
    healed: u64,
}

/// Fails only if the preparation or the injection of the first fault fails.
pub(crate) async fn measure_once<S: System>(
    world: &E2eWorld,
    system: &S,
    fault: Fault,
    conditions: &Conditions,
) -> Result<ResultLine> {
    let observed = ViewHistory::default();
    let line = async {
        let victim = system.wait_until_whole(world, FORM_TIMEOUT).await?;
        if fault.without_operator() {
            faults::without_operator(world, &victim).await?;
            system.wait_until_whole(world, FORM_TIMEOUT).await?;
        }
        let view = wait::until("the watches show the primary", HANG_LIMIT, async || {
            let view = observed.last().filter(|view| view.open && view.leader.as_ref() == Some(&victim.pod));
            Ok(view.ok_or_else(|| "nothing".to_owned()))
        })
        .await?;
        let (term, members) =
            (view.term, view.roles.into_keys().map(|pod| system.cluster().member_host(&pod)));
        let work_us = speed::measure_work().await;
        let load = match conditions.under {
            Some(load) => Some(load.begin(world, system, &victim).await?),
            None => None,
        };
        let proxies = Proxies::read(world, system.cluster(), &conditions.settings, (fault, &victim)).await?;
        let options = ClientOptions {
            proxied: proxies.is_some(),
            node: Some(world.node_besides(&[&victim.node]).await?),
            all_workloads: conditions.more_clients,
            observe: if conditions.more_clients { members.collect() } else { Vec::new() },
            cheap_logins: true,
            promote: system.standbys_to_promote(world).await?,
            ..ClientOptions::default()
        };
        let client = ClientPod::start(world, system.cluster(), &options).await?;
        let isolated =
            IsolatedClient::start(world, system.cluster(), fault, &victim, conditions.more_clients).await?;
        let began = now();
        tokio::time::sleep(if conditions.is_busy() { BUSY_LEAD_TIME } else { LEAD_TIME }).await;
        let mut line = ResultLine {
            fault: FaultSequence { first: fault, then: conditions.then }.name(),
            at: Timestamp::now().to_string(),
            work_us,
            from: victim.pod.clone(),
            ..conditions.line()
        };
        let mut received_before = None;
        if conditions.is_busy() {
            line.calm_gap_ms = gaps(&client.between(world, began, now()).await?).into_values().max();
            received_before = Some(rejoin::received_bytes(world, &victim).await?);
        }
        if let Some(load) = &load {
            load.release(world).await?;
        }
        let at = now();
        if fault == Fault::Switchover {
            system.switch_over(world, &victim).await?;
        } else {
            fault.inject_into(world, &victim).await?;
        }
        line.made_ms = now().saturating_sub(at) / 1000;
        let injected = InjectedFault {
            world,
            system,
            fault,
            conditions,
            observed: &observed,
            victim: &victim,
            proxies,
            received_before,
            term,
            at,
        };
        let mut problems = Vec::new();
        injected.observe_until_healed(client, isolated, load, &mut line, &mut problems).await;
        note_error(&mut problems, world.status_judge.take_verdict());
        if !problems.is_empty() {
            line.failure = Some(problems.join("; "));
        }
        Ok(line)
    };
    tokio::select! {
        line = line => line,
        never = Box::pin(judge::status::keep_comparing(world)) => match never {},
        never = observed.observe(world, system) => match never {},
    }
}

struct InjectedFault<'a, S> {
    world: &'a E2eWorld,
    system: &'a S,
    fault: Fault,
    conditions: &'a Conditions,
    observed: &'a ViewHistory,
    victim: &'a Victim,
    proxies: Option<Proxies>,
    /// The bytes that the victim had received at the fault, if they are measured.
    received_before: Option<u64>,
    /// The term in which the fault was injected.
    term: u64,
    /// The time of the injection, in microseconds since 1970.
    at: u64,
}

impl<S: System> InjectedFault<'_, S> {
    async fn observe_until_healed(
        &self,
        mut client: ClientPod,
        isolated: Option<IsolatedClient>,
        mut load: Option<LoadPod>,
        line: &mut ResultLine,
        problems: &mut Vec<String>,
    ) {
        let world = self.world;
        let expected = match self.conditions.lasts(self.fault) {
            // With a fixed duration, a failover is allowed but not required.
            Some(_) => Expected::Pause,
            None => self.faults().expected_by(S::expected),
        };
        let mended = self.wait_for_effect(&client, expected, problems).await;
        let mut note = |outcome| note_error(problems, outcome);
        let over = now();
        let is_busy = self.conditions.is_busy();
        if let Some(load) = load.take_if(|_| !is_busy) {
            note(load.end(world).await);
        }
        let start = Instant::now();
        note(faults::end_all(world).await.context("end the faults"));
        let timeout = if is_busy { HEAL_TIMEOUT * 5 } else { HEAL_TIMEOUT };
        let healed = self.system.wait_until_healed(world, &client, timeout).await;
        if healed.is_ok() {
            line.whole_ms = Some(now().saturating_sub(self.at) / 1000);
            line.healed_ms = u64::try_from(start.elapsed().as_millis()).ok();
        }
        note(healed);
        if let Err(error) = self.count_rejoin(line).await {
            eprintln!("warning: the bytes that the old primary received are unknown: {error:#}");
        }
        if let Some(load) = load {
            note(load.end(world).await);
        }
        note(client.wait_until_resumed(world, now()).await.map(drop));
        let window = FaultTimes { fault: self.at, over, healed: now() };
        if expected == Expected::Nothing {
            note(self.ensure_same_term());
        }
        if let Some(at) = self.observed.opened_after(self.term) {
            line.epoch_ms = Some(at.saturating_sub(self.at) / 1000);
        }
        line.apart_ms = Some(self.observed.longest_disagreement(self.at, window.healed));
        line.to = self.observed.last().and_then(|view| view.leader).unwrap_or_default();
        line.postgres =
            client.ask(world, &self.system.cluster().write_host()).await.ok().map(|it| it.version);
        if let Some(isolated) = isolated {
            let cut = self.at.saturating_add(line.made_ms.saturating_mul(1000));
            let counted = isolated.acknowledgements(world, cut, mended.unwrap_or(over)).await;
            note(counted.map(|counted| line.isolated = Some(counted)));
            client = client.together_with(isolated.into_client());
        }
        match self.judge_clients(client, window, line).await {
            Ok(judged) => {
                add_counts(line, &judged.writers);
                problems.extend(judged.wrong());
                if let Some((causes, unexplained)) =
                    self.proxies.as_ref().map(|it| it.explain(&judged.writers))
                {
                    line.causes = causes;
                    problems.extend(unexplained);
                }
            }
            Err(error) => note_error(problems, Err(error)),
        }
        if line.lost > 0 {
            note_error(problems, self.check_reported_loss(line).await);
        }
    }

    async fn count_rejoin(&self, line: &mut ResultLine) -> Result<()> {
        let Some(before) = self.received_before else { return Ok(()) };
        line.received_bytes = rejoin::received_bytes(self.world, self.victim).await?.checked_sub(before);
        let logs = steps::read_logs(self.world, &self.victim.namespace, self.at..now()).await?;
        line.rewound = Rewound::find(&logs);
        self.save_logs(&format!("{}-rejoin", line.at), &logs)
    }

    fn faults(&self) -> FaultSequence {
        FaultSequence { first: self.fault, then: self.conditions.then }
    }

    /// Waits until the fault has taken effect or has lasted long enough. For a single fault with a fixed
    /// duration, ends the fault and returns the time of its end. Returns `None` in all other cases.
    async fn wait_for_effect(
        &self,
        client: &ClientPod,
        expected: Expected,
        problems: &mut Vec<String>,
    ) -> Option<u64> {
        let mut note = |outcome| note_error(problems, outcome);
        let (world, sequence) = (self.world, self.faults());
        if let Some(lasts) = self.conditions.lasts(self.fault) {
            tokio::time::sleep(lasts).await;
            let mended = now();
            note(faults::end_all(world).await.context("end the faults"));
            note(client.wait_until_resumed(world, now()).await.map(drop));
            return Some(mended);
        }
        let mut term = self.term;
        if let Some(then) = sequence.then {
            match self.inject_second(then).await {
                Ok(of) => term = of,
                Err(error) => note(Err(error)),
            }
        }
        if expected == Expected::Nothing || (sequence.then.is_some() && self.fault.prevents_elections()) {
            // No failover is expected while the fault is active, so keep it active for a set time.
            tokio::time::sleep(self.conditions.away).await;
        }
        if expected == Expected::Nothing {
            return None;
        }
        if sequence.then.is_some() && self.fault.prevents_elections() {
            note(faults::end_all(world).await.context("end the faults"));
        }
        if expected == Expected::NewEpoch {
            let last = S::expected(sequence.then.unwrap_or(self.fault));
            let since = if last == Expected::NewEpoch { term } else { self.term };
            note(self.wait_for_term_after(since).await);
        }
        note(client.wait_until_resumed(world, now()).await.map(drop));
        None
    }

    /// Called when acknowledged rows were lost. Checks that the system itself reports the loss, and that the
    /// loss is within the limit that the system promises.
    async fn check_reported_loss(&self, line: &mut ResultLine) -> Result<()> {
        let loss = self.system.reported_loss(self.world, self.at).await.context("rows are lost")?;
        let Some(loss) = loss else {
            bail!("{} of {} acknowledged rows lost", line.lost, line.acknowledged);
        };
        line.lost_bytes = loss.bytes;
        let Some(bytes) = loss.bytes else { return Ok(()) };
        ensure!(bytes <= loss.most, "{bytes} bytes lost, more than {}", loss.most);
        // A second fault may cause a second failover. The status then shows only the loss of that second
        // failover, which may be 0.
        ensure!(
            bytes > 0 || self.conditions.then.is_some(),
            "{} acknowledged rows lost, but the system reports no loss",
            line.lost
        );
        Ok(())
    }

    /// Waits until the first fault has taken effect, then injects the second fault into the current leader.
    /// Returns that leader's term.
    async fn inject_second(&self, then: Fault) -> Result<u64> {
        if S::expected(self.fault) == Expected::NewEpoch {
            wait::until("a later term", HANG_LIMIT, async || {
                let later = self.observed.last().is_some_and(|view| view.term > self.term);
                wait::when(later, || format!("{:?}", self.observed.last()))
            })
            .await?;
        } else {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        // If the first fault prevents elections, the original victim still leads.
        let next = if self.fault.prevents_elections() {
            self.victim.clone()
        } else {
            self.system.current_leader(self.world).await?
        };
        let term = self.observed.last().map_or(self.term, |view| view.term);
        then.inject_into(self.world, &next)
            .await
            .with_context(|| format!("inject the second fault into {}", next.pod))?;
        Ok(term)
    }

    async fn wait_for_term_after(&self, term: u64) -> Result<()> {
        // Wait longer with many dirty pages, which the primary writes before it switches over.
        let timeout =
            if self.conditions.under == Some(BackgroundLoad::DirtyPages) || self.conditions.is_busy() {
                HANG_LIMIT * 10
            } else {
                HANG_LIMIT
            };
        wait::until("a later term that is open", timeout, async || {
            wait::when(self.observed.opened_after(term).is_some(), || format!("{:?}", self.observed.last()))
        })
        .await
    }

    fn ensure_same_term(&self) -> Result<()> {
        match self.observed.last() {
            Some(view) if view.term == self.term && view.leader.as_ref() == Some(&self.victim.pod) => Ok(()),
            view => {
                bail!("{} led in term {}, which should have stayed; now {view:?}", self.victim.pod, self.term)
            }
        }
    }

    async fn judge_clients(
        &self,
        client: ClientPod,
        window: FaultTimes,
        line: &mut ResultLine,
    ) -> Result<Verdict> {
        let world = self.world;
        let during = client.between(world, window.fault, window.over).await?;
        let healing = client.between(world, window.over, window.healed).await?;
        line.gap_ms = gaps(&during);
        line.healing_gap_ms = gaps(&healing);
        let from = window.fault.saturating_sub(u64::try_from(LEAD_TIME.as_micros()).unwrap_or(0));
        let to = window.healed.min(window.over.saturating_add(PICTURE_TAIL_MICROS));
        // Stop the client before reading its log, or the log could end in the middle of a line.
        client.stop(world).await?;
        let acks = timeline::acknowledged(&client.log(world).await?)?;
        line.timeline = Some(self.observed.timeline(&acks, from, window.fault, to));
        if let Some(pause) =
            acks.get("fresh").and_then(|acks| steps::find_pause(acks, &(window.fault..window.over)))
            && let Err(error) = self.explain(&pause, line).await
        {
            eprintln!("warning: the steps of the pause are unknown: {error:#}");
        }
        client.judge(world, self.system.cluster()).await
    }

    async fn explain(&self, pause: &std::ops::Range<u64>, line: &mut ResultLine) -> Result<()> {
        let logs = steps::read_logs(self.world, &self.victim.namespace, self.at..pause.end).await?;
        if logs.is_empty() || line.from == line.to {
            return Ok(());
        }
        line.steps_ms = steps::split(&logs, &line.to, pause);
        self.save_logs(&line.at, &logs)
    }

    fn save_logs(&self, name: &str, logs: &[steps::MemberLogLine]) -> Result<()> {
        let lines: Vec<_> = logs.iter().map(|it| format!("{} {}\n", it.member, it.text)).collect();
        std::fs::create_dir_all(&self.conditions.logs)?;
        Ok(std::fs::write(self.conditions.logs.join(format!("{name}.log")), lines.concat())?)
    }
}

fn note_error(problems: &mut Vec<String>, outcome: Result<()>) {
    if let Err(error) = outcome {
        problems.push(format!("{error:#}"));
    }
}

fn add_counts(line: &mut ResultLine, judged: &[Judgement]) {
    for log in judged {
        line.acknowledged += log.ok;
        line.doubtful += log.unknown;
        line.lost += log.lost;
        line.duplicated += log.duplicated;
        line.wrongly_reported += log.phantom;
        for (text, count) in &log.failures {
            *line.failures.entry(kind_of(text)).or_insert(0) += count;
        }
    }
}

fn gaps(logs: &[Judgement]) -> BTreeMap<String, u64> {
    let writers = logs.iter().filter(|log| log.mode != "read");
    writers.map(|log| (log.mode.clone(), log.longest_gap.ms)).collect()
}

/// Reduces a failure message to its outcome and SQLSTATE, so that similar failures are counted together. The
/// rest of the message contains addresses and times, which vary.
fn kind_of(failure: &str) -> String {
    let mut words = failure.split(' ');
    let (outcome, code) = (words.next().unwrap_or("-"), words.next().unwrap_or("-"));
    format!("{} {code}", outcome.to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_counted_by_outcome_and_state() {
        assert_eq!(kind_of("Unknown 57P01 FATAL: terminating connection"), "unknown 57P01");
        assert_eq!(kind_of("Error - connect to pg-write: no session in time"), "error -");
    }
}
