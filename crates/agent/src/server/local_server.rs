//! This member's PostgreSQL server: its files, its processes, its programs and what is known about it.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context as _;
use ha::{Bootstrap, Record};
use parking_lot::Mutex;
use postgres::Layout;
use postgres::command::controldata::{self, ControlData};
use postgres::files::binaries::{Binaries, BinariesError, Major, SUPPORTED, version_of};
use postgres::files::{off_thread, reserve};
use postgres::server::rejecting_standby::has_locked_login;
use postgres::server::session::ConnectError;
use postgres::settings::WalRetention;
use postgres::wal::SegmentSize;
use tokio::sync::Notify;

use super::act_counters::ActCounters;
use super::faults::VolumeFaults;
use super::measured_volume::MeasuredVolume;
use super::postmaster::Postmaster;
use super::server_facts::SharedServerFacts;
use super::session_pool::{PooledSession, SessionPool};
use super::stopped_server::cache::StoppedServerCache;
use crate::configuration::agent_config::AgentConfig;
use crate::configuration::cluster_config::ClusterConfigWatch;
use crate::protocol_state::promise::PromiseStore;

const CONTROL_FILE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct LocalServer {
    /// Paths on the volume.
    pub(crate) layout: Layout,
    pub(crate) postmaster: Postmaster,
    pub(crate) facts: SharedServerFacts,
    pub(crate) volume: MeasuredVolume,
    pub(crate) has_own_file_system: bool,
    pub(crate) faults: VolumeFaults,
    pub(crate) acts: ActCounters,
    /// Notify this to probe PostgreSQL at once.
    pub(crate) probe_now: Notify,
    /// The WAL segment size, once read. It is the same in every copy of a database.
    pub(crate) known_segment_size: OnceLock<SegmentSize>,
    pub(super) config: Arc<AgentConfig>,
    pub(super) cluster_config: ClusterConfigWatch,
    pub(super) promise: PromiseStore,
    pub(super) stopped_server_cache: StoppedServerCache,
    /// The major version of the data directory at the last look. The error says why it cannot be read.
    data_major: Mutex<Result<Option<Major>, String>>,
    known_binaries: Mutex<Option<Binaries>>,
    installed_binaries: OnceLock<Vec<Binaries>>,
    session_pool: SessionPool,
}

impl LocalServer {
    /// Also adopts a PostgreSQL that has kept running while the agent restarted.
    pub(crate) async fn open(
        config: Arc<AgentConfig>,
        layout: Layout,
        postmaster: Postmaster,
        cluster_config: ClusterConfigWatch,
        promise: PromiseStore,
    ) -> Self {
        let facts = SharedServerFacts::default();
        if postmaster.current_state().pid().is_some() {
            let hba = tokio::fs::read_to_string(layout.data().join("pg_hba.conf")).await;
            facts.adopt_running_server(&hba.unwrap_or_default());
        }
        Self {
            volume: MeasuredVolume::measure_first(&layout).await,
            has_own_file_system: postgres::files::volume::is_own_file_system(&layout),
            data_major: Mutex::new(read_data_major(&layout).await),
            layout,
            postmaster,
            facts,
            faults: VolumeFaults::default(),
            acts: ActCounters::default(),
            probe_now: Notify::new(),
            known_segment_size: OnceLock::new(),
            config,
            cluster_config,
            promise,
            stopped_server_cache: StoppedServerCache::default(),
            known_binaries: Mutex::default(),
            installed_binaries: OnceLock::new(),
            session_pool: SessionPool::default(),
        }
    }

    /// Returns the database session that the acts share, or opens a new session.
    pub(crate) async fn session(&self) -> Result<PooledSession<'_>, ConnectError> {
        self.session_pool.session(&self.layout, self.postmaster.current_state().pid()).await
    }

    /// Whether the server rejects connections with "starting up", or is a standby whose logins hang (P29).
    pub(crate) async fn rejects_connections(&self) -> bool {
        if self.facts.get().is_locked_out {
            return true;
        }
        match self.session().await {
            Ok(_) => false,
            Err(ConnectError::Starting(_)) => true,
            Err(_) => self.detect_lockout().await,
        }
    }

    /// Finds out whether this is a standby whose logins wait for a lock, and stores the answer in the facts.
    /// This lists all processes, so call it only after a login has failed.
    pub(crate) async fn detect_lockout(&self) -> bool {
        let run = self.facts.get().run;
        let has_waiter = match self.postmaster.current_state().pid() {
            Some(pid) => has_locked_login(pid.cast_signed(), &self.config.cluster).await.unwrap_or(false),
            None => false,
        };
        let is_locked_out = has_waiter
            && off_thread::exists(self.layout.standby_signal()).await
            && self.facts.get().run == run;
        self.facts.update(|facts| facts.is_locked_out = is_locked_out);
        is_locked_out
    }

    /// Returns the binaries for the data directory, or for the spec's major version if there is no data yet.
    /// After a major upgrade the record decides, because both of these may still have the old version.
    pub(crate) fn binaries(&self) -> anyhow::Result<Binaries> {
        let mut known = self.known_binaries.lock();
        if let Some(upgraded) = self.upgraded_binaries(self.promise.get().last_record.as_ref()) {
            return Ok(known.insert(upgraded.clone()).clone());
        }
        let wanted =
            self.cluster_config.settings().ok().and_then(|s| u16::try_from(s.version).ok()).map(Major);
        if let Some(binaries) = known.as_ref().filter(|known| wanted.is_none_or(|it| it == known.major())) {
            return Ok(binaries.clone());
        }
        let data_major = self.data_major.lock().clone();
        let has_data = data_major != Ok(None);
        // While there is no data, the spec's version may change and make the cached binaries wrong.
        let chosen = has_data || self.config.pg_bin.is_some();
        if let Some(binaries) = known.as_ref().filter(|_| chosen) {
            return Ok(binaries.clone());
        }
        let found = if let Some(directory) = &self.config.pg_bin {
            Binaries::at(directory)
                .with_context(|| format!("no PostgreSQL server programs in {}", directory.display()))?
        } else {
            Binaries::discover(None, data_major.map_err(anyhow::Error::msg)?.or(wanted))
                .map_err(|error| explain_unsuitable_image(error, has_data))?
        };
        Ok(known.insert(found).clone())
    }

    /// The programs of each major version in this container, the oldest first.
    pub(crate) fn installed_binaries(&self) -> &[Binaries] {
        if self.installed_binaries.get().is_none() {
            let found = match &self.config.pg_bin {
                Some(directory) => Binaries::at(directory).into_iter().collect(),
                None => Binaries::installed(),
            };
            // A search can fail for lack of memory or processes.
            if !found.is_empty() {
                self.installed_binaries.get_or_init(|| found);
            }
        }
        self.installed_binaries.get().map_or(&[], Vec::as_slice)
    }

    /// Whether no programs are in use, and this container has none of the major version `wanted`.
    pub(crate) fn lacks_programs_of(&self, wanted: i32) -> bool {
        self.known_binaries().is_none()
            && self.installed_binaries().iter().all(|binaries| i32::from(binaries.major().0) != wanted)
    }

    fn upgraded_binaries(&self, record: Option<&Record>) -> Option<&Binaries> {
        let major = Major(record?.upgraded.as_ref()?.major);
        self.installed_binaries().iter().find(|binaries| binaries.major() == major)
    }

    /// The major version that this container can run, even if the data has another.
    pub(crate) fn image_major(&self, record: Option<&Record>) -> Option<Major> {
        self.upgraded_binaries(record)
            .map(Binaries::major)
            .or_else(|| self.known_binaries().as_ref().map(Binaries::major))
            .or_else(|| self.installed_binaries().last().map(Binaries::major))
    }

    /// Reads the version of the data directory again. Returns whether a major upgrade has left a directory whose
    /// control file this container cannot read.
    pub(super) async fn has_superseded_data(&self) -> bool {
        let layout = self.layout.clone();
        let is_disabled = off_thread::run(move || postgres::upgrade::is_disabled(&layout)).await;
        let major = read_data_major(&self.layout).await;
        self.data_major.lock().clone_from(&major);
        let is_older = |upgraded: &Binaries| major.ok().flatten().is_some_and(|data| data < upgraded.major());
        is_disabled || self.upgraded_binaries(self.promise.get().last_record.as_ref()).is_some_and(is_older)
    }

    /// The last result of [`Self::binaries`]. Unlike that function, this reads no file.
    pub(crate) fn known_binaries(&self) -> Option<Binaries> {
        self.known_binaries.lock().clone()
    }

    pub(crate) async fn read_control_file(&self, binaries: &Binaries) -> anyhow::Result<ControlData> {
        Ok(controldata::read(binaries, &self.layout.data(), CONTROL_FILE_TIMEOUT).await?)
    }

    pub(crate) async fn read_mock_nonce(&self) -> anyhow::Result<Vec<u8>> {
        Ok(controldata::read_mock_nonce(&self.binaries()?, &self.layout.data(), CONTROL_FILE_TIMEOUT).await?)
    }

    pub(crate) async fn segment_size(&self) -> anyhow::Result<SegmentSize> {
        if let Some(segment) = self.known_segment_size.get() {
            return Ok(*segment);
        }
        let control = self.read_control_file(&self.binaries()?).await?;
        if self.promise.get().bootstrap == Bootstrap::Unrecorded {
            // Do not cache the size: this new directory may still be recreated with another segment size.
            return Ok(control.segment);
        }
        Ok(*self.known_segment_size.get_or_init(|| control.segment))
    }

    /// Returns the default WAL limits. `None` until the volume size and the segment size are known.
    pub(crate) fn retention(&self) -> Option<WalRetention> {
        self.retention_with(*self.known_segment_size.get()?)
    }

    pub(crate) fn retention_with(&self, segment: SegmentSize) -> Option<WalRetention> {
        let volume = self.volume.sizes()?;
        let size = self.usable_size(volume.size);
        let derive = if self.config.tuned { WalRetention::of_tuned_volume } else { WalRetention::of_volume };
        Some(derive(size, volume.room, segment))
    }

    /// Sets space aside for a start on a full volume. A stopped member gets none, because a clone may need it all.
    pub(crate) async fn keep_reserve(&self) {
        let is_running = self.postmaster.current_state().pid().is_some();
        let Some(&segment) = self.known_segment_size.get().filter(|_| is_running) else { return };
        let layout = self.layout.clone();
        if let Err(error) = off_thread::run(move || reserve::keep(&layout, segment)).await {
            tracing::debug!(error = telemetry::report(&error), "no space is set aside for a full volume");
        }
    }

    /// Whether less than a tenth of the volume is left. False while that is unknown.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.volume.space().is_some_and(|space| space.free < self.usable_size(space.size) / 10)
    }

    /// A volume that is a plain directory measures as large as the whole disk.
    fn usable_size(&self, measured: u64) -> u64 {
        let asked_for = self.cluster_config.settings().ok().and_then(|settings| settings.storage_bytes);
        asked_for.map_or(measured, |asked_for| asked_for.min(measured))
    }

    /// The size that Kubernetes reports for the volume. `None` unless the volume grows by itself.
    pub(crate) fn growing_size(&self) -> Option<u64> {
        self.cluster_config.settings().ok()?.member(&self.config.pod_name)?.storage_bytes
    }

    pub(crate) fn must_report_usage(&self) -> bool {
        self.cluster_config.settings().is_ok_and(|settings| settings.report_usage)
    }

    pub(crate) fn size_field(&self) -> String {
        self.config.size_field()
    }
}

#[allow(clippy::disallowed_methods, reason = "on another thread")]
async fn read_data_major(layout: &Layout) -> Result<Option<Major>, String> {
    let data = layout.data();
    off_thread::run(move || version_of(&data)).await.map_err(|error| telemetry::report(&error))
}

fn explain_unsuitable_image(error: BinariesError, has_data: bool) -> anyhow::Error {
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
    fn an_unsuitable_image_is_reported_with_the_remedy() {
        let message = |found: &[u16], has_data| {
            let found = found.iter().copied().map(Major).collect();
            let error = BinariesError::NotFound { wanted: Some(Major(17)), found, places: Vec::new() };
            explain_unsuitable_image(error, has_data).to_string()
        };
        let other = message(&[18], false);
        assert!(other.starts_with("the image has PostgreSQL 18, but spec.version is 17"), "{other}");
        assert!(other.contains("set version: 18"), "{other}");
        assert!(message(&[18], true).contains("the data is of PostgreSQL 17: correct spec.image"));
        assert_eq!(
            message(&[], false),
            "the image has no PostgreSQL server: correct spec.image, 15 to 19 are supported"
        );
        assert!(message(&[14], false).starts_with("the image has PostgreSQL 14: correct spec.image"));
    }
}
