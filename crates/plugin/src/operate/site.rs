//! `site switchover` and `site promote`.

mod promotion;

use anyhow::{Context as _, Result, ensure};
use api::PostgresCluster;
use api::requests::Request as _;
use api::site::{SiteRole, SiteState, SiteStatus, SiteSwitchover};
use kube::ResourceExt as _;

use super::follow::{Progress, StallWatch};
use super::requests::{current_epoch, make_way, progress, send_and_follow};
use crate::connection::Connection;
use crate::outcome::Outcome;
use crate::{cli, terminal};

pub(crate) async fn run(connection: &Connection, command: &cli::Site) -> Result<Outcome> {
    match command {
        cli::Site::Switchover(arguments) => switch_over(connection, arguments).await,
        cli::Site::Promote(arguments) => promotion::promote(connection, arguments).await,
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

/// Prints what a user should know before the sites change their roles.
fn print_briefing(site: &SiteStatus) {
    terminal::note(&site.message);
    if !site.unread_repositories.is_empty() {
        let names = site.unread_repositories.join(", ");
        terminal::warn(&format!("this site cannot read what its partner reports in: {names}"));
    }
    for message in site.conflict.iter().chain(site.warnings.iter().map(|warning| &warning.message)) {
        terminal::warn(message);
    }
}

async fn switch_over(connection: &Connection, arguments: &cli::Operation) -> Result<Outcome> {
    let cluster = connection.cluster(&arguments.cluster).await?;
    let site = site_of(&cluster.object)?;
    ensure!(site.role == SiteRole::Active, "this is the standby site; run the command at the active one");
    let epoch = current_epoch(&cluster.object)?;
    print_briefing(site);
    if site.state != SiteState::Current {
        terminal::note("the switchover is refused unless the partner is current soon");
    }
    let request = SiteSwitchover { cluster_uid: site.cluster_uid.clone(), epoch };
    make_way(&cluster, &request).await?;
    let text = request.write();
    let mut stall = StallWatch::default();
    let check = |now: &PostgresCluster| stall.check(progress::<SiteSwitchover>(now, &text, await_partner));
    send_and_follow(&cluster, "the switchover", &request, arguments.waiting, check).await
}

/// Ends a switchover only with the partner's report, because nothing else shows that its primary runs.
fn await_partner(cluster: &PostgresCluster) -> Progress {
    let Some(site) = cluster.site_status().filter(|site| site.role == SiteRole::Standby) else {
        return Progress::Unseen;
    };
    match SiteSwitchover::status(cluster) {
        Some(answer) if site.state == SiteState::Current => Progress::Done(answer.message.clone()),
        _ => Progress::Running(site.message.clone()),
    }
}
