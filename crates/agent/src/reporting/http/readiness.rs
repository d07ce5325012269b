//! The pod is ready when PostgreSQL accepts connections in the role that the record gives it (K7).
//!
//! While a leader serves, a standby must stream from it to be ready. A broken stream has a grace period.
//! A standby stays ready during an election, because it still serves reads. It also stays ready while the API
//! server is unreachable. A lagging standby stays ready too, but is removed from the Service `pgread`.

use ha::{Gate, Postgres, Record, View};
use serde::Serialize;

use crate::protocol_state::reader::known_record;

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

/// `stream_is_missing` means that a leader serves, and that this standby should stream from it by now but
/// does not.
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
                "out of recovery, but the record names another leader".to_owned()
            }
            _ if primary.gate == Gate::Closed => "promoted, and not open to clients yet".to_owned(),
            _ => return Readiness::Ready,
        },
        Postgres::Standby(standby) if !standby.answers => {
            "PostgreSQL replays WAL and accepts no connections yet".to_owned()
        }
        // A shadow is most needed when it can no longer follow the leader.
        Postgres::Standby(_) if view.role == ha::Role::Shadow => return Readiness::Ready,
        Postgres::Standby(_)
            if record.is_some_and(|it| !it.has_tenure(view.promise.tenure()))
                || view.site.as_ref().is_some_and(|site| site.feed == ha::site::Feed::Lost)
                || (record.is_some_and(ha::Record::is_standby_site)
                    && (view.promise.damaged_wal_end.is_some() || view.promise.page_damage.is_some())) =>
        {
            "its data does not follow the active site".to_owned()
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
    use super::*;
    use crate::fixtures::{self, primary, standby};
    use crate::reporting::http::missing_stream::MissingStream;
    use ha::{Boot, Epoch, Instant, RecordView, Timeline};

    /// The view of `pg-0` in epoch 3. `leader` is the ordinal of the leader's pod.
    fn view(leader: Option<u64>, postgres: Postgres) -> View {
        let mut record = fixtures::record(leader.unwrap_or_default(), 3);
        record.leader = leader.and(record.leader);
        fixtures::view(record, postgres)
    }

    fn ready(leader: Option<u64>, postgres: Postgres) -> bool {
        readiness(&view(leader, postgres), false).is_ready()
    }

    fn ready_without_api_server(postgres: Postgres) -> bool {
        let record = RecordView::Unknown { why: "api server".into() };
        readiness(&View { record, ..view(None, postgres) }, false).is_ready()
    }

    #[test]
    fn k7_a_standby_is_ready_without_a_leader_and_without_an_api_server_but_not_when_it_follows_nobody() {
        assert!(ready(Some(1), standby(Some(1))));
        assert!(ready(None, standby(None)));
        assert!(ready_without_api_server(standby(Some(1))));
        assert!(!ready(Some(2), standby(Some(1))), "it follows the former leader");
        assert!(!ready(Some(1), standby(None)));
        let mut electing = view(Some(1), standby(None));
        electing.promise.sealed_below = Epoch(4);
        assert!(readiness(&electing, false).is_ready(), "sealed for an election");
    }

    /// `pg-0` as a standby of `pg-1`, observed over time.
    struct ObservedStandby {
        view: View,
        streaming: MissingStream,
    }

    impl ObservedStandby {
        /// `leads` says whether `pg-1` announces that it leads. `streams` says whether `pg-0` streams.
        fn ready_at(&mut self, seconds: u64, leads: bool, streams: bool) -> bool {
            let now = Instant(seconds * 1_000_000_000);
            let (name, mut peer) = fixtures::peer(1, |announced| announced.leads = leads.then_some(Epoch(3)));
            peer.heard_at = now;
            self.view.peers.insert(name, peer);
            if let Postgres::Standby(standby) = &mut self.view.postgres {
                standby.streaming = streams;
            }
            self.streaming.observe(&self.view, known_record(&self.view), now);
            readiness(&self.view, self.streaming.is_missing(now)).is_ready()
        }
    }

    fn observed_standby() -> ObservedStandby {
        ObservedStandby { view: view(Some(1), standby(Some(1))), streaming: MissingStream::default() }
    }

    #[test]
    fn k7_a_standby_is_ready_only_once_it_streams_from_a_leader_that_serves() {
        let mut new = observed_standby();
        assert!(!new.ready_at(0, true, false), "it has never streamed");
        assert!(!new.ready_at(100, true, false));
        assert!(new.ready_at(101, true, true));
        assert!(new.ready_at(102, true, false), "a stream may break");
        assert!(new.ready_at(111, true, false));
        assert!(!new.ready_at(112, true, false), "the grace period is over");
        assert!(new.ready_at(113, true, true));
    }

    #[test]
    fn only_a_reporting_member_stays_ready_without_a_stream_while_it_has_wal_to_replay() {
        for (role, stays) in [(ha::Role::Reporting, true), (ha::Role::Regular, false)] {
            let mut member = observed_standby();
            (member.view.role, member.streaming.is_replay_blocked) = (role, true);
            assert!(member.ready_at(0, true, true) && member.ready_at(1, true, false));
            assert_eq!(member.ready_at(600, true, false), stays, "a query blocks replay");
            member.streaming.is_replay_blocked = false;
            for second in 601..700 {
                let Postgres::Standby(standby) = &mut member.view.postgres else { unreachable!() };
                standby.replayed = Some(ha::Lsn(second));
                assert_eq!(member.ready_at(second, true, false), stays, "replay catches up");
            }
            assert_eq!(member.ready_at(700, true, false), stays);
            assert!(!member.ready_at(710, true, false), "all is replayed, and the stream stays away");
        }
    }

    #[test]
    fn k7_a_standby_that_never_gets_to_its_leaders_timeline_is_not_ready() {
        let mut member = observed_standby();
        assert!(member.ready_at(0, true, true));
        if let RecordView::Known { record, .. } = &mut member.view.record {
            record.timeline = Timeline(2);
        }
        assert!(member.ready_at(1, true, true), "it is about to follow");
        assert!(!member.ready_at(11, true, true));
    }

    #[test]
    fn k7_an_election_does_not_change_readiness() {
        let mut member = observed_standby();
        assert!(member.ready_at(0, true, true));
        for second in 1..100 {
            assert!(member.ready_at(second, false, false), "without a leader that serves, second {second}");
        }
        assert!(member.ready_at(100, true, false), "a new leader has only begun");
        assert!(member.ready_at(109, true, false));
        assert!(
            observed_standby().ready_at(0, false, false),
            "a standby that starts without a leader serves readers"
        );
    }

    #[test]
    fn k7_a_primary_is_ready_when_it_is_open_and_recorded() {
        assert!(ready(Some(0), primary(Gate::Open)));
        assert!(!ready(Some(0), primary(Gate::Closed)));
        assert!(!ready(Some(1), primary(Gate::Open)));
        assert!(ready_without_api_server(primary(Gate::Open)));
        let mut restarted = view(Some(0), primary(Gate::Open));
        restarted.boot = Boot(2);
        assert!(!readiness(&restarted, false).is_ready(), "recorded in another life");
    }

    #[test]
    fn k7_recovery_and_cloning_are_not_ready() {
        for postgres in [Postgres::Starting, Postgres::Absent, Postgres::Busy { with: "clone".into() }] {
            assert!(!ready(Some(1), postgres));
        }
    }
}
