//! This member: what the main loop, the acts and the features all work with. Nothing here imports one of them.

pub(crate) mod act_progress;
mod diverged_wal;
pub(crate) mod findings;
pub(crate) mod first_checkpoint;
pub(crate) mod futile_clones;
pub(crate) mod image_check;
pub(crate) mod known_access;
pub(crate) mod logical_slots;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::settings::PostgresSettings;
use api::{MemberSettings, PoolRole};
use ha::{Incarnation, MemberId, Names, Upstream};
use kubernetes::Calls;
use parking_lot::Mutex;
use postgres::command::process_work::ProcessWork;
use postgres::command::stall::Sample;
use postgres::files::binaries::Binaries;
use postgres::replication::subscription_failures::SubscriptionHistory;
use postgres::settings::{GateState, ServerSettings};

use crate::backups::BackupContext;
use crate::configuration::agent_config::AgentConfig;
use crate::configuration::cluster_config::{ClusterConfigWatch, PasswordSecrets};
use crate::configuration::hba_secret;
use crate::configuration::parameters::{Parameters, ValidationExtent};
use crate::configuration::server_settings::{ConfigInputs, InputSources, PodSettings, RoleSettings, render};
use crate::databases::ManagedDatabases;
use crate::peers::Channel;
use crate::protocol_state::promise::PromiseStore;
use crate::protocol_state::reader::ProtocolReader;
use crate::protocol_state::record::RecordClient;
use crate::proxies::Proxies;
use crate::routes::route_drain::RouteDrain;
use crate::server::local_server::LocalServer;
use act_progress::ActProgress;
use findings::SharedFindings;
use first_checkpoint::FirstCheckpoint;
use futile_clones::CloneHistory;
use image_check::ImageCheck;
use known_access::KnownAccess;
use logical_slots::SlotMemory;

pub(crate) struct Member {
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
    /// This lock is held while WAL is added to `pg_wal`, and while its end is measured or relied on.
    pub(crate) wal_lock: Arc<tokio::sync::Mutex<()>>,
}

/// What one act leaves for a later one.
#[derive(Default)]
pub(crate) struct ActMemory {
    /// The leader compares the roles' passwords with their Secrets. It compares again when a Secret changes
    /// or PostgreSQL restarts. To notice both, it keeps `(run, secrets)` of the last comparison here. `run`
    /// is `ServerFacts::run`, a counter of PostgreSQL's starts and stops.
    pub(crate) compared_secrets: Mutex<Option<(u64, PasswordSecrets)>>,
    /// The leader to stream from after a rewind. The rewound directory needs that leader's WAL to become
    /// consistent.
    pub(crate) upstream_after_rewind: Mutex<Option<Upstream>>,
    pub(crate) first_checkpoint: FirstCheckpoint,
    pub(crate) clones: CloneHistory,
    pub(crate) logical_slots: SlotMemory,
    pub(crate) subscriptions: Mutex<SubscriptionHistory>,
}

/// An act counts as running until this guard is dropped.
pub(crate) struct ActGuard<'a>(&'a Member);

impl Drop for ActGuard<'_> {
    fn drop(&mut self) {
        self.0.act_progress.forget();
        self.0.server.acts.count_end();
        self.0.server.probe_now.notify_one();
    }
}

impl Member {
    pub(crate) fn begin_act(&self) -> ActGuard<'_> {
        self.server.acts.count_start();
        ActGuard(self)
    }

    pub(crate) fn id(&self) -> MemberId {
        self.protocol.member()
    }

    pub(crate) fn is_shadow(&self) -> bool {
        self.config.pool_role == Some(PoolRole::Delayed)
    }

    pub(crate) fn is_standby_site(&self) -> bool {
        self.protocol.last_known_record().is_some_and(|record| record.is_standby_site())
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

    /// Reads no file, so the main loop may call it in each iteration.
    pub(crate) fn input_sources(&self) -> anyhow::Result<InputSources<'_>> {
        Ok(InputSources {
            config: &self.config,
            settings: self.settings()?,
            known: self.cluster_config.get(),
            facts: self.server.facts.get(),
            promise: self.promise.get(),
            retention: self.server.retention(),
            wanted_logical_mode: logical_slots::wanted_mode(self),
        })
    }

    /// Builds PostgreSQL's whole configuration for this upstream, `synchronous_standby_names` and gate.
    pub(crate) fn configuration(
        &self,
        upstream: Option<&Upstream>,
        names: &Names,
        access: GateState,
    ) -> anyhow::Result<ServerSettings> {
        let sources = self.input_sources()?;
        let usable = self.parameters.accepted_or(&sources.settings.postgres);
        self.configuration_with(&ConfigInputs::adopted(&sources, usable), upstream, names, access)
    }

    /// Like [`Self::configuration`], with inputs that the caller has gathered.
    pub(crate) fn configuration_with(
        &self,
        inputs: &ConfigInputs,
        upstream: Option<&Upstream>,
        names: &Names,
        access: GateState,
    ) -> anyhow::Result<ServerSettings> {
        let (binaries, facts, promise) =
            (self.server.binaries()?, self.server.facts.get(), self.promise.get());
        let role = RoleSettings {
            upstream: upstream.map(|upstream| self.upstream(upstream)).transpose()?,
            names: names.clone(),
            gate: access,
            members: self.replicating_members(),
            teams: self.access.teams(),
            floors: facts.floors,
            halts_decoding: facts.lists_halt,
        };
        let options = self.cluster_config.hba_options_directory();
        let pod = PodSettings {
            config: &self.config,
            major: binaries.major(),
            slots_can_fail_over: logical_slots::can_fail_over(self),
            incarnation: promise.incarnation,
            has_own_file_system: self.server.has_own_file_system,
            tls: self.cluster_config.server_tls(),
            archive: self.backups.archiving.setting(promise.bootstrap)?,
            hba_lines: hba_secret::lines_with_options(&inputs.user_settings, &options)?,
        };
        Ok(render(inputs, &role, &pod)?)
    }
}
