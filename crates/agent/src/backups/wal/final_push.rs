//! Archives the last WAL of a leader that stops without a successor.
//!
//! Normally the next leader archives that WAL. A cluster that is stopped or deleted has no next leader, so
//! without this module a restore would lack the last minute of writes. The WAL is pushed to the archive after
//! PostgreSQL has stopped, because a clean shutdown finishes the last segment.
//!
//! The leader then leaves the end of its WAL in the status, because a restore cannot ask a stopped cluster.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use api::{LastStop, PostgresCluster, WalSwitch};
use futures::future::join_all;
use ha::{Epoch, Lsn, Timeline};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::core::PartialObjectMeta;
use postgres::command::controldata::ClusterState;
use tokio::time::timeout;

use super::{completeness, gaps, wal_push};
use crate::backups::BackupContext;
use crate::backups::archive_state::destination::Destination;
use crate::backups::archive_state::duty::Duty;
use crate::clock;
use crate::peers::peer_presence::may_succeed;
use crate::routes::{StatusField, apply_status};

/// How long the push may delay the pod's termination. Clients of a single-member cluster wait meanwhile (B5).
const PUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for the report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a slow API server may delay a switchover with the question whether the cluster is being deleted.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the stop waits for a new leader's first check of its repositories.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct FinalPush {
    destinations: Vec<Arc<Destination>>,
    /// The repositories that accepted no WAL before the stop. They must not delay it.
    failing: Vec<Arc<Destination>>,
    epoch: Epoch,
    timeline: Timeline,
}

impl FinalPush {
    /// Call this before [`Self::plan`], while PostgreSQL serves. Returns whether the cluster is known to be
    /// deleted. A peer is then no successor, even if its own pod does not terminate yet.
    pub(crate) async fn prepare(context: &BackupContext) -> bool {
        let is_pushing = matches!(*context.archiving.duty.borrow(), Duty::Push { .. });
        let is_terminating = *context.server.postmaster.terminating().borrow();
        if !is_pushing || !is_terminating {
            return false;
        }
        let config = &context.config;
        let question = context.calls.get_status::<kubernetes::Guarded<PartialObjectMeta<PostgresCluster>>>(
            &config.namespace,
            &config.cluster,
        );
        let is_deleted = matches!(
            timeout(QUESTION_TIMEOUT, question).await,
            Ok(Ok(cluster)) if kube::Resource::meta(&cluster).deletion_timestamp.is_some()
        );
        if is_deleted || !has_successor(context) {
            let _ = timeout(CONNECT_TIMEOUT, await_first_checks(context)).await;
        }
        is_deleted
    }

    /// Call this before PostgreSQL stops, while the member still leads. Returns `None` unless this member
    /// archives WAL, its pod is terminating, and no peer will take over.
    pub(crate) fn plan(context: &BackupContext, is_deleted: bool) -> Option<Self> {
        let Duty::Push { epoch, timeline } = *context.archiving.duty.borrow() else { return None };
        let is_last = is_deleted || !has_successor(context);
        let all = context.archiving.destinations.borrow().clone();
        let (destinations, failing) = all.into_iter().partition(|destination| destination.is_connected());
        (is_last && *context.server.postmaster.terminating().borrow()).then_some(Self {
            destinations,
            failing,
            epoch,
            timeline,
        })
    }

    pub(crate) async fn run(self, context: &BackupContext) {
        let complete =
            join_all(self.destinations.iter().map(|destination| self.push(context, destination))).await;
        let mut lacking: Vec<_> = self.failing.iter().map(|it| it.name().to_owned()).collect();
        for (destination, is_complete) in self.destinations.iter().zip(complete) {
            if !is_complete {
                lacking.push(destination.name().to_owned());
            }
        }
        let reported = timeout(REPORT_TIMEOUT, Box::pin(self.report(context, lacking))).await;
        if let Err(error) = reported.unwrap_or_else(|late| Err(late.into())) {
            // This is usual when the cluster is being deleted.
            tracing::info!(error = format!("{error:#}"), "the status does not say where the WAL ends");
        }
    }

    async fn report(&self, context: &BackupContext, unarchived_in: Vec<String>) -> anyhow::Result<()> {
        let control = context.server.read_control_file(&context.server.binaries()?).await?;
        ensure!(control.state == ClusterState::ShutDown, "PostgreSQL has not stopped cleanly");
        // The shutdown checkpoint begins a new segment, so all commits lie before that one (P23).
        let end = control.segment.start(control.checkpoint);
        let segment = control.segment.file_name(self.timeline, Lsn(end.0.saturating_sub(1)));
        let wal_end = WalSwitch { covers: Time(Timestamp::now()), lsn: end.to_string(), segment };
        let stop = LastStop { epoch: i64::try_from(self.epoch.0)?, wal_end, unarchived_in };
        let settings = context.cluster_config.settings()?;
        apply_status(&context.calls, &settings.cluster, StatusField::LastStop(&stop)).await
    }

    /// Returns whether the repository has all WAL since its last backup.
    async fn push(&self, context: &BackupContext, destination: &Destination) -> bool {
        let pushed = timeout(PUSH_TIMEOUT, wal_push::push_once(context, destination, self.timeline)).await;
        if let Err(error) = pushed.unwrap_or_else(|late| Err(late.into())) {
            let (repository, error) = (destination.name(), format!("{error:#}"));
            tracing::warn!(
                repository,
                error,
                "the last WAL could not be archived, so only the volume has it"
            );
            return false;
        }
        // The volumes of a stopped cluster may be deleted on the word of this report, and a file may have been
        // removed since the daily check. Each listing has its own time limit.
        if context.cluster_config.settings().is_ok_and(|settings| settings.stops)
            && let Err(error) =
                Box::pin(completeness::check_since_last_backup(context, destination, self.timeline)).await
        {
            let error = format!("{error:#}");
            tracing::warn!(
                repository = destination.name(),
                error,
                "the repository may not restore the data of this stop"
            );
            return false;
        }
        gaps::open_gap(&context.archiving, destination).is_none()
    }
}

fn has_successor(context: &BackupContext) -> bool {
    let now = clock::now();
    context.channel.heard().values().any(|peer| may_succeed(peer, now))
}

/// A repository gets no WAL before it is checked, and that check needs a running server.
async fn await_first_checks(context: &BackupContext) {
    let destinations = context.archiving.destinations.borrow().clone();
    for destination in destinations {
        let mut connected = destination.connected.subscribe();
        let _ = connected.wait_for(Option::is_some).await;
    }
}
