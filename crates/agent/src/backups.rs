//! Archives the write-ahead log and makes backups, while this member leads.
//!
//! A standby may take over before the old leader has archived everything. So every member runs with
//! `archive_mode = always` and keeps each finished segment until it is in the archive (B3). Only the leader
//! pushes segments to the archive. It tells the standbys which segments are archived.
//!
//! Archiving must never prevent a start, a stop, a promotion or a write. Unarchived WAL beyond a size limit
//! is dropped. A leader waits for the archive only if it stops without a successor, and only briefly (B5).
//!
//! Each backup repository has its own tasks, so that an unreachable repository does not delay the others.

pub(crate) mod archive_state;
mod attempts;
mod backup_task;
pub(crate) mod directory_name;
#[cfg(test)]
mod fixtures;
pub(crate) mod major_upgrade;
mod next_backup;
mod ownership;
pub(crate) mod reading;
mod report;
mod repository;
mod standby;
pub(crate) mod wal;

use std::sync::Arc;

use api::Repository;
use kubernetes::Calls;
use tokio::task::JoinSet;

use crate::configuration::agent_config::AgentConfig;
use crate::configuration::cluster_config::{ClusterConfig, ClusterConfigWatch};
use crate::peers::Channel;
use crate::protocol_state::reader::ProtocolReader;
use crate::server::local_server::LocalServer;
use archive_state::Archiving;
use archive_state::destination::Destination;
use archive_state::duty::Duty;
pub(crate) use repository::{open, open_for_site};
use wal::completeness;
pub(crate) use wal::final_push::FinalPush;
use wal::gaps;
pub(crate) use wal::gaps::is_abandoned;
use wal::{lag, requests, wal_push, window_end};

/// What archiving and backups may use. They read the protocol's state, but cannot change it.
pub(crate) struct BackupContext {
    pub(crate) archiving: Archiving,
    pub(crate) server: Arc<LocalServer>,
    pub(crate) config: Arc<AgentConfig>,
    pub(crate) cluster_config: ClusterConfigWatch,
    pub(crate) protocol: ProtocolReader,
    pub(crate) channel: Channel,
    /// For the repositories' Secrets.
    pub(crate) calls: Calls,
}

/// Spawns the archiving and backup tasks, if the pod has pgBackRest.
pub(crate) fn start(context: &Arc<BackupContext>) {
    if context.archiving.is_installed() {
        if !context.config.is_passive() {
            tokio::spawn(requests::serve(Arc::clone(context)));
            tokio::spawn(standby::keep_serving(Arc::clone(context)));
        }
        tokio::spawn(supervise_destinations(Arc::clone(context)));
    }
}

/// Runs the tasks of all repositories while this member leads. A new epoch or a change of the repositories
/// restarts the tasks, because what they know about the archive is then out of date.
async fn supervise_destinations(context: Arc<BackupContext>) {
    gaps::load(&context.archiving).await;
    window_end::load(&context.archiving).await;
    let storing = Arc::clone(&context);
    tokio::spawn(async move {
        tokio::join!(gaps::keep_stored(&storing.archiving), window_end::keep_stored(&storing.archiving))
    });
    let (mut duties, mut config) = (context.archiving.duty.subscribe(), context.cluster_config.subscribe());
    loop {
        let duty = duties.borrow_and_update().clone();
        let repositories = written_repositories(&config.borrow_and_update());
        let mut tasks = JoinSet::new();
        if let Duty::Push { epoch, timeline } = duty {
            let destinations: Vec<_> =
                repositories.iter().cloned().map(Destination::new).map(Arc::new).collect();
            for destination in &destinations {
                let (context, destination) = (|| Arc::clone(&context), || Arc::clone(destination));
                tasks.spawn(wal_push::keep_pushing(context(), destination(), timeline));
                tasks.spawn(backup_task::keep_backing_up(context(), destination(), epoch, timeline));
                tasks.spawn(completeness::keep_checking(context(), destination(), timeline));
                tasks.spawn(lag::keep_measuring(Arc::clone(&context().server), destination()));
            }
            context.archiving.destinations.send_replace(destinations);
        }
        tokio::select! {
            _ = duties.changed() => {}
            Ok(_) = config.wait_for(|config| written_repositories(config) != repositories) => {}
        }
        context.archiving.destinations.send_replace(Vec::new());
        tasks.shutdown().await;
    }
}

/// Returns the repositories that the cluster writes to. Leaves out `retention`, so that a change of that
/// field does not restart the tasks and interrupt a backup.
fn written_repositories(config: &ClusterConfig) -> Vec<Repository> {
    let backup = config.settings.as_ref().and_then(|settings| settings.backup.as_ref());
    let written = backup.into_iter().flat_map(api::Backup::written);
    written.map(|repository| Repository { retention: None, ..repository.clone() }).collect()
}
