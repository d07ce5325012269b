//! Reads an agent's decision log, and runs `decide` again on each logged view.
//!
//! A replay creates fence tokens without a compare-and-swap, which a real agent must never do. So this module
//! is behind the cargo feature `switchable-rules`, which no released program enables.

use serde::Deserialize;

use crate::action::FenceToken;
use crate::decide::decide;
use crate::decision::Decision;
use crate::memory::Memory;
use crate::record::Record;
use crate::types::{Epoch, Instant, Timeline, Version};
use crate::view::View;

/// A [`Line`](super::Line) as it is deserialized. `D` holds the logged decision, for example as a JSON value.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", tag = "line")]
pub enum ReadLine<D> {
    #[serde(rename_all = "camelCase")]
    Started {
        #[serde(default)]
        lease_from: Option<Instant>,
    },
    Won {
        fence: ReadFence,
    },
    Wrote {
        record: Box<Record>,
    },
    Decided {
        now: Instant,
        view: Box<View>,
        decision: D,
    },
}

/// A logged fence token. Only a [`Replay`], which executes no action, turns it into a real token.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReadFence {
    epoch: Epoch,
    timeline: Timeline,
    version: Version,
}

/// An agent's memory, rebuilt from its log.
#[derive(Debug, Default)]
pub struct Replay {
    memory: Memory,
}

impl Replay {
    /// Applies one log line. For a `Decided` line, returns the replayed decision and the logged decision.
    pub fn apply_line<D>(&mut self, line: ReadLine<D>) -> Option<(Decision, D)> {
        match line {
            ReadLine::Started { lease_from } => {
                self.memory = Memory::default().resumed(lease_from);
                None
            }
            ReadLine::Won { fence } => {
                self.memory.won(FenceToken::from_log(fence.epoch, fence.timeline, fence.version));
                None
            }
            ReadLine::Wrote { record } => {
                self.memory.wrote(&record);
                None
            }
            ReadLine::Decided { now, view, decision } => {
                Some((decide(&mut self.memory, &view, now), decision))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn an_older_log_replays_to_the_same_decisions() {
        let mut replay = Replay::default();
        let mut acted = 0;
        for line in include_str!("../../tests/samples/decisions.jsonl").lines() {
            let line: ReadLine<Value> = serde_json::from_str(line).unwrap();
            if let Some((now, then)) = replay.apply_line(line) {
                assert_eq!(serde_json::to_value(&now).unwrap(), then);
                acted += now.actions.len();
            }
        }
        assert_eq!(acted, 11, "a clone, an election and a promotion are in it");
    }
}
