//! Replays an agent's decision log, and checks that `decide` makes the same decisions from the logged inputs.

use anyhow::Context;
use ha::Rules;
use ha::decision_log::{Line, ReadLine, Replay};
use serde_json::Value;

use crate::member::Member;
use crate::mutation::WorldRules;
use crate::world::World;

/// Serializes one line of a decision log, as an agent writes it.
pub fn line(line: &Line<'_>) -> String {
    let mut text = serde_json::to_string(line).unwrap_or_default();
    text.push('\n');
    text
}

/// Replays a log of JSON lines ([`ha::decision_log::Line`]). Returns a summary of what was compared.
pub fn replay(text: &str) -> anyhow::Result<String> {
    let mut replay = Replay::default();
    let (mut decisions, mut starts, mut wins) = (0_u64, 0_u64, 0_u64);
    for (number, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
        let number = number + 1;
        let read: ReadLine<Value> = serde_json::from_str(line).with_context(|| format!("line {number}"))?;
        match &read {
            ReadLine::Started { .. } => starts += 1,
            ReadLine::Won { .. } => wins += 1,
            ReadLine::Wrote { .. } => {}
            ReadLine::Decided { .. } => decisions += 1,
        }
        anyhow::ensure!(starts > 0, "line {number}: the log does not begin with the start of an agent");
        if let Some((ours, theirs)) = replay.apply_line(read) {
            let ours = serde_json::to_value(&ours)?;
            anyhow::ensure!(
                ours == theirs,
                "line {number} differs:\n  the agent decided {theirs}\n  here it is       {ours}"
            );
        }
    }
    Ok(format!("{decisions} decisions of {starts} lives with {wins} won swaps: all the same"))
}

/// The decision log of one agent in a simulation whose only fault is that the first leader loses power.
pub fn sample(seed: u64) -> String {
    let mut world = World::quiet(3, seed, Rules::default(), WorldRules::default());
    world.logs = true;
    while world.now < 12 * crate::dice::SECOND && world.step() {}
    world.kill_pod(0, true);
    while world.now < 25 * crate::dice::SECOND && world.step() {}
    let agent = world.members.get(1).and_then(Member::agent);
    agent.and_then(|agent| agent.log.clone()).unwrap_or_default()
}
