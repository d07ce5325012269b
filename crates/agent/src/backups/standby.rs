//! Supports backups that read the files of a standby.
//!
//! The pgBackRest command still runs on the leader, so that a repository has only one writer.
//! A pgBackRest server in the standby's pod reads, compresses and encrypts the files. pgBackRest keeps a
//! database session open on the standby, so a backup fails if the standby restarts.

use std::sync::Arc;
use std::time::Duration;

use api::backups::StoredBackup;
use api::names::{self, ports};
use backup::Remote;
use ha::{Condition, MemberName};

use super::repository;
use crate::backups::BackupContext;
use crate::clock;
use crate::configuration::cluster_config::ClusterConfig;
use crate::peers::peer_presence::may_succeed;

/// Key of a pgBackRest annotation on a backup. The value is the name of the standby whose files were read.
pub(super) const STANDBY_ANNOTATION: &str = "standby";
const SERVER_RESTART_DELAY: Duration = Duration::from_secs(10);

fn prefers_standby(config: &ClusterConfig) -> bool {
    config.settings.as_ref().and_then(|it| it.backup.as_ref()).is_some_and(api::Backup::prefers_standby)
}

/// Runs the pgBackRest server while the spec prefers backups from a standby. Restarts the server when a
/// certificate changes, which shows as a new digest in `ClusterConfig::acknowledgement`.
pub(super) async fn keep_serving(context: Arc<BackupContext>) {
    let mut config = context.cluster_config.subscribe();
    while config.wait_for(|it| prefers_standby(it) && it.acknowledgement.is_some()).await.is_ok() {
        let certificates = config.borrow().acknowledgement.clone();
        let serving = async {
            if let Err(error) = serve(&context).await {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "the pgBackRest server has failed, so no backup can read from this standby"
                );
            }
            tokio::time::sleep(SERVER_RESTART_DELAY).await;
        };
        tokio::select! {
            () = serving => {}
            _ = config.wait_for(|it| !prefers_standby(it) || it.acknowledgement != certificates) => {}
        }
    }
}

async fn serve(context: &BackupContext) -> anyhow::Result<()> {
    let installation = repository::installation(context)?;
    let (config, identity) = (&context.config, context.cluster_config.peer_identity().await?);
    let peers = names::peer_common_name(&config.cluster, &config.namespace);
    let (directory, address) =
        (context.archiving.directory.join("server"), (config.pod_ip, ports::BACKUP).into());
    let status = installation.serve(&directory, address, &identity, pki::shorten_common_name(&peers)).await?;
    anyhow::bail!("the server of pgBackRest has ended: {status}")
}

/// Chooses the streaming standby whose name sorts last. Skips a standby if an earlier backup has found damage
/// in its files, and every passive member. Returns `None` unless the spec prefers backups from a standby.
pub(super) fn choose_standby(context: &BackupContext, earlier: &[StoredBackup]) -> Option<MemberName> {
    let mut streaming = context.channel.heard().into_iter().filter(|(name, peer)| {
        let is_damaged =
            StoredBackup::sources_of_damage(earlier).any(|it| it.standby.as_ref() == Some(&name.0));
        let announced = &peer.announcement;
        let follows = announced.condition == Condition::Standby
            && announced.streams_from == Some(context.protocol.member());
        follows && !is_damaged && may_succeed(peer, clock::now())
    });
    streaming.next_back().map(|(name, _)| name).filter(|_| prefers_standby(&context.cluster_config.get()))
}

pub(super) async fn server_of(context: &BackupContext, standby: &MemberName) -> anyhow::Result<Remote> {
    let identity = context.cluster_config.peer_identity().await?;
    Ok(Remote { host: context.config.host_of(standby), port: ports::BACKUP, identity })
}
