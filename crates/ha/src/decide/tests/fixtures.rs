//! Fixtures for the tests of `decide`. Members are given by their ordinals: `id(1)` is `pg-1`.

use super::*;

pub(super) const NOW: Instant = Instant(1_000_000_000_000);

pub(super) const STOP_IMMEDIATE: Action = Action::Server(ServerAction::Stop { mode: StopMode::Immediate });
pub(super) const STOP_FAST: Action = Action::Server(ServerAction::Stop { mode: StopMode::Fast });
pub(super) const START_STANDBY: Action = Action::Server(ServerAction::StartStandby);

pub(super) fn id(n: u64) -> MemberId {
    MemberId { name: MemberName(format!("pg-{n}")), incarnation: Incarnation(n) }
}

pub(super) fn life(n: u64) -> LeaderId {
    LeaderId {
        name: id(n).name,
        pod_uid: format!("uid-{n}"),
        boot: Boot(n),
        incarnation: Incarnation(n),
        node: format!("node-{n}"),
        stopped: false,
    }
}

pub(super) fn at(timeline: u32, lsn: u64) -> Position {
    Position { timeline: Timeline(timeline), lsn: Lsn(lsn) }
}

pub(super) fn electorate(leader: u64, members: &[u64], acks: u32) -> Electorate {
    Electorate::new(id(leader), members.iter().map(|n| id(*n)).collect(), acks)
}

pub(super) fn record() -> Record {
    let mut record = Record {
        phase: Phase::Running,
        epoch: Epoch(1),
        leader: Some(life(0)),
        timeline: Timeline(1),
        electorates: vec![electorate(0, &[1, 2], 1)],
        fence_xid: Some(3),
        ..Record::uninitialised("cluster")
    };
    record.remember_term(None);
    record
}

pub(super) fn known(record: Record) -> RecordView {
    RecordView::Known {
        record: Box::new(record),
        version: Version("7".into()),
        lease_uid: "lease".into(),
        confirmed_at: NOW,
        changed_at: NOW,
    }
}

pub(super) fn view(n: u64, record: Record, postgres: Postgres) -> View {
    let promise = Promise { bootstrap: Bootstrap::Member, ..Promise::new(Incarnation(n), "cluster") };
    View {
        member: id(n),
        pod_uid: format!("uid-{n}"),
        boot: Boot(n),
        node: format!("node-{n}"),
        holds_volume_lock: true,
        terminating: false,
        settings: Settings::new((0..3).map(|n| id(n).name)),
        record: known(record),
        promise,
        postgres,
        peers: BTreeMap::new(),
        route: Route::Elsewhere,
        swapping: false,
        promoting: false,
        promotion_moved_at: None,
        rewound_wal_end: None,
        upgrade: crate::UpgradeView::default(),
        checkpoints_pending: false,
        sealing: false,
        may_fetch_wal: false,
        volume: crate::VolumeView { was_proven: true, ..crate::VolumeView::default() },
        role: Role::Regular,
        spool: None,
        held: false,
        logical: None,
        site: None,
    }
}

/// The announcement of a healthy standby in epoch 1.
pub(super) fn sent_by(n: u64) -> Announcement {
    Announcement {
        member: id(n),
        pod_uid: format!("uid-{n}"),
        boot: Boot(n),
        address: format!("10.0.0.{n}"),
        sent_at: Instant(1),
        record_epoch: Epoch(1),
        record_generation: 0,
        condition: Condition::Standby,
        leads: None,
        promotion_moved_at: None,
        backlog: false,
        sealing: false,
        timeline: Some(Timeline(1)),
        sealed_below: Epoch(0),
        report: None,
        suspects: None,
        released: false,
        terminating: false,
        terminates_soon: false,
        streams_from: None,
        flushed: None,
        rewind_source: false,
        wal_begins: None,
        parameters_refused: None,
        pending_restart: None,
        observed_generation: None,
        version: None,
        certificates: None,
        node: None,
        zone: None,
        older_life: false,
        volume: crate::VolumeNews::default(),
        passive: false,
        ready_slots: [].into(),
        wants_clone_since: None,
        allowed_clones: None,
        system_identifier: None,
        upgrade: crate::UpgradeNews::default(),
        echoes: BTreeMap::new(),
        site: crate::site::SiteNews::default(),
    }
}

pub(super) fn hear(view: &mut View, said: Announcement) {
    let peer = Peer { announcement: said, heard_at: NOW, confirmed_at: Some(NOW), refused: false };
    view.peers.insert(peer.announcement.member.name.clone(), peer);
}

pub(super) fn peer_mut(view: &mut View, n: u64) -> &mut Peer {
    view.peers.get_mut(&id(n).name).expect("heard")
}

pub(super) fn standby(end: Option<Position>, upstream: Option<Upstream>) -> Postgres {
    Postgres::Standby(Standby {
        timeline: end.map_or(Timeline(1), |end| end.timeline),
        streaming: upstream.is_some(),
        upstream,
        received: None,
        received_at: None,
        replayed: None,
        end,
        gate: Gate::Open,
        answers: true,
    })
}

pub(super) fn upstream(n: u64, epoch: u64) -> Upstream {
    Upstream { member: id(n), boot: Boot(n), address: format!("10.0.0.{n}"), epoch: Epoch(epoch) }
}

pub(super) fn primary(names: &[u64], flushed: &[(u64, u64)], gate: Gate) -> Primary {
    let sender = |at: u64| Walsender {
        streaming: true,
        flushed: Some(Lsn(at)),
        replayed: None,
        replay_lag_millis: None,
    };
    Primary {
        timeline: Timeline(1),
        control_timeline: Timeline(1),
        gate,
        names: Names::Quorum { members: names.iter().map(|n| Incarnation(*n)).collect(), acks: 1 },
        flushed: Lsn(100),
        first_record: Lsn(100),
        fence_xid: Some(3),
        walsenders: flushed.iter().map(|(n, at)| (Incarnation(*n), sender(*at))).collect(),
        prepared: BTreeSet::from([Incarnation(1), Incarnation(2)]),
        provisioned: true,
        wal_begins: None,
    }
}

/// The announcement of a standby that streams from `pg-0`.
pub(super) fn follower(n: u64) -> Announcement {
    Announcement { streams_from: Some(id(0)), ..sent_by(n) }
}

/// A primary on timeline 1 whose commits wait for `pg-1` or `pg-2`. `flushed` holds (ordinal, LSN) pairs.
pub(super) fn running_primary(flushed: &[(u64, u64)], gate: Gate) -> Postgres {
    Postgres::Primary(Box::new(primary(&[1, 2], flushed, gate)))
}

pub(super) fn crashed_primary(timeline: u32) -> Postgres {
    Postgres::Stopped(Stopped { timeline: Timeline(timeline), was_standby: false, clean: false, end: None })
}

/// The view of `pg-1`, which is sealed and whose log ends at `mine`. If `other` is set, `pg-1` also hears
/// `pg-2`, which suspects the leader. `other` gives `pg-2`'s `sealed_below` and the end of its log.
pub(super) fn candidate(record: Record, mine: Position, other: Option<(Epoch, Position)>) -> View {
    let mut view = view(1, record, standby(Some(mine), None));
    view.promise.sealed_below = Epoch(2);
    if let Some((sealed_below, position)) = other {
        hear(
            &mut view,
            Announcement {
                sealed_below,
                report: Some(SealReport { sealed_below, position }),
                suspects: Some(Epoch(1)),
                ..sent_by(2)
            },
        );
    }
    view
}

/// The decision of an agent that has just started.
pub(super) fn first_decision(view: &View) -> Decision {
    decide(&mut Memory::default(), view, NOW)
}

/// The decision after the leader has been silent for ten seconds.
pub(super) fn decide_late(view: &View) -> Decision {
    let mut memory = Memory::default();
    let mut early = view.clone();
    early.peers.clear();
    let _ = decide(&mut memory, &early, Instant(NOW.0 - 10_000_000_000));
    decide(&mut memory, view, NOW)
}

pub(super) fn swap(decision: &Decision) -> Option<&Swap> {
    decision.actions.iter().find_map(|action| match action {
        Action::Swap(swap) => Some(swap),
        _ => None,
    })
}
