//! What an act (an operation on PostgreSQL) may use. Only acts and the main loop take this context.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::settings::PostgresSettings;
use api::{MemberSettings, SuperuserLogin};
use ha::{Bootstrap, Gate, Incarnation, MemberId, Names, Upstream};
use kubernetes::Calls;
use parking_lot::Mutex;
use postgres::command::process_work::ProcessWork;
use postgres::command::stall::Sample;
use postgres::files::binaries::Binaries;
use postgres::settings::{GateState, Hba, Protocol, ServerSettings, TimeoutsFor};

use super::act_progress::ActProgress;
use super::bootstrap::init_attempt::FailedAttempt;
use super::collations::ImageCheck;
use super::major_upgrade::SharedUpgrade;
use super::repair::futile_clones::CloneHistory;
use super::replication::first_checkpoint::FirstCheckpoint;
use super::replication::logical_slots::{self, SlotMemory};
use super::shadow::{Shadow, is_shadow};
use crate::acts::upkeep::access::KnownAccess;
use crate::backups::BackupContext;
use crate::configuration::agent_config::AgentConfig;
use crate::configuration::cluster_config::{ClusterConfigWatch, PasswordSecrets};
use crate::configuration::hba_secret;
use crate::configuration::parameters::{Parameters, ValidationExtent, parse_user_parameters};
use crate::databases::ManagedDatabases;
use crate::member::findings::SharedFindings;
use crate::peers::Channel;
use crate::protocol_state::promise::PromiseStore;
use crate::protocol_state::reader::ProtocolReader;
use crate::protocol_state::record::RecordClient;
use crate::proxies::Proxies;
use crate::routes::route_drain::RouteDrain;
use crate::server::local_server::LocalServer;

pub(crate) struct Context {
    pub(crate) server: Arc<LocalServer>,
    pub(crate) config: Arc<AgentConfig>,
    pub(crate) cluster_config: ClusterConfigWatch,
    /// The user's part of PostgreSQL's configuration.
    pub(crate) parameters: Parameters,
    pub(crate) promise: PromiseStore,
    pub(crate) record: RecordClient,
    pub(crate) protocol: ProtocolReader,
    pub(crate) channel: Channel,
    pub(crate) proxies: Proxies,
    pub(crate) calls: Calls,
    pub(crate) backups: Arc<BackupContext>,
    pub(crate) databases: ManagedDatabases,
    pub(crate) access: KnownAccess,
    pub(crate) route_drain: RouteDrain,
    pub(crate) findings: SharedFindings,
    pub(crate) act_progress: ActProgress,
    pub(crate) image_check: ImageCheck,
    pub(crate) memory: ActMemory,
    pub(crate) shadow: Arc<Shadow>,
    pub(crate) upgrade: SharedUpgrade,
    pub(crate) site: super::site::SharedSite,
}

/// What one act leaves for a later one.
#[derive(Default)]
pub(crate) struct ActMemory {
    /// The leader compares the roles' passwords with their Secrets. It compares again when a Secret changes
    /// or PostgreSQL restarts. To notice both, it keeps `(run, secrets)` of the last comparison here. `run`
    /// is `ServerFacts::run`, a counter of PostgreSQL's starts and stops.
    pub(super) compared_secrets: Mutex<Option<(u64, PasswordSecrets)>>,
    /// The leader to stream from after a rewind. The rewound directory needs that leader's WAL to become
    /// consistent.
    pub(super) upstream_after_rewind: Mutex<Option<Upstream>>,
    /// The last attempt to create the cluster's first data directory, if that attempt failed.
    pub(crate) failed_attempt: FailedAttempt,
    /// The state of the import, while it is this member's turn.
    pub(crate) import: tokio::sync::watch::Sender<api::ImportStatus>,
    pub(crate) first_checkpoint: FirstCheckpoint,
    pub(crate) clones: CloneHistory,
    pub(super) logical_slots: SlotMemory,
}

/// An act counts as running until this guard is dropped.
pub(super) struct ActGuard<'a>(&'a Context);

impl Drop for ActGuard<'_> {
    fn drop(&mut self) {
        self.0.act_progress.forget();
        self.0.server.acts.count_end();
        self.0.server.probe_now.notify_one();
    }
}

impl Context {
    pub(super) fn begin_act(&self) -> ActGuard<'_> {
        self.server.acts.count_start();
        ActGuard(self)
    }

    pub(crate) fn member(&self) -> MemberId {
        self.protocol.member()
    }

    pub(crate) fn settings(&self) -> anyhow::Result<Arc<MemberSettings>> {
        self.cluster_config.settings()
    }

    /// Returns a function that samples the progress of PostgreSQL's recovery and checkpoint processes. With
    /// it, `run_unless_stalled` gives up when these processes have done nothing for `patience`.
    pub(crate) fn sample_server_work(
        &self,
        what: &'static str,
        patience: Duration,
    ) -> impl FnMut() -> Sample + Send + '_ {
        self.sample_work(what, patience, ProcessWork::of_server)
    }

    /// Returns a function that samples the progress of some of PostgreSQL's processes. The callback `of`
    /// selects these processes: it gets the postmaster's PID, and returns how much work they have done.
    ///
    /// The first sample measures nothing, so that it does not delay an operation that clients may be waiting
    /// for. Most operations end before the second sample.
    pub(crate) fn sample_work<'a>(
        &'a self,
        what: &'static str,
        patience: Duration,
        of: impl Fn(i32) -> Option<ProcessWork> + Send + 'a,
    ) -> impl FnMut() -> Sample + Send + 'a {
        let (mut first, mut before, mut run_time) = (true, None, None);
        move || {
            if std::mem::replace(&mut first, false) {
                return Sample { position: None, patience };
            }
            let postmaster =
                self.server.postmaster.current_state().pid().and_then(|pid| i32::try_from(pid).ok());
            let work = postmaster.and_then(&of);
            if let Some(work) = work {
                let before = *before.get_or_insert(work.bytes);
                self.act_progress.note(what, work.bytes.saturating_sub(before), None);
                if run_time.replace(work.run_time) != Some(work.run_time) {
                    self.act_progress.note_activity();
                }
            }
            Sample { position: work.map(|work| work.run_time), patience }
        }
    }

    /// Whether the passwords have been compared with these Secrets in this run of PostgreSQL.
    pub(crate) fn is_compared_with(&self, run: u64, secrets: &PasswordSecrets) -> bool {
        let compared = self.memory.compared_secrets.lock();
        compared.as_ref().is_some_and(|(of, with)| *of == run && with == secrets)
    }

    /// Lets PostgreSQL validate the user's settings. Returns whether they were accepted.
    pub(crate) async fn check_parameters(
        &self,
        wanted: &PostgresSettings,
        binaries: &Binaries,
        extent: ValidationExtent,
    ) -> anyhow::Result<bool> {
        self.parameters
            .check_and_accept(wanted, &self.cluster_config, binaries, &self.server.layout, extent)
            .await
    }

    /// Returns the connection parameters for an upstream, including the client certificate.
    pub(crate) fn upstream(
        &self,
        upstream: &Upstream,
    ) -> anyhow::Result<postgres::settings::conninfo::UpstreamServer> {
        let address: IpAddr = upstream
            .address
            .parse()
            .with_context(|| format!("{} has no usable address: {:?}", upstream.member, upstream.address))?;
        let foreign_name = self.cluster_config.get().foreign_server_name;
        Ok(postgres::settings::conninfo::UpstreamServer {
            address,
            server_name: foreign_name.unwrap_or_else(|| self.config.host_of(&upstream.member.name)),
            port: api::names::ports::POSTGRES,
            tls: self.cluster_config.client_tls(),
        })
    }

    /// Returns the members that `pg_hba.conf` admits for replication:
    /// - this member and its peers
    /// - the members whose replication slot and database role exist on this server
    /// - all members in the record
    pub(crate) fn replicating_members(&self) -> BTreeSet<Incarnation> {
        let mut members = self.server.facts.get().prepared;
        members.insert(self.promise.get().incarnation);
        members.extend(self.channel.heard().values().map(|peer| peer.announcement.member.incarnation));
        if let Some(record) = self.protocol.last_known_record() {
            members.extend(record.leader.iter().map(|leader| leader.incarnation));
            members.extend(record.electorates.iter().flat_map(|e| e.members.iter().map(|m| m.incarnation)));
        }
        members
    }

    /// Upkeep applies a change after the gate has opened, so that it does not delay a failover.
    pub(crate) fn replication_timeouts(&self) -> TimeoutsFor {
        let facts = self.server.facts.get();
        if facts.primary_started.is_some() && facts.gate == Gate::Open {
            TimeoutsFor::ConsumersAndSubscriptions
        } else {
            TimeoutsFor::Consumers
        }
    }

    /// Whether the agent puts the WAL into `pg_wal`, as for a shadow and at a standby site.
    pub(crate) fn is_fed(&self) -> bool {
        is_shadow(self) || self.promise.get().last_record.is_some_and(|record| record.is_standby_site())
    }

    /// Spare WAL files are harmless on a member that is never promoted, and on a primary that nobody will rewind to.
    pub(crate) fn recycles_wal(&self) -> bool {
        let electable = self.settings().map(|it| it.members.values().filter(|plan| plan.electable).count());
        let streaming = self.server.facts.get().streaming_members;
        self.config.is_passive()
            || self.promise.get().bootstrap == Bootstrap::Unrecorded
            || streaming.zip(electable.ok()).is_some_and(|(standbys, members)| standbys + 1 >= members)
    }

    pub(crate) fn requires_tls_13(&self) -> bool {
        self.settings().is_ok_and(|it| it.requires_tls_13)
    }

    pub(crate) fn site_archive_timeout(&self) -> Option<Duration> {
        Some(self.settings().ok()?.site.as_ref()?.archive_timeout.as_std())
    }

    /// Builds PostgreSQL's whole configuration for this upstream, `synchronous_standby_names` and gate.
    ///
    /// If `names` is unknown, the setting gets a placeholder that matches no standby. An empty value would
    /// make PostgreSQL acknowledge all waiting commits (P5).
    pub(crate) fn configuration(
        &self,
        upstream: Option<&Upstream>,
        names: &Names,
        access: GateState,
    ) -> anyhow::Result<ServerSettings> {
        let usable = self.parameters.accepted_or(&self.settings()?.postgres);
        self.configuration_with(&usable, upstream, names, access)
    }

    /// Like [`Self::configuration`], with other values of the user than those that this version has accepted.
    pub(super) fn configuration_with(
        &self,
        usable: &PostgresSettings,
        upstream: Option<&Upstream>,
        names: &Names,
        access: GateState,
    ) -> anyhow::Result<ServerSettings> {
        let wanted = self.settings()?;
        let promise = self.promise.get();
        let derived = self.config.derived_parameters(&usable.parameters);
        let mut user = parse_user_parameters(usable)?.with_derived(derived);
        if let Some(retention) = self.server.retention() {
            user = user.with_retention(retention);
        }
        if self.server.has_own_file_system {
            user = user.with_own_file_system();
        }
        let mut protocol = Protocol::new(
            self.server.binaries()?.major(),
            self.server.layout.clone(),
            promise.incarnation,
            self.config.cluster.clone(),
        );
        protocol.listen_addresses.clone_from(&self.config.pg_listen);
        protocol.tls = Some(self.cluster_config.server_tls());
        protocol.commit_guard = Some(self.config.commit_guard.clone());
        protocol.requires_tls_13 = wanted.requires_tls_13;
        protocol.names = if *names == Names::Unknown { Names::Placeholder } else { names.clone() };
        protocol.timeouts = self.replication_timeouts();
        protocol.passive = self.config.is_passive();
        // A passive member never leads, so it need not keep WAL for the archive.
        if !protocol.passive {
            protocol.archive = self.backups.archiving.setting(promise.bootstrap)?;
        }
        protocol.has_outgoing_gate = true;
        protocol.recycles_wal = self.recycles_wal();
        protocol.is_fed = upstream.is_none() && self.is_fed();
        if let Some(timeout) = self.site_archive_timeout() {
            protocol.archive_timeout_seconds = timeout.as_secs().max(1);
        }
        protocol.floors = self.server.facts.get().floors;
        protocol.upstream = upstream.map(|upstream| self.upstream(upstream)).transpose()?;
        let mut hba = Hba::closed().with_gate(access);
        api::names::REPLICATION_COMMON_NAME.clone_into(&mut hba.member_common_name);
        hba.members = self.replicating_members();
        hba.superuser_over_network = usable.superuser_login == SuperuserLogin::Network;
        hba.teams = Some(self.access.teams());
        hba.user_lines =
            hba_secret::lines_with_options(usable, &self.cluster_config.hba_options_directory())?;
        let checks = wanted.restore.as_ref().is_some_and(|restore| !restore.checks.is_empty());
        if checks && promise.bootstrap == Bootstrap::Unrecorded {
            hba.checked = Some((wanted.init.database.clone(), wanted.init.owner.clone()));
        }
        Ok(logical_slots::add_settings(self, ServerSettings { user, protocol, hba }))
    }
}
