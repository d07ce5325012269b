//! Answers a restore that asks this cluster for its present position.
//!
//! The leader completes its current WAL segment, so that the segment is archived without waiting for
//! `archive_timeout`, and reports in the cluster's status where the WAL ended.

use std::sync::Arc;
use std::time::Duration;

use api::WalSwitch;
use ha::{Lsn, Timeline};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use postgres::Session;
use postgres::failover::promote::switch_segment;
use tokio::sync::watch;

use crate::backups::BackupContext;
use crate::backups::archive_state::duty::Duty;

const SQL_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the last answer that this member has given in its current term as leader.
pub(crate) fn start(context: Arc<BackupContext>) -> watch::Receiver<Option<WalSwitch>> {
    let (answer, answers) = watch::channel(None);
    tokio::spawn(async move {
        let mut duties = context.archiving.duty.subscribe();
        loop {
            let duty = duties.borrow_and_update().clone();
            let answering = async {
                if let Duty::Push { timeline, .. } = duty {
                    keep_answering(&context, timeline, &answer).await;
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = answering => {}
                _ = duties.changed() => {}
            }
            answer.send_replace(None);
        }
    });
    answers
}

async fn keep_answering(
    context: &BackupContext,
    timeline: Timeline,
    answer: &watch::Sender<Option<WalSwitch>>,
) {
    let (mut config, mut answered) = (context.cluster_config.subscribe(), None);
    loop {
        let asked = config.wait_for(|config| config.wal_switch_request > answered).await;
        let Some(time) = asked.ok().and_then(|config| config.wal_switch_request) else { return };
        match switch(context, timeline, time).await {
            Ok(switched) => {
                tracing::info!(lsn = switched.lsn, "switched to a new WAL segment for a restore");
                answer.send_replace(Some(switched));
                answered = Some(time);
            }
            Err(error) => {
                tracing::warn!(error = format!("{error:#}"), "cannot tell a restore where the WAL ends");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

async fn switch(context: &BackupContext, timeline: Timeline, covers: Timestamp) -> anyhow::Result<WalSwitch> {
    let size = context.server.segment_size().await?;
    let end = switch_segment(&Session::open(&context.server.layout, SQL_TIMEOUT).await?).await?;
    let segment = size.file_name(timeline, Lsn(end.0.saturating_sub(1)));
    Ok(WalSwitch { covers: Time(covers), lsn: end.to_string(), segment })
}
