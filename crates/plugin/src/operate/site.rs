//! `site switchover` and `site promote`.

use anyhow::{Context as _, Result, ensure};
use api::PostgresCluster;
use api::requests::Request as _;
use api::site::{SitePromote, SiteRole, SiteState, SiteStatus, SiteSwitchover};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt as _;

use super::follow::Progress;
use super::requests::{current_epoch, new_leader, run_request};
use crate::connection::Connection;
use crate::outcome::Outcome;
use crate::{cli, terminal};

pub(crate) async fn run(connection: &Connection, command: &cli::Site) -> Result<Outcome> {
    match command {
        cli::Site::Switchover(arguments) => switch_over(connection, arguments).await,
        cli::Site::Promote(arguments) => promote(connection, arguments).await,
    }
}

fn site_of(cluster: &PostgresCluster) -> Result<&SiteStatus> {
    let name = cluster.name_any();
    let site = cluster
        .site_status()
        .with_context(|| format!("{name} reports no site; see docs/standby-sites.md for spec.site"))?;
    ensure!(site.role != SiteRole::Joining, "{name} has not joined its group: {}", site.message);
    Ok(site)
}

async fn switch_over(connection: &Connection, arguments: &cli::Operation) -> Result<Outcome> {
    let cluster = connection.cluster(&arguments.cluster).await?;
    let site = site_of(&cluster.object)?;
    ensure!(site.role == SiteRole::Active, "this is the standby site; run the command at the active one");
    if site.state != SiteState::Current {
        terminal::note(&format!("the switchover is refused unless this ends soon: {}", site.message));
    }
    let request =
        SiteSwitchover { cluster_uid: site.cluster_uid.clone(), epoch: current_epoch(&cluster.object)? };
    // Only the partner's report shows that its primary runs.
    let done = |it: &PostgresCluster| match (
        it.site_status().filter(|_| it.is_standby_site()),
        SiteSwitchover::status(it),
    ) {
        (Some(site), Some(answer)) if site.state == SiteState::Current => {
            Progress::Done(answer.message.clone())
        }
        (Some(site), _) => Progress::Running(site.message.clone()),
        (None, _) => Progress::Unseen,
    };
    run_request(&cluster, "the switchover", &request, arguments.waiting, done).await
}

async fn promote(connection: &Connection, arguments: &cli::SitePromote) -> Result<Outcome> {
    let cli::SitePromote { allow_data_loss, stop_partner, ref confirmed } = *arguments;
    let cluster = connection.cluster(&confirmed.operation.cluster).await?;
    let site = site_of(&cluster.object)?;
    ensure!(site.role == SiteRole::Standby, "this site is active already");
    let epoch = current_epoch(&cluster.object)?;
    let shown = |time: &Option<Time>| {
        time.as_ref().map_or_else(|| "an unknown time".to_owned(), |it| format!("{:.0}", it.0))
    };
    terminal::note(&format!(
        "the last commit that this site has replayed is from {}, and the partner last reported at {}; later commits are lost unless they are archived",
        shown(&site.last_replayed_commit),
        shown(&site.partner_reported_at)
    ));
    terminal::note("keep clients away from the partner: it accepts writes until it reads of this promotion");
    if !confirmed.yes {
        let name = cluster.object.name_any();
        terminal::confirm(&format!("This makes {name} in {} the active site.", cluster.namespace()), &name)?;
    }
    let request = SitePromote {
        cluster_uid: site.cluster_uid.clone(),
        epoch,
        allow_data_loss,
        stop_partner,
        skip_wait: false,
    };
    run_request(&cluster, "the promotion", &request, confirmed.operation.waiting, |it| new_leader(it, epoch))
        .await
}
