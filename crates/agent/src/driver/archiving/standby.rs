//! Backups that read the files of a standby.
//!
//! The leader still runs pgBackRest, so that a repository has one writer. A server beside the standby reads, compresses
//! and encrypts the files for it. pgBackRest keeps a session on the standby, so a backup fails if that restarts.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::backups::StoredBackup;
use api::names::{self, ports};
use backup::Remote;
use ha::{Condition, MemberName};

use crate::clock;
use crate::driver::cluster_config::ClusterConfig;
use crate::driver::context::Context;

/// The annotation of a backup with the name of its standby.
pub(super) const STANDBY: &str = "standby";
/// The pause before a server that has ended is started again.
const PAUSE: Duration = Duration::from_secs(10);
/// A standby that was silent for so long is not chosen.
const SILENT: Duration = Duration::from_secs(5);

fn is_wanted(config: &ClusterConfig) -> bool {
    config.settings.as_ref().and_then(|it| it.backup.as_ref()).is_some_and(api::Backup::prefers_standby)
}

/// Runs the server while the spec asks for it. It starts anew with each certificate. Never returns.
pub(super) async fn keep_serving(context: Arc<Context>) {
    let mut config = context.cluster_config.subscribe();
    while config.wait_for(|it| is_wanted(it) && it.acknowledgement.is_some()).await.is_ok() {
        let certificates = config.borrow().acknowledgement.clone();
        let serving = async {
            if let Err(error) = serve(&context).await {
                tracing::warn!(error = format!("{error:#}"), "no backup can read the files of this member");
            }
            tokio::time::sleep(PAUSE).await;
        };
        tokio::select! {
            () = serving => {}
            _ = config.wait_for(|it| !is_wanted(it) || it.acknowledgement != certificates) => {}
        }
    }
}

async fn serve(context: &Context) -> anyhow::Result<()> {
    let installation = context.archiving.installation.as_ref().context("this pod has no pgBackRest")?;
    let (config, identity) = (&context.config, context.cluster_config.peer_identity().await?);
    let peers = names::peer_common_name(&config.cluster, &config.namespace);
    let (directory, address) =
        (context.archiving.directory.join("server"), (config.pod_ip, ports::BACKUP).into());
    let status = installation.serve(&directory, address, &identity, pki::shorten_common_name(&peers)).await?;
    anyhow::bail!("the server of pgBackRest has ended: {status}")
}

/// The standby for the next backup: the last one by name of those that stream, if the spec asks for one. A
/// standby in whose files an earlier backup has found damage is left out.
pub(super) fn choose(context: &Context, earlier: &[StoredBackup]) -> Option<MemberName> {
    let mut streaming = context.channel.heard().into_iter().filter(|(name, peer)| {
        let is_damaged =
            StoredBackup::sources_of_damage(earlier).any(|it| it.standby.as_ref() == Some(&name.0));
        let said = &peer.announcement;
        let follows = said.condition == Condition::Standby && said.streams_from == Some(context.member());
        follows && !is_damaged && !said.terminating && clock::now().since(peer.heard_at) < SILENT
    });
    streaming.next_back().map(|(name, _)| name).filter(|_| is_wanted(&context.cluster_config.get()))
}

pub(super) async fn server_of(context: &Context, standby: &MemberName) -> anyhow::Result<Remote> {
    let identity = context.cluster_config.peer_identity().await?;
    Ok(Remote { host: context.config.host_of(standby), port: ports::BACKUP, identity })
}
