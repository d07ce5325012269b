//! Takes test members through the steps of replication: clone, follow, seal, promote and rewind.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ha::{Incarnation, Lsn, Names, Position, Timeline};
use postgres::command::CopyProgress;
use postgres::command::basebackup::{CloneError, fetch_clone, install_clone};
use postgres::command::rewind::{RewindError, Rewound, rewind};
use postgres::command::stall::Sample;
use postgres::failover::promote::{
    PromoteError, Promoted, flush_position, request_promotion, wait_until_promoted,
};
use postgres::replication::conflicts::Suspects::AllSessions;
use postgres::replication::slots::ensure_slots;
use postgres::replication::standby_names::apply_standby_names;
use postgres::replication::standbys::WalsenderRow;
use postgres::server::Observation;
use postgres::server::replication_connection::ReplicationConnection;
use postgres::settings::conninfo::UpstreamServer;
use postgres::wal::fork_segments;
use postgres::wal::timeline_history::History;
use postgres::{Session, catalog::roles, failover::gate, failover::seal, failover::standby_mode};
use rustix::process::Signal;

use super::{COPY_TIMEOUT, PgLab, PgMember, TIMEOUT, TestQueries, send_signal};

impl PgMember {
    /// Starts a primary and a standby. Commits hang: `synchronous_standby_names` holds only a placeholder.
    pub(crate) async fn pair(lab: &Arc<PgLab>) -> (Self, Self) {
        let mut one = Self::primary(lab, 1).await;
        let two = Self::standby_of(&mut one, 2).await;
        (one, two)
    }

    pub(crate) async fn synchronous_pair(lab: &Arc<PgLab>) -> (Self, Self) {
        let (mut one, two) = Self::pair(lab).await;
        one.set_names(any_of(&[&two])).await;
        (one, two)
    }

    /// Clones `leader` into a new member, and waits until that member streams from `leader`.
    pub(crate) async fn standby_of(leader: &mut Self, number: u64) -> Self {
        let mut member = Self::new(&leader.lab, number);
        leader.admit(member.incarnation).await;
        let mut seen = Vec::new();
        member.clone_data_from(&leader.upstream(), COPY_TIMEOUT, |p| seen.push(p)).await.unwrap();
        assert!(seen.last().is_some_and(|p| p.copied > 0), "progress was reported");
        member.start_standby(Some(leader.upstream())).await;
        member.wait_streaming().await;
        member
    }

    pub(crate) async fn clone_data_from(
        &self,
        upstream: &UpstreamServer,
        patience: Duration,
        progress: impl FnMut(CopyProgress),
    ) -> Result<(), CloneError> {
        fetch_clone(
            &self.lab.binaries,
            &self.layout,
            upstream,
            self.incarnation,
            postgres::command::basebackup::SourceCheckpoint::Fast,
            patience,
            progress,
        )
        .await?;
        install_clone(&self.layout).await
    }

    /// Creates the role, slot and `pg_ident.conf` line for another member.
    pub(crate) async fn admit(&mut self, member: Incarnation) {
        let session = self.session().await;
        let one = BTreeSet::from([member]);
        roles::ensure_member_roles(&session, &one).await.unwrap();
        ensure_slots(&session, &one).await.unwrap();
        self.settings.hba.members.insert(member);
        gate::admit_members(&self.layout, &session, &self.settings, TIMEOUT).await.unwrap();
    }

    pub(crate) fn upstream(&self) -> UpstreamServer {
        UpstreamServer {
            address: "127.0.0.1".parse().unwrap(),
            server_name: "pg.test".to_owned(),
            port: self.layout.port(),
            tls: self.lab.client_tls.clone(),
        }
    }

    /// Makes this running standby stream from `leader`.
    pub(crate) async fn follow(&mut self, leader: &Self) {
        self.settings.protocol.upstream = Some(leader.upstream());
        standby_mode::follow_upstream(&self.layout, &self.session().await, &self.settings, TIMEOUT)
            .await
            .unwrap();
    }

    pub(crate) async fn wait_streaming(&self) {
        self.wait_for("stream", |o| matches!(o, Observation::Standby(s) if s.streaming)).await;
    }

    pub(crate) async fn wait_replayed(&self, lsn: Lsn) {
        let reached = |o: &Observation| matches!(o, Observation::Standby(s) if s.replayed >= Some(lsn));
        self.wait_for("replay", reached).await;
    }

    pub(crate) async fn wait_for_timeline(&self, timeline: Timeline) {
        self.wait_for("timeline switch", |o| matches!(o, Observation::Standby(s) if s.timeline == timeline))
            .await;
    }

    pub(crate) async fn flushed(&self) -> Lsn {
        flush_position(&self.session().await).await.unwrap()
    }

    /// Seals this member and returns the end of its WAL.
    pub(crate) async fn seal(&mut self) -> Position {
        let session = self.session().await;
        seal::stop_receiving(&self.layout, &session, &self.settings, AllSessions, TIMEOUT).await.unwrap();
        self.settings.protocol.upstream = None;
        self.find_end_of_wal().await
    }

    pub(crate) async fn find_end_of_wal(&self) -> Position {
        self.find_end_of_wal_within(TIMEOUT).await
    }

    pub(crate) async fn find_end_of_wal_within(&self, patience: Duration) -> Position {
        let session = self.session().await;
        let reader = self.reader().await;
        let mut connection = ReplicationConnection::new(&self.layout);
        seal::find_end_of_wal(&self.layout, &session, &mut connection, &reader, "pg", AllSessions, patience)
            .await
            .unwrap()
    }

    pub(crate) async fn supply_fork_segments(&self, timeline: Timeline) {
        let wal = self.layout.wal();
        let history = History::load(&wal, timeline).unwrap().unwrap();
        fork_segments::supply(&wal, &history, self.control().await.segment).unwrap();
    }

    pub(crate) async fn promote(&self, timeline: Timeline) {
        promote(&self.session().await, timeline).await.unwrap();
    }

    pub(crate) async fn rewind_to(&self, leader: &Self) -> Result<Rewound, RewindError> {
        rewind(&self.lab.binaries, &self.layout, &leader.upstream(), self.incarnation, COPY_TIMEOUT, |_| {})
            .await
    }

    /// Changes `synchronous_standby_names` and waits until the change is in effect.
    pub(crate) async fn set_names(&mut self, names: Names) {
        let from = std::mem::replace(&mut self.settings.protocol.names, names);
        let session = self.session().await;
        apply_standby_names(&self.layout, &session, &self.settings, &from, TIMEOUT).await.unwrap();
    }

    /// Kills this primary when `standby` has received only part of a huge WAL record. Returns a position
    /// within the received part.
    pub(crate) async fn kill_in_a_record(&mut self, standby: &Self) -> Lsn {
        let client = self.client().await;
        let backend: i32 = client.query_one("SELECT pg_backend_pid()", &[]).await.unwrap().get(0);
        let part = Lsn(self.flushed().await.0 + (16 << 20));
        let load = tokio::spawn(async move {
            let emit = "SELECT pg_logical_emit_message(false, 'x', repeat('x', 300000000))";
            let _ = client.batch_execute(emit).await;
        });
        standby
            .wait_for("a part", |o| matches!(o, Observation::Standby(s) if s.received >= Some(part)))
            .await;
        send_signal(backend, Signal::STOP);
        self.kill().await;
        load.abort();
        part
    }
}

pub(crate) async fn promote(session: &Session, expected: Timeline) -> Result<Promoted, PromoteError> {
    request_promotion(session).await?;
    wait_until_promoted(session, expected, || Sample::fixed(TIMEOUT)).await
}

/// The timeline in the control file, which changes only with the first checkpoint after a promotion (P22).
pub(crate) async fn control_timeline(session: &Session) -> Timeline {
    let id: i64 = session.get("SELECT (pg_control_checkpoint()).timeline_id::bigint").await;
    Timeline(id.try_into().unwrap())
}

/// A `synchronous_standby_names` value that makes a commit wait for any one of `members`.
pub(crate) fn any_of(members: &[&PgMember]) -> Names {
    Names::Quorum { members: members.iter().map(|m| m.incarnation).collect(), acks: 1 }
}

/// The members that have flushed this position. A standby with an unknown position does not count (P14).
pub(crate) fn flushed_by(walsenders: &[WalsenderRow], position: Lsn) -> BTreeSet<Incarnation> {
    let reached =
        |one: &&WalsenderRow| one.is_streaming() && one.flushed.is_some_and(|flushed| flushed >= position);
    walsenders.iter().filter(reached).filter_map(WalsenderRow::member).collect()
}
