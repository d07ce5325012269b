//! The state of archiving. The driver's turns set this member's duty and read the status; the tasks of
//! [`super::archiving`] do the work.

pub(super) mod destination;
pub(super) mod duty;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api::{ArchiveGap, BackupStatus, MemberSettings};
use backup::Installation;
use ha::{Announcement, Bootstrap, Condition, MemberName, View};
use jiff::Timestamp;
use postgres::settings::Archive;
use tokio::sync::watch;

use crate::config::Config;
use crate::peers::Notes;
use destination::{Destination, PROBLEM};
use duty::Duty;

/// The gaps that no backup has closed, by the name of their repository.
pub(super) type Gaps = BTreeMap<String, ArchiveGap>;

pub(crate) struct Archiving {
    /// None in a pod that was made without `spec.backup`.
    pub(super) installation: Option<Installation>,
    /// Configuration with secrets, and the socket. In memory, so that no copy of the volume has them.
    pub(super) directory: PathBuf,
    pub(super) duty: watch::Sender<Duty>,
    /// Empty unless this member leads. Receivers are also woken when a repository has got a file.
    pub(super) destinations: watch::Sender<Vec<Arc<Destination>>>,
    /// Held during a backup, so that several repositories do not multiply the load on the database.
    pub(super) backup_turn: tokio::sync::Mutex<()>,
    /// Whether this agent process has tried to clone from a backup.
    pub(super) has_cloned: AtomicBool,
    gaps: Mutex<Gaps>,
    /// The last status. It lists hundreds of backups, so it is copied only when it changes.
    status: Mutex<Arc<BackupStatus>>,
}

impl Archiving {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            installation: Installation::at(&config.pgbackrest),
            directory: config.places.tls.join("pgbackrest"),
            duty: watch::Sender::default(),
            destinations: watch::Sender::default(),
            backup_turn: tokio::sync::Mutex::default(),
            has_cloned: AtomicBool::default(),
            gaps: Mutex::default(),
            status: Mutex::default(),
        }
    }

    /// What PostgreSQL does with finished segments. The pod decides whether it archives, because another `archive_mode` needs a
    /// restart, and each change of `spec.backup` makes new pods.
    pub(super) fn setting(&self, bootstrap: Bootstrap) -> anyhow::Result<Archive> {
        if self.installation.is_none() {
            return Ok(Archive::Off);
        }
        if bootstrap != Bootstrap::Member {
            // A directory that is tried out stops soon, and must not wait for this.
            return Ok(Archive::Held);
        }
        let quoted = |path: &Path| {
            format!("'{}'", path.display().to_string().replace('\'', r"'\''").replace('%', "%%"))
        };
        let agent = std::env::current_exe()?;
        Ok(Archive::Command(format!(
            "exec {} archive --socket {} %f",
            quoted(&agent),
            quoted(&self.socket())
        )))
    }

    /// Whether the pod can archive.
    pub(super) fn is_installed(&self) -> bool {
        self.installation.is_some()
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.directory.join("agent")
    }

    /// Adds what the leader tells its peers and writes into the status.
    pub(super) fn note(&self, wanted: &MemberSettings, notes: &mut Notes) {
        let destinations = self.destinations.borrow().clone();
        if destinations.is_empty() {
            return;
        }
        let gaps = self.gaps().clone();
        let mut locked: Vec<_> = destinations.iter().map(|destination| destination.state()).collect();
        for state in &mut locked {
            let problem = state.archive_problem.as_ref().or(state.backup_problem.as_ref());
            state.status.problem = problem.map(|problem| problem.chars().take(PROBLEM).collect());
            state.status.gap = gaps.get(&state.status.name).cloned();
        }
        // Standbys keep a segment until every repository has it. `None`, an unknown end, is the least.
        notes.archived = locked.iter().map(|state| state.last_segment.clone()).min().flatten();
        notes.archive_gaps = Some(gaps);
        let reports = || locked.iter().map(|state| &state.status);
        let mut status = self.status.lock().unwrap_or_else(PoisonError::into_inner);
        if status.cluster_uid != wanted.cluster.identity || !reports().eq(&status.repositories) {
            let cluster_uid = wanted.cluster.identity.clone();
            *status = Arc::new(BackupStatus { cluster_uid, repositories: reports().cloned().collect() });
        }
        notes.backup = Some(Arc::clone(&status));
    }

    /// When the last segment in the archive of this repository was written.
    pub(super) fn archived_until(&self, repository: &str) -> Option<Timestamp> {
        let destination = self.destinations.borrow().iter().find(|it| it.name() == repository).cloned()?;
        destination.state().archived_until
    }

    /// Takes in who leads and how far the archive reaches.
    pub(super) fn observe(
        &self,
        wanted: &MemberSettings,
        view: &View,
        said: &Announcement,
        notes: &BTreeMap<MemberName, Notes>,
    ) {
        let duty = match (said.leads, said.timeline) {
            _ if !wanted.backup.as_ref().is_some_and(api::Backup::is_written) => Duty::Nothing,
            (Some(epoch), Some(timeline)) if said.condition == Condition::Leading => {
                Duty::Push { epoch, timeline }
            }
            // A probe may time out under the load of a backup. That must not end the backup.
            _ if said.condition == Condition::Unknown
                && matches!(*self.duty.borrow(), Duty::Push { epoch, .. } if epoch == said.record_epoch) =>
            {
                return;
            }
            _ => {
                // Epochs have one leader each, so an older one is not heard here.
                let leads = |name: &&MemberName| {
                    let peer = view.peers.get(*name);
                    peer.is_some_and(|peer| peer.announcement.leads == Some(said.record_epoch))
                };
                let leader = notes.keys().find(leads).and_then(|leader| notes.get(leader));
                // If this member leads next, it must close these gaps.
                if let Some(gaps) = leader.and_then(|leader| leader.archive_gaps.as_ref()) {
                    self.gaps().clone_from(gaps);
                }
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

    pub(super) fn gaps(&self) -> MutexGuard<'_, Gaps> {
        self.gaps.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
