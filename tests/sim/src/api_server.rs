//! The state of the simulated API server and its messages. It stores the record, the pod labels, and the
//! *write route*: the EndpointSlice that sends clients to the primary.

use std::collections::BTreeMap;

use ha::{Boot, Epoch, Handover, MemberName, Record, Swap, Version};

use crate::labels::Role;

#[derive(Debug, Clone)]
pub enum AgentRequest {
    /// Read the record and the write route.
    Get,
    Swap(Swap),
    Publish {
        epoch: Epoch,
        boot: Boot,
    },
    Retract {
        boot: Boot,
    },
    /// Set the label `role` on the pod that `boot` identifies, if that pod still exists (K18).
    Label {
        boot: Boot,
        role: Role,
    },
}

#[derive(Debug, Clone)]
pub enum Response {
    State {
        record: Record,
        version: u64,
        route: Option<(Epoch, Boot)>,
    },
    Hidden(Hidden),
    /// HTTP status 429 or 500: the request had no effect.
    Refused {
        id: u64,
    },
    Swapped {
        swap: Swap,
        version: u64,
    },
    /// A swap failed because the record's version had changed. The response carries the current record.
    Conflict {
        record: Record,
        version: u64,
    },
    Route {
        route: Option<(Epoch, Boot)>,
    },
    /// The pod now has the requested label, or no longer exists.
    Labelled,
}

/// Why there is no readable record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hidden {
    /// The record was deleted.
    Missing,
    /// The record was edited by hand.
    Tampered,
}

#[derive(Debug)]
pub struct ApiServer {
    /// Set while the record is unreadable. `record` keeps the old content, which a human can restore.
    pub hidden: Option<Hidden>,
    /// The version of the empty Lease that the operator creates before it rebuilds a deleted record.
    pub place: Option<u64>,
    /// Normally `None`. When a fault replaces `record`, for example with an old backup, the true record is
    /// saved here until the fault is repaired.
    pub newest: Option<Record>,
    /// Backups of the record, with their versions.
    pub backups: Vec<(Record, u64)>,
    /// Per mille of requests that are answered with 429 or 500.
    pub refuses: u64,
    /// Per mille of requests that are delayed by seconds, often until after the client gave up.
    pub late: u64,
    /// Per mille of requests that a proxy repeats.
    pub repeats: u64,
    /// Per mille of watch events that are disturbed. Half of these are delayed by seconds, and half are lost.
    pub lags: u64,
    pub record: Record,
    /// The record's version, which counts all writes and restores.
    pub version: u64,
    /// Maps the `version` that a restore produced to the `resourceVersion` that clients see for it. Suppose
    /// that the record is at version 9, and a backup of version 4 is restored. Then `version` becomes 10, but
    /// clients see the backup's 4. So this map holds 10 => 4.
    pub restored: BTreeMap<u64, u64>,
    /// The time of the last restore. Requests that were sent before it are lost.
    pub restored_at: u64,
    /// The write route: its epoch, and the boot of the member that it points at.
    pub route: Option<(Epoch, Boot)>,
    pub labels: BTreeMap<Boot, Role>,
    pub down: bool,
    /// Per mille of requests that take effect but get no response.
    pub lost_answers: u64,
    /// Maps a member's index to a time. Until then, the member's requests take effect but get no response.
    pub deaf: BTreeMap<usize, u64>,
}

impl ApiServer {
    pub(crate) fn make_reliable(&mut self) {
        self.lost_answers = 0;
        self.refuses = 0;
        self.late = 0;
        self.repeats = 0;
        self.lags = 0;
    }

    /// Asks for a switchover by editing the record, as an administrator could by hand.
    pub(crate) fn request_switchover(&mut self, to: Option<MemberName>) {
        self.record.handover = Some(Handover { to, request: None, to_site: None });
        self.record.generation += 1;
        self.version += 1;
    }

    /// The `resourceVersion` that clients see for `version`. A restored backup keeps its old number.
    pub fn name(&self, version: u64) -> Version {
        Version(self.restored.get(&version).unwrap_or(&version).to_string())
    }
}
