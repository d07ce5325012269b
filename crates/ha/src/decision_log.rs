//! The decision log: what an agent knew and decided, one JSON object a line. `cargo xtask sim --replay FILE`
//! runs the same code on it again.
//!
//! `decide` depends only on memory, view and instant. Memory begins empty at every start of an agent, except
//! for its lease. So the log needs the start, every won swap, every written record, and every view with its
//! instant. A log that lacks a line does not replay. It holds no secret, because a view has none.

use serde::{Deserialize, Serialize};

use crate::action::FenceToken;
use crate::decide::decide;
use crate::decision::Decision;
use crate::memory::Memory;
use crate::record::Record;
use crate::types::{Epoch, Instant, Timeline, Version};
use crate::view::View;

/// One line, as an agent writes it. The first is `Started`. Each `Decided` follows a `Won` for every
/// [`Memory::won`] and a `Wrote` for every [`Memory::wrote`] since the last one.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase", tag = "line")]
pub enum Line<'a> {
    /// The agent started with [`Memory::resumed`].
    #[serde(rename_all = "camelCase")]
    Started { lease_from: Option<Instant> },
    /// [`Memory::won`] was called with this token.
    Won { fence: &'a FenceToken },
    /// [`Memory::wrote`] was called with this record.
    Wrote { record: &'a Record },
    /// [`decide`] was called.
    Decided { now: Instant, view: &'a View, decision: &'a Decision },
}

/// One line, as it is read. `D` holds a decision as it was written, such as a JSON value.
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

/// A token as it was written. Only a [`Replay`] makes a real token of it, and acts on nothing.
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
    /// Applies one line of the log. For a decision, returns what this code decides now and what the agent had decided.
    pub fn apply_line<D>(&mut self, line: ReadLine<D>) -> Option<(Decision, D)> {
        match line {
            ReadLine::Started { lease_from } => {
                self.memory = Memory::default().resumed(lease_from);
                None
            }
            ReadLine::Won { fence } => {
                self.memory.won(FenceToken::read(fence.epoch, fence.timeline, fence.version));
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
