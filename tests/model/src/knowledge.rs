//! A compact form of what one member knows, and its conversion into the inputs of `ha::decide`.
//!
//! The agent's `Memory` is rebuilt for each decision, so that it need not be part of the model's state. To
//! fill it with observations, the model calls `ha::decide` a few times with earlier timestamps and ignores
//! the actions. The real decision follows an hour later in model time, when every timeout has expired.
//! Only the wait for all voters never expires, because a longer log that comes too late is not covered (§12).
//!
//! Some parts of the memory cannot be rebuilt this way, so the model's state holds them:
//!
//! - the fence token of a won election;
//! - outdated seal reports that the member remembers from its peers (a peer's seal and the end of its log);
//! - whether the member's log has diverged from the leader's;
//! - the log position at which `synchronous_standby_names` took effect;
//! - the major upgrade that the agent has begun.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ha::{
    Announcement, Bootstrap, Decision, Gate, Instant, Memory, Names, Peer, Position, Postgres, Promise,
    Purpose, RecordView, Route, Rules, SealReport, Settings, Standby, Stopped, Swap, Version, View,
    Walsender,
};

use crate::member_index::{MemberIndex, PerMember};
use crate::record::{ModelRecord, Quorum, epoch, lsn, node, pod_uid, small, timeline};
use crate::state::{ModelSealReport, ModelUpstream, Token};
use crate::upgrade::{MemberUpgrade, ModelNews};

/// A PostgreSQL server as its agent sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum ServerView {
    Down {
        /// The control file's timeline.
        control: u8,
        /// Whether the server was in recovery when it last ran.
        was_standby: bool,
        clean: bool,
    },
    /// Starting or being promoted.
    #[default]
    Starting,
    Standby {
        /// The leader that the standby streams from, or tries to.
        upstream: Option<ModelUpstream>,
        streaming: bool,
    },
    Primary {
        /// The end of the first WAL record that the server wrote as a primary.
        first: u8,
        /// `synchronous_standby_names`; `None` while a change has not reached every process.
        names: Option<Quorum>,
        /// The end of the log when `names` took effect.
        since: u8,
        open: bool,
        /// The flush position that each connected standby has reported.
        senders: PerMember<Option<u8>>,
    },
}

/// The state that a member knows without hearing from its peers. Fields without a comment are copies from
/// [`crate::state::ModelMember`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct OwnState {
    pub who: MemberIndex,
    pub boot: u8,
    pub sealed: u8,
    pub last_epoch: u8,
    pub last_timeline: u8,
    /// The timeline at the end of the member's log.
    pub timeline: u8,
    /// The end of the member's log.
    pub end: u8,
    pub seen: ServerView,
    /// The record that the agent last read from the API server.
    pub known: Option<Arc<ModelRecord>>,
    /// The record in the member's promise. Set only if its epoch is higher than the epoch of `known`, or if
    /// it knows of a major upgrade.
    pub last: Option<Arc<ModelRecord>>,
    /// Whether the agent is waiting for the answer to a compare-and-swap.
    pub swapping: bool,
    pub unproven: bool,
    pub token: Option<Token>,
    pub to_rewind: Option<u8>,
    pub upgrade: MemberUpgrade,
    /// How many attempts at a major upgrade the user asks for.
    pub attempts: u8,
}

/// The parts of a peer's announcement that affect decisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct PeerState {
    boot: u8,
    record_epoch: u8,
    leads: Option<u8>,
    timeline: Option<u8>,
    sealed: u8,
    pub report: Option<ModelSealReport>,
    suspects: Option<u8>,
    released: bool,
    streams_from: Option<MemberIndex>,
    flushed: Option<u8>,
    rewind_source: bool,
    system: Option<u8>,
    upgrade: ModelNews,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Heard {
    /// The peer's announcements were lost or have expired.
    #[default]
    Nothing,
    /// The peer's current announcement.
    Now(PeerState),
    /// Only a seal report from an earlier announcement.
    Report(ModelSealReport),
}

/// Everything that a decision depends on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Knowledge {
    pub own: OwnState,
    pub heard: PerMember<Heard>,
}

const HOUR: Duration = Duration::from_secs(3600);

/// The model time at a full hour. The hours are used as follows:
///
/// - Hours 1 and 2: a primary observes `synchronous_standby_names`. `ha::decide` must see the same value
///   twice before it notes the log position at which the value took effect.
/// - Hour 2: a member that is stopped for a rewind finds that its log has diverged.
/// - Hour 3: the member makes the other observations that rebuild its memory.
/// - Hour 4: the member makes the real decision.
fn at(hour: u32) -> Instant {
    Instant(0).after(HOUR * hour)
}

fn version() -> Version {
    Version("1".to_owned())
}

impl Knowledge {
    pub fn decide(&self, rules: Rules, settings: &Settings) -> Decision {
        let mut memory = self.memory(rules, settings);
        self.inject_token(&mut memory);
        memory.restart_wait_for_voters();
        ha::decide(&mut memory, &self.view(settings, at(4), self.peers(at(4), false)), at(4))
    }

    fn memory(&self, rules: Rules, settings: &Settings) -> Memory {
        let mut memory = Memory::with_rules(rules).having_begun(self.own.upgrade.began.map(u64::from));
        if self.own.known.as_ref().is_some_and(|known| known.is_in_epoch_of_upgrade()) {
            // Let the time pass in which a standby suspects nobody.
            let _ = ha::decide(&mut memory, &self.view(settings, at(1), BTreeMap::new()), at(1));
        }
        if let Some((view, now)) = self.view_before_rewind(settings) {
            let _ = ha::decide(&mut memory, &view, now);
        }
        if let ServerView::Primary { since, .. } = self.own.seen {
            for hour in [1, 2] {
                let mut view = self.view(settings, at(hour), BTreeMap::new());
                if let Postgres::Primary(primary) = &mut view.postgres {
                    primary.flushed = lsn(since);
                }
                let _ = ha::decide(&mut memory, &view, at(hour));
            }
        }
        let before = self.view(settings, at(3), self.peers(at(3), true));
        let _ = ha::decide(&mut memory, &before, at(3));
        memory
    }

    /// Computes the member's announcement.
    ///
    /// The model first lets an hour pass in which the member hears no peer. This makes the member suspect the
    /// leader whenever the protocol allows it to. A primary skips this hour and announces at once.
    pub fn announce(own: OwnState, rules: Rules, settings: &Settings) -> PeerState {
        let leads = matches!(own.seen, ServerView::Primary { .. });
        let local = Self { own, heard: PerMember::default() };
        let mut memory = local.memory(rules, settings);
        let now = if leads { at(3) } else { at(4) };
        let view = local.view(settings, now, BTreeMap::new());
        let decision = ha::decide(&mut memory, &view, now);
        let announced = Announcement::compose(&view, &decision, "", now);
        let system = announced.system_identifier.map(small);
        let report = announced.report.as_ref().map(|report| ModelSealReport {
            below: small(report.sealed_below.0),
            timeline: small(report.position.timeline.0),
            end: small(report.position.lsn.0),
            boot: small(announced.boot.0),
            released: announced.released.then(|| small(announced.record_epoch.0)),
            system,
            unproven: announced.volume.unproven,
        });
        PeerState {
            boot: small(announced.boot.0),
            record_epoch: small(announced.record_epoch.0),
            leads: announced.leads.map(|epoch| small(epoch.0)),
            timeline: announced.timeline.map(|timeline| small(timeline.0)),
            sealed: small(announced.sealed_below.0),
            report,
            suspects: announced.suspects.map(|epoch| small(epoch.0)),
            released: announced.released,
            streams_from: announced.streams_from.and_then(|id| MemberIndex::of(id.incarnation)),
            flushed: announced.flushed.map(|at| small(at.0)),
            rewind_source: announced.rewind_source,
            system,
            upgrade: local.own.upgrade.news(),
        }
    }

    fn inject_token(&self, memory: &mut Memory) {
        let (Some(token), Some(known)) = (self.own.token, &self.own.known) else { return };
        let mut record = known.to_real();
        record.epoch = epoch(token.epoch);
        record.timeline = timeline(token.timeline);
        let swap = Swap { expect: version(), record: Box::new(record), purpose: Purpose::Win };
        memory.won(swap.won(version()));
    }

    /// The earlier `View` in which the agent found that its log had diverged from the leader's. `None` unless
    /// the member is stopped for a rewind.
    fn view_before_rewind(&self, settings: &Settings) -> Option<(View, Instant)> {
        let known = self.own.known.as_ref()?;
        if self.own.to_rewind != Some(known.epoch) {
            return None;
        }
        let mut local = self.clone();
        local.own.seen = ServerView::Standby { upstream: None, streaming: false };
        let leader = PeerState {
            boot: known.boot,
            record_epoch: known.epoch,
            leads: Some(known.epoch),
            timeline: Some(known.timeline),
            rewind_source: true,
            ..PeerState::default()
        };
        local.heard = PerMember::default();
        *local.heard.of_mut(known.leader) = Heard::Now(leader);
        Some((local.view(settings, at(2), local.peers(at(2), false)), at(2)))
    }

    /// The peers' announcements, as if they had arrived at `heard_at`. If `past` is true, the result also
    /// has outdated seal reports. That is only for rebuilding the memory: the real decision must find those
    /// reports in its memory, but not in its view.
    fn peers(&self, heard_at: Instant, past: bool) -> BTreeMap<ha::MemberName, Peer> {
        let mut peers = BTreeMap::new();
        for who in MemberIndex::ALL {
            let announcement = match self.heard.of(who) {
                Heard::Now(announced) => announced.to_real(who),
                Heard::Report(report) if past => {
                    let announced = PeerState {
                        boot: report.boot,
                        record_epoch: report.released.unwrap_or(0),
                        sealed: report.below,
                        report: Some(*report),
                        released: report.released.is_some(),
                        system: report.system,
                        ..PeerState::default()
                    };
                    announced.to_real(who)
                }
                _ => continue,
            };
            let peer = Peer { announcement, heard_at, confirmed_at: Some(heard_at), refused: false };
            peers.insert(who.name(), peer);
        }
        peers
    }

    fn view(&self, settings: &Settings, now: Instant, peers: BTreeMap<ha::MemberName, Peer>) -> View {
        let own = &self.own;
        let record = match &own.known {
            None => RecordView::Unknown { why: "not read yet".to_owned() },
            Some(known) => RecordView::Known {
                record: Box::new(known.to_real()),
                version: version(),
                lease_uid: "lease".to_owned(),
                confirmed_at: now,
                changed_at: at(1),
            },
        };
        let known = own.known.as_ref().or(own.last.as_ref());
        View {
            member: own.who.id(),
            pod_uid: pod_uid(own.who, own.boot),
            boot: ha::Boot(u64::from(own.boot)),
            node: node(own.who),
            holds_volume_lock: true,
            terminating: false,
            settings: settings.clone(),
            record,
            promise: own.promise(),
            postgres: own.postgres(),
            peers,
            route: Route::Here { epoch: epoch(known.map_or(0, |record| record.epoch)) },
            swapping: own.swapping,
            promoting: false,
            promotion_moved_at: None,
            rewound_wal_end: None,
            checkpoints_pending: false,
            sealing: false,
            may_fetch_wal: false,
            role: ha::Role::Regular,
            spool: None,
            held: false,
            logical: None,
            volume: ha::VolumeView { was_proven: !own.unproven, ..ha::VolumeView::default() },
            upgrade: own.upgrade.to_real(own.known.as_deref(), own.attempts),
            site: None,
        }
    }
}

impl OwnState {
    fn promise(&self) -> Promise {
        let mut promise = Promise::new(self.who.incarnation(), "cluster");
        promise.sealed_below = epoch(self.sealed);
        promise.last_epoch = epoch(self.last_epoch);
        promise.last_timeline = timeline(self.last_timeline);
        promise.system_identifier = Some(self.upgrade.system.into());
        promise.bootstrap = Bootstrap::Member;
        promise.last_record = self.last.as_ref().map(|record| record.to_real());
        promise
    }

    fn position(&self) -> Position {
        Position { timeline: timeline(self.timeline), lsn: lsn(self.end) }
    }

    fn postgres(&self) -> Postgres {
        match &self.seen {
            ServerView::Down { control, was_standby, clean } => Postgres::Stopped(Stopped {
                timeline: timeline(*control),
                was_standby: *was_standby,
                clean: *clean,
                end: (*clean && !*was_standby).then(|| self.position()),
            }),
            ServerView::Starting => Postgres::Starting,
            ServerView::Standby { upstream, streaming } => Postgres::Standby(Standby {
                timeline: timeline(self.timeline),
                upstream: upstream.map(ModelUpstream::to_real),
                streaming: *streaming,
                received: streaming.then(|| lsn(self.end)),
                received_at: None,
                replayed: Some(lsn(self.end)),
                end: upstream.is_none().then(|| self.position()),
                gate: Gate::Open,
                answers: true,
            }),
            ServerView::Primary { first, names, since: _, open, senders } => {
                let walsenders = MemberIndex::ALL
                    .into_iter()
                    .filter_map(|who| Some((who.incarnation(), (*senders.of(who))?)))
                    .map(|(id, at)| {
                        (
                            id,
                            Walsender {
                                streaming: true,
                                flushed: Some(lsn(at)),
                                replayed: None,
                                replay_lag_millis: None,
                            },
                        )
                    })
                    .collect();
                Postgres::Primary(Box::new(ha::Primary {
                    timeline: timeline(self.timeline),
                    control_timeline: timeline(self.timeline),
                    gate: if *open { Gate::Open } else { Gate::Closed },
                    names: names.map_or(Names::Unknown, Quorum::names),
                    flushed: lsn(self.end),
                    first_record: lsn(*first),
                    fence_xid: Some(1),
                    walsenders,
                    prepared: MemberIndex::ALL.map(MemberIndex::incarnation).into(),
                    provisioned: true,
                    wal_begins: None,
                }))
            }
        }
    }
}

impl ModelUpstream {
    pub fn to_real(self) -> ha::Upstream {
        ha::Upstream {
            member: self.member.id(),
            boot: ha::Boot(u64::from(self.boot)),
            address: String::new(),
            epoch: epoch(self.epoch),
        }
    }

    pub fn of(real: &ha::Upstream) -> Option<Self> {
        let member = MemberIndex::of(real.member.incarnation)?;
        Some(Self { member, boot: small(real.boot.0), epoch: small(real.epoch.0) })
    }
}

impl PeerState {
    fn to_real(self, who: MemberIndex) -> Announcement {
        // Start from the real announcement of a member in its default state. This gives the usual values to
        // the fields that the model leaves out.
        let own = OwnState { who, boot: self.boot, ..OwnState::default() };
        let local = Knowledge { own, heard: PerMember::default() };
        let settings = Settings::new([]);
        let view = local.view(&settings, at(4), BTreeMap::new());
        let mut announced = Announcement::compose(&view, &Decision::default(), "", at(4));
        announced.record_epoch = epoch(self.record_epoch);
        announced.condition = ha::Condition::Standby;
        announced.leads = self.leads.map(epoch);
        announced.timeline = self.timeline.map(timeline);
        announced.sealed_below = epoch(self.sealed);
        announced.report = self.report.map(|report| SealReport {
            sealed_below: epoch(report.below),
            position: Position { timeline: timeline(report.timeline), lsn: lsn(report.end) },
        });
        announced.volume.unproven = self.report.is_some_and(|report| report.unproven);
        announced.suspects = self.suspects.map(epoch);
        announced.released = self.released;
        announced.streams_from = self.streams_from.map(MemberIndex::id);
        announced.flushed = self.flushed.map(lsn);
        announced.rewind_source = self.rewind_source;
        announced.system_identifier = self.system.map(u64::from);
        announced.upgrade = self.upgrade.to_real();
        announced
    }
}
