//! The content of the election's Lease, the requests to the API server, and their outcomes.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::{Instant, Version};

/// A candidate's entry in the Lease.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Candidacy {
    /// The name that applications see.
    pub name: String,
    /// A candidate with a higher priority takes a free Lease sooner. The value is never 0, because candidates
    /// with priority 0 have no entry.
    pub priority: u32,
}

/// The content of the Lease, without its version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Content {
    /// The identity of the holder. `None` if the Lease was released or never held.
    pub holder: Option<String>,
    /// The epoch of the last term. `None` if no candidate has written an epoch into this Lease yet.
    pub epoch: Option<u64>,
    /// A counter that changes with each renewal. Other candidates detect a renewal by a change of this value,
    /// the holder or the epoch.
    pub renewal: u64,
    /// How long the holder must be silent before another candidate may take over.
    pub ttl: Option<Duration>,
    /// The identity of the candidate that the last holder chose as its successor when it released the Lease.
    pub successor: Option<String>,
    /// The candidates that have an entry in the Lease. The key is the identity, as in `holder`.
    pub candidates: BTreeMap<String, Candidacy>,
}

/// The Lease, from a read or a watch.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ElectionRecord {
    pub version: Version,
    pub content: Content,
}

impl ElectionRecord {
    /// The `resourceVersion` as a number, if it is numeric. It grows even if the Lease is recreated.
    pub(super) fn number(&self) -> Option<u64> {
        self.version.0.parse().ok()
    }

    pub(super) fn stamp(&self) -> (Option<&str>, Option<u64>, u64) {
        (self.content.holder.as_deref(), self.content.epoch, self.content.renewal)
    }

    /// The name of the holder, for people and applications.
    pub fn holder_name(&self) -> Option<&str> {
        let holder = self.content.holder.as_deref()?;
        let listed = self.content.candidates.get(holder).map(|candidacy| candidacy.name.as_str());
        // An identity starts with the pod's name and an underscore. Pod names contain no underscore.
        Some(listed.unwrap_or_else(|| holder.split('_').next().unwrap_or(holder)))
    }
}

/// A request to the API server about the Lease.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Request {
    Read,
    Create(Content),
    Replace {
        /// The version that the Lease must still have.
        on: Version,
        content: Content,
    },
}

/// The outcome of a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ElectionAnswer {
    Found(ElectionRecord),
    /// A `Read` or `Replace` request found no Lease.
    Missing,
    /// The write succeeded and created this version.
    Written(Version),
    /// The write was refused because the Lease had changed. This does not prove that another candidate won:
    /// an earlier write of this candidate may have taken effect without its knowledge.
    Lost,
    /// The request may or may not have taken effect.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Send this request now.
    Ask(Request),
    /// Wait until this instant or the next watch event.
    Wait(Instant),
}
