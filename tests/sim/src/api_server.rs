//! The API server: the record with its compare-and-swap, the write route, and the labels of pods.

use std::collections::BTreeMap;

use ha::{Boot, Epoch, Record, Swap, Version};

use crate::labels::Role;

/// A request of an agent.
#[derive(Debug, Clone)]
pub enum Request {
    /// A fresh read of record and route.
    Get,
    /// A compare-and-swap on the record.
    Swap(Swap),
    Publish {
        epoch: Epoch,
        boot: Boot,
    },
    Retract {
        boot: Boot,
    },
    /// Label the pod of this boot, if it still exists (K18).
    Label {
        boot: Boot,
        role: Role,
    },
}

/// An answer to an agent.
#[derive(Debug, Clone)]
pub enum Response {
    State {
        record: Record,
        version: u64,
        route: Option<(Epoch, Boot)>,
    },
    /// There is no readable record.
    Hidden(Hidden),
    /// 429 or 500: the request had no effect.
    Refused {
        id: u64,
    },
    /// The swap took effect.
    Swapped {
        swap: Swap,
        version: u64,
    },
    /// The version differed. This is the present record.
    Conflict {
        record: Record,
        version: u64,
    },
    Route {
        route: Option<(Epoch, Boot)>,
    },
    /// The pod has the label, or is gone.
    Labelled,
}

/// Why there is no readable record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hidden {
    /// Somebody deleted the record.
    Missing,
    /// Somebody edited it.
    Tampered,
}

#[derive(Debug)]
pub struct ApiServer {
    /// Somebody deleted or edited the record. `record` keeps the old content for the human who restores it.
    pub hidden: Option<Hidden>,
    /// The version of the empty object that replaces a deleted record until it is restored.
    pub place: Option<u64>,
    /// The newest record, while a restored older one is in its place.
    pub newest: Option<Record>,
    /// Backups of the record, with their versions.
    pub backups: Vec<(Record, u64)>,
    /// Requests that are answered with 429 or 500, in a thousand.
    pub refuses: u64,
    /// Requests that take effect only after the client gave up, in a thousand.
    pub late: u64,
    /// Requests that a proxy repeats, in a thousand.
    pub repeats: u64,
    /// Watch events that are late by seconds, in a thousand; half of them never come.
    pub lags: u64,
    pub record: Record,
    /// Its version, which counts all writes and restores.
    pub version: u64,
    /// For each restored version, the older version whose `resourceVersion` it has again.
    pub restored: BTreeMap<u64, u64>,
    /// When the last backup was restored.
    pub restored_at: u64,
    /// The write route: its epoch, and the boot that it points at.
    pub route: Option<(Epoch, Boot)>,
    /// The labels of pods.
    pub labels: BTreeMap<Boot, Role>,
    /// It answers nobody.
    pub down: bool,
    /// Requests that take effect and are not answered, in a thousand.
    pub lost_answers: u64,
    /// Members whose requests take effect but are not answered, and until when.
    pub deaf: BTreeMap<usize, u64>,
}

impl ApiServer {
    /// The `resourceVersion` that clients see. After a restore it is the old one.
    pub fn name(&self, version: u64) -> Version {
        Version(self.restored.get(&version).unwrap_or(&version).to_string())
    }
}
