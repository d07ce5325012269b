//! The state of WAL archiving and backups, shared by the driver and the tasks in [`super`]. The
//! driver sets this member's [`Duty`]: whether it archives or keeps finished WAL. The tasks do the work.

pub(crate) mod destination;
pub(crate) mod duty;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api::{ArchiveGap, BackupStatus, MemberSettings};
use backup::Installation;
use ha::{Announcement, Bootstrap, Condition, MemberName, View};
use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use postgres::Layout;
use postgres::files::durable_file::DurableFile;
use postgres::settings::ArchiveMode;
use tokio::sync::watch;

use super::directory_name::directory_of;
use super::repository::LastRead;
use crate::cli::archive_command::quote;
use crate::configuration::agent_config::AgentConfig;
use crate::peers::{MemberNotes, WindowEnd};
use destination::{Destination, MAX_PROBLEM_CHARS};
use duty::Duty;

/// The gaps in the WAL archive that no later backup has closed yet, by repository name.
pub(crate) type Gaps = BTreeMap<String, ArchiveGap>;

pub(crate) struct Archiving {
    /// `None` in a pod that was created without `spec.backup`.
    pub(super) installation: Option<Installation>,
    /// Holds pgBackRest's configuration and the agent's socket for `archive_command`. The directory is on the
    /// pod's in-memory volume, so that no copy of the data volume contains the repositories' credentials.
    pub(crate) directory: PathBuf,
    pub(super) duty: watch::Sender<Duty>,
    /// How far the standbys have flushed the leader's WAL. `None` if the archive need not wait for them.
    pub(super) replicated: watch::Sender<Option<ha::Lsn>>,
    /// The repositories to push WAL to. Empty unless this member leads. Receivers also wake up after each
    /// pushed file, although the list stays the same.
    pub(super) destinations: watch::Sender<Vec<Arc<Destination>>>,
    /// Held during a backup, so that several repositories do not multiply the load on the database.
    pub(super) backup_lock: tokio::sync::Mutex<()>,
    /// By repository name. It outlives the destinations, which a restart of PostgreSQL replaces.
    pub(super) last_reads: Mutex<BTreeMap<String, LastRead>>,
    gaps: Mutex<Gaps>,
    pub(super) gaps_file: DurableFile<Gaps>,
    pub(super) window_ends: Mutex<BTreeMap<String, WindowEnd>>,
    pub(super) window_ends_file: DurableFile<BTreeMap<String, WindowEnd>>,
    /// The last reported status. It can list hundreds of backups, so it is rebuilt only when it changes.
    status: Mutex<Arc<BackupStatus>>,
}

impl Archiving {
    pub(crate) fn new(config: &AgentConfig, layout: &Layout) -> Self {
        Self {
            installation: Installation::at(&config.pgbackrest),
            directory: config.places.tls.join("pgbackrest"),
            duty: watch::Sender::default(),
            replicated: watch::Sender::default(),
            destinations: watch::Sender::default(),
            backup_lock: tokio::sync::Mutex::default(),
            last_reads: Mutex::default(),
            gaps: Mutex::default(),
            gaps_file: DurableFile::new(layout.state_directory().join("archive-gaps.json")),
            window_ends: Mutex::default(),
            window_ends_file: DurableFile::new(layout.state_directory().join("window-ends.json")),
            status: Mutex::default(),
        }
    }

    /// Returns PostgreSQL's archive settings. `archive_mode` is enabled whenever the pod has pgBackRest. It
    /// does not follow the current spec, because a change needs a restart. Turning backups on or off replaces
    /// the pods anyway.
    pub(crate) fn setting(&self, bootstrap: Bootstrap) -> anyhow::Result<ArchiveMode> {
        if self.installation.is_none() {
            return Ok(ArchiveMode::Off);
        }
        if bootstrap != Bootstrap::Member {
            // The first run of PostgreSQL on a new data directory is short. Archive nothing in that run, so
            // that its shutdown does not wait for the archive.
            return Ok(ArchiveMode::Held);
        }
        let agent = std::env::current_exe()?;
        Ok(ArchiveMode::Command(format!(
            "exec {} archive --socket {} %f",
            quote(&agent),
            quote(&self.socket())
        )))
    }

    /// Whether this member leads, and `repository` accepts its WAL.
    pub(crate) fn is_connected(&self, repository: &str) -> bool {
        self.destination(repository).is_some_and(|it| it.is_connected())
    }

    /// The name of the last segment of this leader's history that `repository` has.
    pub(crate) fn last_segment(&self, repository: &str) -> Option<String> {
        self.destination(repository)?.state().last_segment.clone()
    }

    pub(crate) fn is_installed(&self) -> bool {
        self.installation.is_some()
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.directory.join("agent")
    }

    /// On the leader, adds the state of the archive to `notes`, for the peers, and returns it for the cluster's
    /// status.
    pub(crate) fn report(
        &self,
        wanted: &MemberSettings,
        view: &View,
        notes: &mut MemberNotes,
    ) -> Option<Arc<BackupStatus>> {
        let destinations = self.destinations.borrow().clone();
        // A leader stores the record of its term before it serves.
        let record = view.promise.last_record.as_ref().filter(|_| !destinations.is_empty())?;
        let gaps = self.gaps().clone();
        notes.window_ends.clone_from(&self.window_ends.lock());
        notes.window_ends.retain(|repository, _| destinations.iter().any(|it| it.name() == repository));
        let mut locked: Vec<_> = destinations.iter().map(|destination| destination.state()).collect();
        for state in &mut locked {
            let problem = state.archive_problem.as_ref().or(state.backup_problem.as_ref());
            state.status.problem = problem.map(|problem| problem.chars().take(MAX_PROBLEM_CHARS).collect());
            state.status.gap = gaps.get(&state.status.name).cloned();
        }
        // Standbys must keep a segment until every repository has it, so report the repository that is
        // furthest behind. If any repository's last segment is unknown, the minimum is `None`.
        notes.archived = locked.iter().map(|state| state.last_segment.clone()).min().flatten();
        notes.archive_gaps = Some(gaps);
        let reports = || locked.iter().map(|state| &state.status);
        let mut status = self.status.lock();
        let cluster_uid = directory_of(wanted, record).to_string();
        if status.cluster_uid != cluster_uid || !reports().eq(&status.repositories) {
            *status = Arc::new(BackupStatus { cluster_uid, repositories: reports().cloned().collect() });
        }
        Some(Arc::clone(&status))
    }

    /// The modification time of the last WAL segment that was archived in `repository`.
    pub(crate) fn archived_until(&self, repository: &str) -> Option<Timestamp> {
        self.destination(repository)?.state().archived_until
    }

    /// How long the oldest finished segment has waited for `repository`.
    pub(crate) fn lag(&self, repository: &str) -> Option<Duration> {
        self.destination(repository)?.state().lag
    }

    fn destination(&self, repository: &str) -> Option<Arc<Destination>> {
        self.destinations.borrow().iter().find(|it| it.name() == repository).cloned()
    }

    /// Updates this member's duty, which depends on who leads and on how far the leader has archived. `said`
    /// is what this member announces to its peers.
    pub(crate) fn update_duty(
        &self,
        wanted: &MemberSettings,
        view: &View,
        said: &Announcement,
        notes: &BTreeMap<MemberName, MemberNotes>,
    ) {
        if let ha::Postgres::Primary(primary) = &view.postgres {
            self.replicated.send_replace(wanted.site.as_ref().and_then(|_| primary.replicated()));
        }
        let duty = match (said.leads, said.timeline) {
            _ if !wanted.backup.as_ref().is_some_and(api::Backup::is_written) => Duty::Nothing,
            // A copy of the partner's tenure has only WAL that came from the archive.
            _ if view.newest_record().is_some_and(|it| {
                it.is_standby_site()
                    && said.site.tenure.as_ref().is_some_and(|copy| copy.cluster_uid != it.cluster_uid)
            }) =>
            {
                Duty::Nothing
            }
            (Some(epoch), Some(timeline)) if said.condition == Condition::Leading => {
                Duty::Push { epoch, timeline }
            }
            // A backup's load can make the probe of PostgreSQL time out, which gives the condition `Unknown`.
            // The leader must keep pushing, because a change of duty would abort the backup.
            _ if said.condition == Condition::Unknown
                && matches!(*self.duty.borrow(), Duty::Push { epoch, .. } if epoch == said.record_epoch) =>
            {
                return;
            }
            _ => {
                // Compare the epoch, to ignore former leaders that still claim to lead.
                let leads = |name: &&MemberName| {
                    let peer = view.peers.get(*name);
                    peer.is_some_and(|peer| peer.announcement.leads == Some(said.record_epoch))
                };
                let leader = notes.keys().find(leads).and_then(|leader| notes.get(leader));
                // Remember the gaps in the archive. If this member leads next, a backup must close them.
                if let Some(gaps) = leader.and_then(|leader| leader.archive_gaps.as_ref()) {
                    self.gaps().clone_from(gaps);
                }
                self.window_ends
                    .lock()
                    .extend(leader.into_iter().flat_map(|leader| leader.window_ends.clone()));
                let archived = leader.and_then(|notes| notes.archived.clone());
                archived.map_or(Duty::Keep, |archived| Duty::KeepBeyond { archived })
            }
        };
        self.duty.send_if_modified(|before| {
            let changed = *before != duty;
            *before = duty;
            changed
        });
    }

    pub(crate) fn gaps(&self) -> MutexGuard<'_, Gaps> {
        self.gaps.lock()
    }
}
