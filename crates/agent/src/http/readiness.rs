//! Readiness (K7): PostgreSQL answers and follows the record.
//!
//! A standby must stream from the leader while one serves. It stays ready while there is no leader (a standby that is
//! sealed for an election goes on serving reads), when it lags (it leaves `pgread` then), and when the API server
//! cannot be read.

use ha::{Gate, Postgres, Record, RecordView, View};
use serde::Serialize;

/// Whether this member serves clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Readiness {
    Ready,
    NotReady { why: String },
}

impl Readiness {
    pub fn is_ready(&self) -> bool {
        *self == Self::Ready
    }
}

/// The newest record that is known: read, or kept beside the promise.
pub(super) fn known_record(view: &View) -> Option<&Record> {
    match &view.record {
        RecordView::Known { record, .. } => Some(record.as_ref()),
        _ => view.promise.last_record.as_ref(),
    }
}

/// Whether the member is ready, by the driver's view. `stream_is_missing`: the leader serves, and this standby should
/// stream from it by now.
pub fn readiness(view: &View, stream_is_missing: bool) -> Readiness {
    let record = known_record(view);
    let why = match &view.postgres {
        Postgres::Unknown { why } => format!("it is unknown what PostgreSQL does: {why}"),
        Postgres::Absent => "there is no data yet".to_owned(),
        Postgres::Busy { with } => format!("busy with {with}"),
        Postgres::Stopped(_) => "PostgreSQL is stopped".to_owned(),
        Postgres::Starting => "PostgreSQL is starting or stopping".to_owned(),
        Postgres::Primary(primary) => match record {
            Some(record) if !leads(view, record) => {
                "out of recovery, but the record names another".to_owned()
            }
            _ if primary.gate == Gate::Closed => "promoted, and not open to clients yet".to_owned(),
            _ => return Readiness::Ready,
        },
        Postgres::Standby(standby) if !standby.answers => {
            "PostgreSQL replays WAL and accepts no connections yet".to_owned()
        }
        Postgres::Standby(standby) => {
            let Some(record) = record else { return Readiness::Ready };
            let Some(leader) = &record.leader else { return Readiness::Ready };
            let electing = view.promise.sealed_below > record.epoch;
            match &standby.upstream {
                Some(upstream) if upstream.member == leader.member() && !stream_is_missing => {
                    return Readiness::Ready;
                }
                Some(upstream) if upstream.member == leader.member() => {
                    format!("does not stream from the leader {}", leader.name)
                }
                Some(upstream) => {
                    format!("follows {}, not the leader {}", upstream.member.name, leader.name)
                }
                None if electing => return Readiness::Ready,
                None => format!("does not follow the leader {} yet", leader.name),
            }
        }
    };
    Readiness::NotReady { why }
}

fn leads(view: &View, record: &Record) -> bool {
    record.leader.as_ref().is_some_and(|leader| leader.member() == view.member && leader.boot == view.boot)
}

#[cfg(test)]
mod tests {
    use super::super::missing_stream::MissingStream;
    use super::*;
    use crate::driver::fixtures;
    use std::collections::BTreeMap;

    use ha::{
        Boot, Epoch, Incarnation, Instant, Lsn, MemberId, MemberName, Names, Primary, Promise, Route,
        Settings, Standby, Timeline, Upstream, Version,
    };

    fn member(ordinal: u64) -> MemberId {
        MemberId { name: MemberName(format!("pg-{ordinal}")), incarnation: Incarnation(ordinal) }
    }

    fn record(leader: Option<u64>) -> RecordView {
        let mut record = Record::uninitialised("cluster");
        record.epoch = Epoch(3);
        record.leader = leader.map(|ordinal| {
            let MemberId { name, incarnation } = member(ordinal);
            let leader = serde_json::json!({
                "name": name, "incarnation": incarnation, "podUid": "u", "boot": Boot(1), "node": "n",
            });
            serde_json::from_value(leader).unwrap()
        });
        RecordView::Known {
            record: Box::new(record),
            version: Version("1".into()),
            lease_uid: "l".into(),
            confirmed_at: Instant(0),
            changed_at: Instant(0),
        }
    }

    fn view(record: RecordView, postgres: Postgres) -> View {
        View {
            member: member(0),
            pod_uid: "u".into(),
            boot: Boot(1),
            node: "n".into(),
            holds_volume_lock: true,
            terminating: false,
            settings: Settings::new([member(0).name]),
            record,
            promise: Promise::new(Incarnation(0), "cluster"),
            postgres,
            peers: BTreeMap::new(),
            route: Route::Unknown,
            swapping: false,
            promoting: false,
            promotion_moved_at: None,
            rewound_wal_end: None,
        }
    }

    fn standby(of: Option<u64>) -> Postgres {
        Postgres::Standby(Standby {
            timeline: Timeline(1),
            upstream: of.map(|ordinal| Upstream {
                member: member(ordinal),
                boot: Boot(1),
                address: "10.0.0.1".into(),
                epoch: Epoch(3),
            }),
            streaming: false,
            received: None,
            received_at: None,
            replayed: None,
            end: None,
            gate: Gate::Open,
            answers: true,
        })
    }

    fn primary(gate: Gate) -> Postgres {
        Postgres::Primary(Box::new(Primary {
            timeline: Timeline(1),
            control_timeline: Timeline(1),
            gate,
            names: Names::Unknown,
            flushed: Lsn(1),
            first_record: Lsn(1),
            fence_xid: None,
            walsenders: BTreeMap::new(),
            prepared: [].into(),
            provisioned: true,
            wal_begins: None,
        }))
    }

    fn unknown() -> RecordView {
        RecordView::Unknown { why: "api server".into() }
    }

    #[test]
    fn k7_a_standby_is_ready_without_a_leader_and_without_an_api_server_but_not_when_it_follows_nobody() {
        let ready = |record, postgres| readiness(&view(record, postgres), false).is_ready();
        assert!(ready(record(Some(1)), standby(Some(1))));
        assert!(ready(record(None), standby(None)));
        assert!(ready(unknown(), standby(Some(1))));
        assert!(!ready(record(Some(2)), standby(Some(1))), "of the former leader");
        assert!(!ready(record(Some(1)), standby(None)));
        let mut electing = view(record(Some(1)), standby(None));
        electing.promise.sealed_below = Epoch(4);
        assert!(readiness(&electing, false).is_ready(), "sealed for an election");
    }

    /// `pg-0` beside a leader that says this, `seconds` after it was first seen.
    struct Beside {
        view: View,
        streaming: MissingStream,
    }

    impl Beside {
        fn at(&mut self, seconds: u64, leads: bool, streams: bool) -> bool {
            let now = Instant(seconds * 1_000_000_000);
            let (name, mut peer) = fixtures::peer(1, |said| {
                said.boot = Boot(1);
                said.leads = leads.then_some(Epoch(3));
            });
            peer.heard_at = now;
            self.view.peers.insert(name, peer);
            if let Postgres::Standby(standby) = &mut self.view.postgres {
                standby.streaming = streams;
            }
            self.streaming.observe(&self.view, known_record(&self.view), now);
            readiness(&self.view, self.streaming.is_missing(now)).is_ready()
        }
    }

    fn beside() -> Beside {
        Beside { view: view(record(Some(1)), standby(Some(1))), streaming: MissingStream::default() }
    }

    #[test]
    fn k7_a_standby_is_ready_only_once_it_streams_from_a_leader_that_serves() {
        let mut new = beside();
        assert!(!new.at(0, true, false), "it has never streamed");
        assert!(!new.at(100, true, false));
        assert!(new.at(101, true, true));
        assert!(new.at(102, true, false), "a stream may break");
        assert!(new.at(111, true, false));
        assert!(!new.at(112, true, false), "for ten seconds");
        assert!(new.at(113, true, true));
    }

    #[test]
    fn k7_a_standby_that_never_gets_to_its_leaders_timeline_is_not_ready() {
        let mut there = beside();
        assert!(there.at(0, true, true));
        if let RecordView::Known { record, .. } = &mut there.view.record {
            record.timeline = Timeline(2);
        }
        assert!(there.at(1, true, true), "it is about to follow");
        assert!(!there.at(11, true, true));
    }

    #[test]
    fn k7_an_election_changes_nobodys_readiness() {
        let mut there = beside();
        assert!(there.at(0, true, true));
        for second in 1..100 {
            assert!(there.at(second, false, false), "without a leader that serves, second {second}");
        }
        assert!(there.at(100, true, false), "a new leader has only begun");
        assert!(there.at(109, true, false));
        assert!(beside().at(0, false, false), "a standby that starts without a leader serves readers");
    }

    #[test]
    fn k7_a_primary_is_ready_when_it_is_open_and_recorded() {
        let ready = |record, postgres| readiness(&view(record, postgres), false).is_ready();
        assert!(ready(record(Some(0)), primary(Gate::Open)));
        assert!(!ready(record(Some(0)), primary(Gate::Closed)));
        assert!(!ready(record(Some(1)), primary(Gate::Open)));
        assert!(ready(unknown(), primary(Gate::Open)), "the API server alone stops nobody");
        let mut reborn = view(record(Some(0)), primary(Gate::Open));
        reborn.boot = Boot(2);
        assert!(!readiness(&reborn, false).is_ready(), "recorded in another life");
    }

    #[test]
    fn k7_recovery_and_cloning_are_not_ready() {
        for postgres in [Postgres::Starting, Postgres::Absent, Postgres::Busy { with: "clone".into() }] {
            assert!(!readiness(&view(record(Some(1)), postgres), false).is_ready());
        }
    }
}
