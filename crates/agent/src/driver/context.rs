//! What the main loop, the probe and all acts share: identity, paths, and the state of this member.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use api::{MemberSettings, SuperuserLogin};
use ha::{Bootstrap, Incarnation, Instant, MemberId, Names, Upstream};
use kubernetes::Calls;
use postgres::Layout;
use postgres::binaries::{Binaries, BinariesError, Major, SUPPORTED};
use postgres::command::controldata;
use postgres::process_work::ProcessWork;
use postgres::session::ConnectError;
use postgres::settings::{GateState, Hba, Protocol, Settings};
use postgres::stall::Sample;
use postgres::wal::SegmentSize;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

use crate::clock;
use crate::config::Config;
use crate::driver::act_progress::ActProgress;
use crate::driver::archive_state::Archiving;
use crate::driver::cluster_config::{ClusterConfigWatch, PasswordSecrets};
use crate::driver::hba_secret;
use crate::driver::init_attempt::FailedAttempt;
use crate::driver::managed_databases::ManagedDatabases;
use crate::driver::measured_volume::MeasuredVolume;
use crate::driver::parameters::{Parameters, parse_user_parameters};
use crate::driver::promise::PromiseStore;
use crate::driver::record::RecordClient;
use crate::driver::route_drain::RouteDrain;
use crate::driver::server_facts::SharedServerFacts;
use crate::driver::session_pool::{PooledSession, SessionPool};
use crate::driver::stopped_server_cache::StoppedServerCache;
use crate::http::Findings;
use crate::peers::Channel;
use crate::postmaster::Postmaster;

/// Bound of a read of the control file.
const CONTROL: Duration = Duration::from_secs(10);

pub(crate) struct Context {
    /// The agent's command line.
    pub(crate) config: Config,
    /// Paths on the volume.
    pub(crate) layout: Layout,
    pub(crate) promise: PromiseStore,
    /// What the agent knows of the running PostgreSQL and no query shows.
    pub(crate) server_facts: SharedServerFacts,
    pub(crate) record: RecordClient,
    /// Settings, certificates, passwords.
    pub(crate) cluster_config: ClusterConfigWatch,
    /// Postgres's processes.
    pub(crate) postmaster: Postmaster,
    /// The other members.
    pub(crate) channel: Channel,
    /// Requests a probe at once.
    pub(crate) probe_now: Notify,
    /// The user's part of the configuration.
    pub(crate) parameters: Parameters,
    /// The Secrets that PostgreSQL's passwords were last compared with, and in which run of it.
    pub(crate) compared_secrets: Mutex<Option<(u64, PasswordSecrets)>>,
    /// Roles and databases that resources ask for.
    pub(crate) databases: ManagedDatabases,
    /// Archive and backups.
    pub(crate) archiving: Archiving,
    /// For calls to the API server.
    pub(crate) calls: Calls,
    /// After a rewind: the leader that the next start streams from. The directory is not consistent without its WAL.
    pub(crate) upstream_after_rewind: Mutex<Option<Upstream>>,
    /// The last attempt to make the first data directory, if it failed.
    pub(crate) failed_attempt: FailedAttempt,
    /// PostgreSQL's programs, once found.
    pub(crate) known_binaries: Mutex<Option<Binaries>>,
    /// The size of a log segment, once read: the same in every copy of one database.
    pub(crate) known_segment_size: OnceLock<SegmentSize>,
    pub(crate) volume: MeasuredVolume,
    /// Whether the write route may still point here.
    pub(crate) route_drain: RouteDrain,
    /// What a user should know, as of the last inspection.
    pub(crate) findings: watch::Sender<Findings>,
    pub(crate) acts: ActCounters,
    /// The progress of an act that takes long.
    pub(crate) act_progress: ActProgress,
    /// The state of a stopped server, as last read.
    pub(crate) stopped_server_cache: StoppedServerCache,
    /// The first checkpoint of a timeline, once it was begun.
    pub(crate) first_checkpoint: Mutex<Option<JoinHandle<()>>>,
    pub(crate) session_pool: SessionPool,
}

/// Counts acts, so that a probe knows whether one may have changed the server meanwhile.
#[derive(Debug, Default)]
pub(crate) struct ActCounters {
    began: AtomicU64,
    ended: AtomicU64,
    ended_at: AtomicU64,
}

/// Marks an act as running until it is dropped.
pub(crate) struct ActGuard<'a>(&'a Context);

impl Drop for ActGuard<'_> {
    fn drop(&mut self) {
        self.0.act_progress.forget();
        self.0.acts.ended.fetch_add(1, Ordering::AcqRel);
        self.0.acts.ended_at.store(clock::now().0, Ordering::Release);
        self.0.probe_now.notify_one();
    }
}

impl Context {
    /// The session that the acts share, or a new one.
    pub(crate) async fn session(&self) -> Result<PooledSession<'_>, ConnectError> {
        self.session_pool.session(&self.layout, self.postmaster.current_state().pid()).await
    }

    /// Whether the server answers that it is starting up and rejects connections (P29).
    pub(crate) async fn rejects_connections(&self) -> bool {
        matches!(self.session().await, Err(ConnectError::Starting(_)))
    }

    /// Samples the processes of PostgreSQL that recover and write checkpoints, for a wait that ends when they have
    /// done nothing for `patience`.
    pub(crate) fn sample_server_work(
        &self,
        what: &'static str,
        patience: Duration,
    ) -> impl FnMut() -> Sample + Send + '_ {
        self.sample_work(what, patience, ProcessWork::of_server)
    }

    /// The same for the processes that `of` finds, given the postmaster. The first sample is empty: most waits are
    /// over before the second one, and clients wait for them.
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
            let postmaster = self.postmaster.current_state().pid().and_then(|pid| i32::try_from(pid).ok());
            let work = postmaster.and_then(&of);
            if let Some(work) = work {
                let before = *before.get_or_insert(work.bytes);
                self.act_progress.note(what, work.bytes.saturating_sub(before), None);
                if run_time.replace(work.run_time) != Some(work.run_time) {
                    self.act_progress.note_movement();
                }
            }
            Sample { position: work.map(|work| work.run_time), patience }
        }
    }

    /// Whether this run of Postgres was compared with these Secrets.
    pub(crate) fn is_compared_with(&self, run: u64, secrets: &PasswordSecrets) -> bool {
        let compared = self.compared_secrets.lock().unwrap_or_else(PoisonError::into_inner);
        compared.as_ref().is_some_and(|(of, with)| *of == run && with == secrets)
    }

    /// To be held while an act runs.
    pub(crate) fn begin_act(&self) -> ActGuard<'_> {
        self.acts.began.fetch_add(1, Ordering::AcqRel);
        ActGuard(self)
    }

    /// Whether an act runs.
    pub(crate) fn is_acting(&self) -> bool {
        self.acts.began.load(Ordering::Acquire) != self.acts.ended.load(Ordering::Acquire)
    }

    /// How many acts have ended.
    pub(crate) fn acts_ended(&self) -> u64 {
        self.acts.ended.load(Ordering::Acquire)
    }

    /// When the last act ended. Probes that began earlier are out of date.
    pub(crate) fn last_act_ended_at(&self) -> Instant {
        Instant(self.acts.ended_at.load(Ordering::Acquire))
    }

    /// This member.
    pub(crate) fn member(&self) -> MemberId {
        MemberId { name: self.config.member(), incarnation: self.promise.get().incarnation }
    }

    /// The last usable settings.
    pub(crate) fn settings(&self) -> anyhow::Result<Arc<MemberSettings>> {
        self.cluster_config.get().settings.context("no settings have been read yet")
    }

    /// The programs for the data directory, or for the wanted major when there is none.
    pub(crate) fn binaries(&self) -> anyhow::Result<Binaries> {
        let mut known = self.known_binaries.lock().unwrap_or_else(PoisonError::into_inner);
        let wanted = self.settings().ok().and_then(|s| u16::try_from(s.version).ok()).map(Major);
        let has_data = self.layout.has_data();
        // Before there is data, another version may be asked for.
        let chosen = has_data || self.config.pg_bin.is_some();
        let fits = |known: &&Binaries| chosen || wanted.is_none_or(|wanted| wanted == known.major());
        if let Some(binaries) = known.as_ref().filter(fits) {
            return Ok(binaries.clone());
        }
        let found = if let Some(directory) = &self.config.pg_bin {
            Binaries::at(directory)
                .with_context(|| format!("no PostgreSQL server programs in {}", directory.display()))?
        } else {
            let data = self.layout.data();
            Binaries::discover(has_data.then_some(data.as_path()), wanted)
                .map_err(|error| unfit_image(error, has_data))?
        };
        Ok(known.insert(found).clone())
    }

    /// The size of a log segment, read from the control file when first asked for.
    pub(crate) async fn segment_size(&self) -> anyhow::Result<SegmentSize> {
        if let Some(segment) = self.known_segment_size.get() {
            return Ok(*segment);
        }
        let control = controldata::read(&self.binaries()?, &self.layout.data(), CONTROL).await?;
        if self.promise.get().bootstrap == Bootstrap::Unrecorded {
            // The next attempt to make this directory may ask for another size.
            return Ok(control.segment);
        }
        Ok(*self.known_segment_size.get_or_init(|| control.segment))
    }

    /// How to connect to an upstream: its address, and the certificate to show.
    pub(crate) fn upstream(&self, upstream: &Upstream) -> anyhow::Result<postgres::conninfo::Upstream> {
        let address: IpAddr = upstream
            .address
            .parse()
            .with_context(|| format!("{} has no usable address: {:?}", upstream.member, upstream.address))?;
        let foreign_name = self.cluster_config.get().foreign_server_name;
        Ok(postgres::conninfo::Upstream {
            address,
            server_name: foreign_name.unwrap_or_else(|| self.config.host_of(&upstream.member.name)),
            port: api::names::ports::POSTGRES,
            tls: self.cluster_config.client_tls(),
        })
    }

    /// How much WAL is kept unless the user says otherwise; none before both sizes are known.
    pub(crate) fn retention(&self) -> Option<postgres::settings::WalRetention> {
        let volume = self.volume.sizes()?;
        let asked_for = self.settings().ok().and_then(|settings| settings.storage_bytes);
        let size = asked_for.map_or(volume.size, |asked_for| asked_for.min(volume.size));
        Some(postgres::settings::WalRetention::of_volume(size, volume.room, *self.known_segment_size.get()?))
    }

    /// The members that `pg_hba.conf` admits for replication: all that the record or a peer names.
    pub(crate) fn replicating_members(&self) -> BTreeSet<Incarnation> {
        let mut members = self.server_facts.get().prepared;
        members.insert(self.promise.get().incarnation);
        members.extend(self.channel.heard().values().map(|peer| peer.announcement.member.incarnation));
        let state = self.record.get();
        let record = state.record().cloned().or_else(|| self.promise.get().last_record);
        if let Some(record) = record {
            members.extend(record.leader.iter().map(|leader| leader.incarnation));
            members.extend(record.electorates.iter().flat_map(|e| e.members.iter().map(|m| m.incarnation)));
        }
        members
    }

    /// The configuration of this member in this role.
    ///
    /// Unknown names are written as the placeholder, which nobody can satisfy, and never as empty: that would release
    /// waiting commits (P5).
    pub(crate) fn configuration(
        &self,
        upstream: Option<&Upstream>,
        names: &Names,
        access: GateState,
    ) -> anyhow::Result<Settings> {
        let wanted = self.settings()?;
        let promise = self.promise.get();
        let usable = self.parameters.accepted_or(&wanted.postgres);
        let mut user = parse_user_parameters(&usable)?;
        if let Some(retention) = self.retention() {
            user = user.with_retention(retention);
        }
        let mut protocol = Protocol::new(
            self.binaries()?.major(),
            self.layout.clone(),
            promise.incarnation,
            self.config.cluster.clone(),
        );
        protocol.listen_addresses.clone_from(&self.config.pg_listen);
        protocol.tls = Some(self.cluster_config.server_tls());
        protocol.names = if *names == Names::Unknown { Names::Placeholder } else { names.clone() };
        protocol.archive = self.archiving.setting(promise.bootstrap)?;
        protocol.floors = self.server_facts.get().floors;
        protocol.upstream = upstream.map(|upstream| self.upstream(upstream)).transpose()?;
        let mut hba = Hba::closed().with_gate(access);
        api::names::REPLICATION_COMMON_NAME.clone_into(&mut hba.member_common_name);
        hba.members = self.replicating_members();
        hba.superuser_over_network = usable.superuser_login == SuperuserLogin::Network;
        hba.user_lines =
            hba_secret::lines_with_options(&usable, &self.cluster_config.hba_options_directory())?;
        let checks = wanted.restore.as_ref().is_some_and(|restore| !restore.checks.is_empty());
        if checks && promise.bootstrap == Bootstrap::Unrecorded {
            hba.checked = Some((wanted.init.database.clone(), wanted.init.owner.clone()));
        }
        Ok(Settings { user, protocol, hba })
    }
}

/// What is wrong with the image, and what to correct.
fn unfit_image(error: BinariesError, has_data: bool) -> anyhow::Error {
    let BinariesError::NotFound { wanted: Some(wanted), found, .. } = &error else { return error.into() };
    let Some(newest) = found.iter().filter(|found| SUPPORTED.contains(found)).max() else {
        let what =
            found.first().map_or("no PostgreSQL server".to_owned(), |found| format!("PostgreSQL {found}"));
        let (oldest, newest) = (SUPPORTED.start(), SUPPORTED.end());
        return anyhow::anyhow!(
            "the image has {what}: correct spec.image, {oldest} to {newest} are supported"
        );
    };
    if has_data {
        anyhow::anyhow!(
            "the image has PostgreSQL {newest}, but the data is of PostgreSQL {wanted}: correct spec.image"
        )
    } else {
        anyhow::anyhow!(
            "the image has PostgreSQL {newest}, but spec.version is {wanted}, by default if it is not set: set \
             version: {newest}, or use an image with PostgreSQL {wanted}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_that_does_not_fit_is_told_with_what_to_correct() {
        let told = |found: &[u16], has_data| {
            let found = found.iter().copied().map(Major).collect();
            let error = BinariesError::NotFound { wanted: Some(Major(17)), found, places: Vec::new() };
            unfit_image(error, has_data).to_string()
        };
        let other = told(&[18], false);
        assert!(other.starts_with("the image has PostgreSQL 18, but spec.version is 17"), "{other}");
        assert!(other.contains("set version: 18"), "{other}");
        assert!(told(&[18], true).contains("the data is of PostgreSQL 17: correct spec.image"));
        assert_eq!(
            told(&[], false),
            "the image has no PostgreSQL server: correct spec.image, 15 to 19 are supported"
        );
        assert!(told(&[14], false).starts_with("the image has PostgreSQL 14: correct spec.image"));
    }
}
