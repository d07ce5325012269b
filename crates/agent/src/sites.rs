//! Lets this member be a part of one of two sites (§13).
//!
//! Two kinds of work happen here. *Acts* change the copy or the promise, and run one at a time like all
//! others; [`run_step`] lists them. *Tasks* talk to the stores for as long as the settings name a site;
//! [`tasks`] lists them.
//!
//! Both write what they find into [`shared`]. Before each decision, [`view`] passes that on to the protocol.
//! After it, [`duties`] tells the tasks what to do.
//!
//! At a standby site, an agent writes the slices, labels and status as a leader would, because clients must
//! leave the old site even while the operator is down.

mod archive;
mod duties;
mod feed;
mod group;
mod last_wal;
mod listing;
mod promotion;
mod report;
mod restore;
mod shared;
mod status;
mod switchover;
mod tasks;
mod tenure;
mod view;

use ha::site::SiteStep;

pub(crate) use duties::{assign_duties, is_partner_switching};
pub(crate) use feed::without_feed;
use shared::config::SiteConfig;
pub(crate) use shared::{SiteContext, SiteFacts};
pub(crate) use tasks::start;
pub(crate) use tenure::prepare_opening;
pub(crate) use view::add_to_view;

/// Carries out an act that the protocol has ordered.
pub(crate) async fn run_step(context: &SiteContext, step: SiteStep) -> anyhow::Result<()> {
    match step {
        SiteStep::Resign(notices) => tenure::resign(context, notices).await,
        SiteStep::Join(start) => Box::pin(tenure::join(context, *start)).await,
        SiteStep::Restore(start) => Box::pin(restore::restore_copy(context, *start)).await,
        SiteStep::InstallStaged => Box::pin(restore::staging::install(context)).await,
        SiteStep::ArchiveLastWal(end) => last_wal::archive_for_switchover(context, end).await,
        SiteStep::Rescue(end) => last_wal::rescue(context, end).await.inspect_err(|_| {
            context.site.update(|facts| facts.rescue_failed_at = Some(crate::clock::now()));
        }),
    }
}
