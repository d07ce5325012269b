//! What the Lease says, the requests to the API server, and their answers.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::{Instant, Version};

/// A candidate's entry in the Lease.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Candidacy {
    /// The name that applications see.
    pub name: String,
    /// A candidate with a higher priority takes a free Lease sooner. Never 0, because observers are not listed.
    pub priority: u32,
}

/// What the Lease says, its version aside.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Content {
    /// The identity of the holder; `None` when it was released or never held.
    pub holder: Option<String>,
    /// The epoch of the last term; `None` when it was never held under these rules.
    pub epoch: Option<u64>,
    /// Differs after each renewal; compared only for equality, together with holder and epoch.
    pub renewal: u64,
    /// How long the holder must be silent before another may take over; `None` when the record says nothing.
    pub ttl: Option<Duration>,
    /// The identity that a released Lease was handed to.
    pub successor: Option<String>,
    /// Who stands for election, by identity.
    pub candidates: BTreeMap<String, Candidacy>,
}

/// The Lease as it was read or seen.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Record {
    pub version: Version,
    pub content: Content,
}

impl Record {
    /// The version as a number, if it is one. Versions of one Kubernetes kind grow, even across deletions.
    pub(super) fn number(&self) -> Option<u64> {
        self.version.0.parse().ok()
    }

    /// Who renewed, in which term, and how often.
    pub(super) fn stamp(&self) -> (Option<&str>, Option<u64>, u64) {
        (self.content.holder.as_deref(), self.content.epoch, self.content.renewal)
    }

    /// The name of the holder, for people and applications.
    pub fn holder_name(&self) -> Option<&str> {
        let holder = self.content.holder.as_deref()?;
        let listed = self.content.candidates.get(holder).map(|candidacy| candidacy.name.as_str());
        // Identities are `name_uid_start`, and a name of a pod has no underscore.
        Some(listed.unwrap_or_else(|| holder.split('_').next().unwrap_or(holder)))
    }
}

/// What to ask the API server.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Request {
    /// A fresh read.
    Read,
    /// Create it with this content.
    Create(Content),
    /// Replace it on this very version.
    Replace {
        /// The version that the Lease must still have.
        on: Version,
        /// The new content.
        content: Content,
    },
}

/// The outcome of a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Answer {
    /// A read found this.
    Found(Record),
    /// A read, or a replacement, found none.
    Missing,
    /// The write took place; this is the new version.
    Written(Version),
    /// The write conflicted with another version, which may be this candidate's own earlier write.
    Lost,
    /// The request may or may not have taken effect.
    Unknown,
}

/// What to do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Ask this now.
    Ask(Request),
    /// Nothing before this instant, unless something is observed.
    Wait(Instant),
}
