//! The agent's side of the session proxy: role events, logins, verdicts, and which proxies are alive.
//!
//! While the cluster has a proxy, a thread of its own serves the port for proxies, with its own database
//! session. So no number of logins can delay the main loop or the probe. The two threads share only the two
//! watch channels of [`Proxies`]. Proxies have no part in elections, and delay a clean stop by at most
//! [`PROXY_QUIET_TIMEOUT`]. Tested by `tests/agent/src/proxy.rs`.

mod connection;
mod hba_file;
mod heard;
mod major_upgrade;
mod pending_logins;
mod port;
mod queries;
mod refusals;
mod role;
mod vanished;
mod verdicts;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use api::MemberSettings;
use api::names::ports;
use ha::{Instant, PROXY_QUIET_TIMEOUT, View};
use kubernetes::endpoint_slices::EndpointTarget;
use tokio::sync::watch;
use wire::proxy::{Phase, Run};

use crate::clock;
use crate::configuration::agent_config::AgentConfig;
use crate::configuration::cluster_config::ClusterConfigWatch;
use crate::member::findings::SharedFindings;
use crate::protocol_state::reader::known_record;
use crate::server::local_server::LocalServer;
use heard::HeardProxies;
use major_upgrade::UpgradeBoundary;
use role::{Role, ServerState, Term};

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Proxies {
    server: Arc<LocalServer>,
    role: watch::Sender<Role>,
    heard: watch::Sender<HeardProxies>,
}

/// Until this guard is dropped, proxies are told a fixed phase instead of the state of the gate.
pub(crate) struct Transition<'a>(&'a Proxies);

impl Drop for Transition<'_> {
    fn drop(&mut self) {
        if matches!(self.0.role.borrow().transition, Some(Phase::Stopping(_))) {
            // After a failed stop the server may still be shutting down, so only a new probe opens it again.
            self.0.server.facts.update(|facts| (facts.primary_started, facts.standby_started) = (None, None));
        }
        self.0.update_role(|role| role.transition = None);
    }
}

impl Proxies {
    pub(crate) fn new(server: Arc<LocalServer>) -> Self {
        Self { server, role: watch::Sender::default(), heard: watch::Sender::default() }
    }

    /// Opens and closes the port whenever the settings turn the proxy on and off.
    pub(crate) fn listen_while_wanted(
        &self,
        config: &AgentConfig,
        cluster_config: &ClusterConfigWatch,
        findings: &SharedFindings,
    ) {
        let port = port::ProxyPort {
            address: SocketAddr::new(config.peer_listen.ip(), ports::PROXY_EVENTS),
            proxies: self.clone(),
            cluster_config: cluster_config.clone(),
            findings: findings.clone(),
        };
        tokio::spawn(port.follow_settings());
    }

    /// Updates the role events. `host` is the name in PostgreSQL's certificate. `readers` are the targets of
    /// `pgread`, if this member serves as the leader.
    pub(crate) fn publish(
        &self,
        wanted: &MemberSettings,
        view: &View,
        host: String,
        members: impl Iterator<Item = IpAddr>,
        readers: Option<Vec<EndpointTarget>>,
        routed: Vec<String>,
    ) {
        let at_port = |address| SocketAddr::new(address, ports::PROXY_EVENTS);
        self.update_role(|role| {
            role.cluster_uid = Some(wanted.cluster.uid.clone());
            role.member.clone_from(&view.member.name.0);
            role.members = members.map(at_port).collect();
            role.readers =
                readers.map(|all| all.into_iter().flat_map(|it| it.addresses).map(at_port).collect());
            (role.term, role.routed) = (Term::of(view), routed);
            if let Some(record) = known_record(view) {
                role.lineage.is_asynchronous = record.lease_millis.is_some();
                role.lineage.forced_in = record.last_break();
                role.upgrade = UpgradeBoundary::of(record);
            }
            role.succession =
                role::leads_or_succeeds(view).then(|| role.succession.unwrap_or(clock::now().0));
            role.host = host;
        });
        let detection = Duration::from_millis(wanted.failover.detection_ms);
        self.heard.send_modify(|heard| heard.forget_after(detection, clock::now()));
    }

    /// The proxies that belong in their Service. Empty until this agent has had time to hear them all.
    pub(crate) fn serving(&self, now: Instant) -> Vec<EndpointTarget> {
        self.heard.borrow().serving(now)
    }

    /// `None` until this agent has had time to hear all proxies.
    pub(crate) fn revisions(&self, now: Instant) -> Option<api::ProxyRevisions> {
        self.heard.borrow().revisions(now)
    }

    /// Keeps proxies waiting while the gate is being opened. The gate counts as open before PostgreSQL has
    /// been told, and would still reject their logins.
    pub(crate) fn begin_opening(&self) -> Transition<'_> {
        self.begin_transition(Phase::Closed)
    }

    /// Makes proxies hold new transactions until the guard is dropped, and waits for their open ones to end.
    /// Does nothing unless this member serves as the leader, or as a standby that streams. A failover may be waiting
    /// for the stop of any other standby.
    pub(crate) async fn hold_transactions(&self) -> Option<Transition<'_>> {
        self.update_role(|_| {});
        let standby = self.open_standby().filter(|_| self.server.facts.get().is_streaming);
        self.open_run().or(standby)?;
        // The clock gives a number that no earlier process of this agent has used.
        let began = clock::now();
        let transition = self.begin_transition(Phase::Stopping(began.0));
        self.wait_until_quiet(began.0).await;
        Some(transition)
    }

    /// Waits for the open transactions of readers on the successor in a switchover. Proxies begin no new ones there.
    pub(crate) async fn wait_for_readers(&self) {
        let succession = self.role.borrow().succession;
        if let Some(stop) = succession {
            self.wait_until_quiet(stop).await;
        }
    }

    async fn wait_until_quiet(&self, stop: u64) {
        let mut heard = self.heard.subscribe();
        let quiet = heard.wait_for(|heard| heard.are_quiet_for(stop));
        if tokio::time::timeout(PROXY_QUIET_TIMEOUT, quiet).await.is_err() {
            tracing::info!("a proxy still has open transactions, which the stop ends");
        }
    }

    fn open_run(&self) -> Option<Run> {
        self.server.postmaster.current_state().pid()?;
        self.role.borrow().open_run()
    }

    fn open_standby(&self) -> Option<Run> {
        self.server.postmaster.current_state().pid()?;
        self.role.borrow().open_standby()
    }

    fn begin_transition(&self, phase: Phase) -> Transition<'_> {
        self.update_role(|role| role.transition = Some(phase));
        Transition(self)
    }

    /// Also takes over the current state of the server. Wakes the connections only if something has changed.
    fn update_role(&self, change: impl FnOnce(&mut Role)) {
        let (server, cleanly_in) = (ServerState::of(&self.server), self.server.facts.get().began_cleanly_in);
        self.role.send_if_modified(|role| {
            let before = role.clone();
            (role.server, role.lineage.began_cleanly_in) = (server, cleanly_in);
            change(role);
            *role != before
        });
    }
}
