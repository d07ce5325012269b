//! The view: everything that one agent knows at one instant. The driver builds it for each decision.
//!
//! "Unknown" always has its own value. A failed probe, an unreadable object or an unmeasured position is
//! never represented as zero, absent or empty.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::announcement::Announcement;
use crate::logical::Logical;
use crate::promise::Promise;
use crate::record::Record;
use crate::settings::Settings;
use crate::site::SiteView;
use crate::types::{
    Boot, Epoch, Incarnation, Instant, Lsn, MemberId, MemberName, Position, Timeline, Version,
};
use crate::upgrade::UpgradeView;
use crate::volume::VolumeView;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "state")]
pub enum RecordView {
    /// The record has not been read since this agent started.
    Unknown { why: String },
    /// The API server answered that there is no record. A leader may still exist.
    Missing,
    /// The record belongs to another cluster, does not parse, or contradicts the Lease's spec (K20).
    Tampered { why: String },
    /// The newest snapshot of the record.
    #[serde(rename_all = "camelCase")]
    Known {
        record: Box<Record>,
        /// The `resourceVersion` that a compare-and-swap based on this snapshot must send.
        version: Version,
        lease_uid: String,
        /// When the agent last sent a read request that returned this version. A watch event does not advance
        /// this time.
        confirmed_at: Instant,
        /// When this agent first saw this version.
        changed_at: Instant,
    },
}

/// The member that a standby streams from. `boot` identifies one life of that member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Upstream {
    pub member: MemberId,
    pub boot: Boot,
    pub address: String,
    /// The epoch in which `member` is the leader.
    pub epoch: Epoch,
}

/// A stopped server with data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Stopped {
    /// The timeline in the control file.
    pub timeline: Timeline,
    /// The server was a standby when it last ran.
    pub was_standby: bool,
    /// The control file shows a clean shutdown.
    pub clean: bool,
    /// The end of the shutdown checkpoint record. Set only for a primary that stopped cleanly (P23).
    pub end: Option<Position>,
}

/// A server in recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Standby {
    /// The timeline that the server is replaying.
    pub timeline: Timeline,
    /// The server that `primary_conninfo` points to. `None` if that setting is empty.
    pub upstream: Option<Upstream>,
    pub streaming: bool,
    /// How far the walreceiver has flushed. If `answers` is false, this is instead a lower bound for the end
    /// of the local WAL, read from files. Unknown (`None`) right after a restart of PostgreSQL (P8).
    pub received: Option<Lsn>,
    /// When the agent last saw `received` grow. New WAL shows that the upstream is alive.
    pub received_at: Option<Instant>,
    /// If `answers` is false, this is a lower bound while replay is seen to advance, and otherwise unknown.
    pub replayed: Option<Lsn>,
    /// The end of the local WAL, or `None` if it has not been measured. The agent measures it by reading the
    /// WAL files while the server is not streaming (§4 step 3). If the WAL is damaged, this is the readable end.
    pub end: Option<Position>,
    /// A standby closes its gate just before its promotion (§4 step 6).
    #[serde(default)]
    pub gate: Gate,
    /// Whether the server accepts connections. A standby may reject connections while a transaction with many
    /// savepoints is open (P29). The agent then reads the standby's state from files and processes. The
    /// standby can still stream, seal itself and be promoted.
    #[serde(default = "answers")]
    pub answers: bool,
}

fn answers() -> bool {
    true
}

impl Standby {
    /// Whether part of the local WAL has not been replayed yet.
    pub fn has_backlog(&self) -> bool {
        self.end.is_some_and(|end| self.replayed.is_some_and(|replayed| replayed < end.lsn))
    }
}

/// Which connections `pg_hba.conf` admits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Gate {
    /// Only the agent and standbys may connect. All client sessions have ended.
    Closed,
    /// All clients that the user's configuration allows may connect.
    #[default]
    Open,
}

/// The value of `synchronous_standby_names` that is known to be in effect. `SHOW` does not prove this,
/// because it reports a new value before that value takes effect (P5).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "names")]
pub enum Names {
    Unknown,
    /// The setting names a standby that does not exist, so every commit waits.
    Placeholder,
    /// The setting is empty: the leader commits alone.
    Alone,
    /// `acks` of these standbys must flush a commit.
    Quorum {
        members: BTreeSet<Incarnation>,
        acks: u32,
    },
}

/// A row of `pg_stat_replication`. Only rows whose `usename` equals their `application_name` are used (I10).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Walsender {
    pub streaming: bool,
    /// The flush position, or `None` if it is NULL (P14).
    pub flushed: Option<Lsn>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replayed: Option<Lsn>,
    /// How long ago the primary flushed the WAL that the standby is replaying.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay_lag_millis: Option<u64>,
}

/// A server out of recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Primary {
    pub timeline: Timeline,
    /// The timeline in the control file. After a promotion, it changes only at the first checkpoint.
    pub control_timeline: Timeline,
    pub gate: Gate,
    pub names: Names,
    /// The primary's own flush position.
    pub flushed: Lsn,
    /// A position at or after the first WAL record that the server wrote after becoming primary. The gate
    /// opens only after enough standbys have flushed up to this position (I13).
    pub first_record: Lsn,
    /// A transaction id. Every visible transaction of an earlier leader has a lower id (§4 step 8). `None`
    /// until the agent has read it from the running primary.
    pub fence_xid: Option<u64>,
    pub walsenders: BTreeMap<Incarnation, Walsender>,
    /// The members that have both a replication slot and a replication role on this server.
    pub prepared: BTreeSet<Incarnation>,
    /// Roles, passwords and the first database exist.
    pub provisioned: bool,
    /// The oldest position from which this server still has WAL without gaps. `None` if not determined yet.
    #[serde(default)]
    pub wal_begins: Option<Lsn>,
}

impl Primary {
    /// How far enough standbys for a commit have flushed. `None` if commits wait for none.
    pub fn replicated(&self) -> Option<Lsn> {
        let Names::Quorum { members, acks } = &self.names else { return None };
        let mut flushed: Vec<Lsn> =
            members.iter().filter_map(|it| self.walsenders.get(it)?.flushed).collect();
        flushed.sort_unstable();
        Some(flushed.into_iter().nth_back((*acks as usize).saturating_sub(1)).unwrap_or_default())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "is")]
pub enum Postgres {
    /// PostgreSQL may or may not be running, in any role.
    Unknown {
        why: String,
    },
    /// There is no usable data directory.
    Absent,
    /// A long-running action (initdb, clone or rewind) is using the data directory.
    Busy {
        with: String,
    },
    Stopped(Stopped),
    /// PostgreSQL is running but does not accept connections yet.
    Starting,
    Standby(Standby),
    Primary(Box<Primary>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Peer {
    pub announcement: Announcement,
    pub heard_at: Instant,
    /// When we sent the last announcement that the peer has echoed. Echoes of our earlier lives do not count.
    ///
    /// Suppose that we lead and send an announcement at time T, and its echo arrives much later. The echo
    /// proves only that the peer heard us at some time after T. So we count our authority from T, and a slow
    /// echo cannot prolong it (§5).
    pub confirmed_at: Option<Instant>,
    /// After the peer's last announcement, our connections to the peer were reset and it refused a new one.
    pub refused: bool,
}

/// Where the write route (the Service `pgwrite`) points.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "route")]
pub enum Route {
    /// Not read yet.
    Unknown,
    /// The route points at this member's current life.
    Here {
        /// The epoch under which the route was written.
        epoch: Epoch,
    },
    /// The route points elsewhere or nowhere.
    Elsewhere,
}

/// A member's task. It is fixed for a whole life, but a later life on the same volume may have another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Role {
    /// A member of the default pool, or a spare. It acknowledges commits, and may lead if it is electable.
    #[default]
    Regular,
    /// A passive standby for long queries.
    Reporting,
    /// A passive member that keeps the leader's WAL in a [`Spool`], and replays it later.
    Shadow,
}

impl Role {
    /// A passive member never leads, votes or acknowledges, whatever the settings say (§9).
    pub fn is_passive(self) -> bool {
        self != Self::Regular
    }

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks for a reference")]
    fn is_regular(&self) -> bool {
        !self.is_passive()
    }
}

/// The WAL that a shadow has received. The agent *releases* WAL by copying it from there into `pg_wal`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Spool {
    /// The stored release point, which is where the log of the data directory ends.
    pub released: Position,
    /// Where the received WAL ends, or an upper bound on the same timeline. `released` if there is none.
    pub end: Position,
    /// The start of the open segment, which the receiver asks for when it connects.
    pub resumes_at: Lsn,
    /// The member that the running receiver was started for.
    pub receiving: Option<Upstream>,
    /// The volume is nearly full, so the driver has stopped the receiver.
    pub full: bool,
    /// No commit and no whole segment follows `released`, so waiting would release nothing more.
    pub exhausted: bool,
    /// The shadow is held at a time that the user has named, so the driver may release WAL up to that time.
    pub advancing: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(clippy::struct_excessive_bools, reason = "what is seen: each is a fact of its own")]
pub struct View {
    pub member: MemberId,
    pub pod_uid: String,
    pub boot: Boot,
    pub node: String,
    /// The supervisor holds the volume's lock.
    pub holds_volume_lock: bool,
    pub terminating: bool,
    pub settings: Settings,
    pub record: RecordView,
    /// The promise as it is on disk.
    pub promise: Promise,
    pub postgres: Postgres,
    pub peers: BTreeMap<MemberName, Peer>,
    pub route: Route,
    /// This member has sent a swap and does not know the outcome yet. If the response was lost, this stays
    /// true until the record is read again.
    pub swapping: bool,
    /// A promotion is running, or it ended after the last probe began. So `postgres` may still show a
    /// standby.
    #[serde(default)]
    pub promoting: bool,
    /// When the running promotion last made progress. A promotion can take long if it has much WAL to replay.
    #[serde(default)]
    pub promotion_moved_at: Option<Instant>,
    /// The end of the local WAL after a `pg_rewind`. It is valid only while PostgreSQL neither accepts
    /// connections nor streams.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewound_wal_end: Option<Lsn>,
    /// The checkpoints that keep a planned stop short have not been written since this member was asked to
    /// leave. See [`Decision::writes_checkpoints`](crate::Decision::writes_checkpoints).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub checkpoints_pending: bool,
    /// The driver is stopping this standby's stream or searching for the end of its WAL, and has not failed at it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sealing: bool,
    /// There is a WAL archive, and it has not failed to continue this standby's log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_fetch_wal: bool,
    #[serde(default, skip_serializing_if = "Role::is_regular")]
    pub role: Role,
    /// A shadow's spool. `None` for other roles, and while the driver does not know its state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spool: Option<Spool>,
    /// A user wants to read this shadow's copy as it is, so the copy must not be replaced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
    /// `None` unless the rules for logical replication apply to this member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logical: Option<Logical>,
    #[serde(default, skip_serializing_if = "UpgradeView::is_empty")]
    pub upgrade: UpgradeView,
    #[serde(default)]
    pub volume: VolumeView,
    /// `None` unless the settings name a site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<Box<SiteView>>,
}

impl View {
    /// The Lease's record, or this member's own copy if that is newer, as it is after a restore of etcd.
    pub fn newest_record(&self) -> Option<&Record> {
        let kept = self.promise.last_record.as_ref();
        let RecordView::Known { record, .. } = &self.record else { return kept };
        kept.filter(|kept| kept.cluster_uid == record.cluster_uid && record.is_older_than(kept))
            .or(Some(record))
    }

    pub(crate) fn wants_to_leave_for_damage(&self) -> bool {
        self.promise.page_damage.is_some() && !self.settings.paused
    }

    /// Whether this member's pod is terminating, or the operator, a user or damaged pages call for another member to lead.
    pub fn is_asked_to_leave(&self) -> bool {
        self.terminating || self.settings.is_leaving(&self.member.name) || crate::decide::is_request_due(self)
    }

    /// Whether the pods of this member and of all that could lead terminate, as in a stop or a deletion of the
    /// cluster. No election can follow then. A member that the record names and that was not heard may stay.
    pub fn is_cluster_ending(&self) -> bool {
        let Some(record) = self.newest_record().filter(|_| self.terminating) else { return false };
        let leader = record.leader.iter().map(|leader| &leader.name);
        let mut named = record.voters().map(|voter| &voter.name).chain(leader);
        named.all(|name| *name == self.member.name || self.peers.contains_key(name))
            && self.peers.values().all(|peer| peer.announcement.terminating || peer.announcement.passive)
    }

    /// Whether this member's peers take `standby` for one that serves readers.
    ///
    /// A standby with a closed gate lets no clients in. It is announced as `Starting`, so that the leader takes
    /// it out of the read Service.
    ///
    /// The successor in a switchover stays in the read Service. Suppose that it were taken out. Then kube-proxy
    /// would apply that change first. A moment later, the successor would point the write Service at itself.
    /// That change would have to wait, because kube-proxy applies changes at most once a second (K4).
    pub(crate) fn counts_as_serving(&self, standby: &Standby) -> bool {
        standby.answers && (standby.gate == Gate::Open || self.is_named_successor())
    }

    /// Whether the record names this standby as the successor in a switchover.
    pub fn is_named_successor(&self) -> bool {
        let RecordView::Known { record, .. } = &self.record else { return false };
        let named = record.handover.as_ref().and_then(|handover| handover.to.as_ref());
        named == Some(&self.member.name) && !record.names(&self.member)
    }
}
