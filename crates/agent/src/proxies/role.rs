//! What this member tells proxies about its role.

use std::net::SocketAddr;

use api::names::ports;
use ha::{Epoch, Gate, HistoryEntry, RecordView, Timeline, View};
use wire::proxy::{Leader, Lineage, Phase, RoleEvent, Run, Server};

use super::major_upgrade::UpgradeBoundary;
use crate::protocol_state::reader::known_record;
use crate::server::local_server::LocalServer;

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Role {
    /// `None` until the main loop has run once.
    pub(super) cluster_uid: Option<String>,
    pub(super) member: String,
    pub(super) members: Vec<SocketAddr>,
    /// See [`Leader::readers`].
    pub(super) readers: Option<Vec<SocketAddr>>,
    /// See [`Leader::routed`].
    pub(super) routed: Vec<String>,
    /// See [`RoleEvent::hba_written`].
    pub(super) hba_written: Option<u64>,
    pub(super) lineage: Lineage,
    pub(super) upgrade: Option<UpgradeBoundary>,
    pub(super) host: String,
    pub(super) term: Option<Term>,
    pub(super) server: ServerState,
    /// The phase that a running act has set.
    pub(super) transition: Option<Phase>,
    /// The number of the stop that a standby announces while [`leads_or_succeeds`] holds.
    pub(super) succession: Option<u64>,
}

/// Whether the record names this member as the leader or as its successor. A standby then ends its sessions soon.
pub(super) fn leads_or_succeeds(view: &View) -> bool {
    view.is_named_successor()
        || matches!(&view.record, RecordView::Known { record, .. } if record.names(&view.member))
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Term {
    pub(super) epoch: Epoch,
    pub(super) timeline: Timeline,
    /// The last terms, up to this one.
    pub(super) history: Vec<HistoryEntry>,
}

impl Term {
    /// `None` unless the newest known record names this life as the leader.
    pub(super) fn of(view: &View) -> Option<Self> {
        let record = known_record(view)?;
        let leader = record.leader.as_ref()?;
        (leader.member() == view.member && leader.boot == view.boot).then(|| Self {
            epoch: record.epoch,
            timeline: record.timeline,
            history: record.history.clone(),
        })
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) enum ServerState {
    #[default]
    Down,
    /// The server admits clients, but was not probed yet. A restarted agent begins here.
    Unknown,
    Standby(Run, Gate),
    Primary(Run, Gate),
}

impl ServerState {
    pub(super) fn of(server: &LocalServer) -> Self {
        let facts = server.facts.get();
        let run = |started| Run { boot: server.postmaster.boot(), started };
        match (server.postmaster.current_state().pid(), facts.primary_started, facts.standby_started) {
            (Some(_), Some(started), _) => Self::Primary(run(started), facts.gate),
            (Some(_), None, Some(started)) => Self::Standby(run(started), facts.gate),
            (Some(_), None, None) if facts.gate == Gate::Open => Self::Unknown,
            _ => Self::Down,
        }
    }
}

impl Role {
    pub(super) fn event(&self, proxies: Vec<SocketAddr>) -> Option<RoleEvent> {
        // A leader that claims no open run makes the proxies hold requests, which the server may be able to
        // answer. Silence changes nothing for them.
        if self.term.is_some() && self.server == ServerState::Unknown {
            return None;
        }
        let (member, members) = (self.member.clone(), self.members.clone());
        Some(RoleEvent {
            cluster_uid: self.cluster_uid.clone()?,
            member,
            members,
            proxies,
            leader: self.leader(),
            server: self.server(),
            hba_written: self.hba_written,
        })
    }

    pub(super) fn open_run(&self) -> Option<Run> {
        self.leader().filter(|leader| leader.phase == Phase::Open)?.run
    }

    pub(super) fn open_standby(&self) -> Option<Run> {
        self.server().filter(|server| server.is_standby && server.phase == Phase::Open)?.run
    }

    fn leader(&self) -> Option<Leader> {
        let Term { epoch, timeline, .. } = *self.term.as_ref()?;
        let (run, phase) = match self.server {
            ServerState::Primary(run, gate) => (Some(run), self.phase(gate)),
            _ => (None, Phase::Closed),
        };
        let (host, readers) = (self.host.clone(), self.readers.clone());
        let (routed, mut lineage) = (self.routed.clone(), self.lineage);
        if let Some(upgrade) = self.upgrade {
            lineage.began_cleanly_in = upgrade.began_cleanly_in(epoch, lineage.began_cleanly_in);
        }
        Some(Leader { epoch, run, timeline, phase, port: ports::POSTGRES, host, readers, routed, lineage })
    }

    fn server(&self) -> Option<Server> {
        let (run, phase) = match self.server {
            ServerState::Unknown => return None,
            ServerState::Down => (None, Phase::Closed),
            ServerState::Standby(run, gate) | ServerState::Primary(run, gate) => {
                (Some(run), self.phase(gate))
            }
        };
        let is_standby = matches!(self.server, ServerState::Standby(..));
        let succession = self.succession.filter(|_| is_standby && phase == Phase::Open);
        let phase = succession.map_or(phase, Phase::Stopping);
        Some(Server { run, is_standby, phase, port: ports::POSTGRES, host: self.host.clone() })
    }

    fn phase(&self, gate: Gate) -> Phase {
        if gate == Gate::Open { self.transition.unwrap_or(Phase::Open) } else { Phase::Closed }
    }
}

#[cfg(test)]
mod tests {
    use ha::Boot;

    use super::*;
    use crate::fixtures;

    #[test]
    fn only_the_life_that_the_record_names_leads() {
        let mut view = fixtures::view(fixtures::record(0, 4), fixtures::primary(Gate::Open));
        let term =
            Some(Term { epoch: Epoch(4), timeline: Timeline(1), history: fixtures::record(0, 4).history });
        assert_eq!(Term::of(&view), term);
        view.promise.last_record = Some(fixtures::record(0, 4));
        view.record = fixtures::known(fixtures::record(1, 5));
        assert_eq!(Term::of(&view), None);
        view.record = RecordView::Missing;
        assert_eq!(Term::of(&view), term);
        view.boot = Boot(99);
        assert_eq!(Term::of(&view), None);
    }

    #[test]
    fn a_standby_takes_no_readers_from_its_election_until_its_promotion() {
        let mut view = fixtures::view(fixtures::record(1, 4), fixtures::primary(Gate::Open));
        assert!(!leads_or_succeeds(&view));
        view.record = fixtures::known(fixtures::record(0, 5));
        assert!(leads_or_succeeds(&view));
        let run = Run { boot: Boot(1), started: 2 };
        for (server, phase) in [
            (ServerState::Standby(run, Gate::Open), Phase::Stopping(3)),
            (ServerState::Standby(run, Gate::Closed), Phase::Closed),
            (ServerState::Primary(run, Gate::Open), Phase::Open),
        ] {
            let role = Role { server, succession: Some(3), ..Role::default() };
            assert_eq!(role.server().unwrap().phase, phase, "{server:?}");
        }
    }

    #[test]
    fn the_phase_follows_the_server_unless_an_act_has_set_one() {
        let (run, stopping) = (Run { boot: Boot(1), started: 2 }, Some(Phase::Stopping(3)));
        let term = Some(Term { epoch: Epoch(4), timeline: Timeline(1), history: Vec::new() });
        for (server, transition, phase) in [
            (ServerState::Unknown, None, None),
            (ServerState::Down, stopping, Some(Phase::Closed)),
            (ServerState::Standby(run, Gate::Open), None, Some(Phase::Closed)),
            (ServerState::Primary(run, Gate::Closed), None, Some(Phase::Closed)),
            (ServerState::Primary(run, Gate::Open), Some(Phase::Closed), Some(Phase::Closed)),
            (ServerState::Primary(run, Gate::Open), stopping, stopping),
            (ServerState::Primary(run, Gate::Open), None, Some(Phase::Open)),
        ] {
            let role = Role {
                cluster_uid: Some("uid".into()),
                term: term.clone(),
                server,
                transition,
                ..Role::default()
            };
            assert_eq!(role.event(Vec::new()).map(|event| event.leader.unwrap().phase), phase, "{role:?}");
            assert_eq!(role.open_run().is_some(), phase == Some(Phase::Open), "{role:?}");
        }
    }
}
