//! Lets this member be a part of one of two sites (§13).
//!
//! The main loop gives [`duties`] to the tasks, and takes their [`SiteFacts`] into its view. Without `spec.site`,
//! no task runs.

mod archive;
mod duties;
mod feed;
mod group;
mod last_wal;
mod listing;
mod promotion;
mod report;
mod restore;
mod status;
mod switchover;
mod tenure;
mod view;

use std::sync::Arc;

use api::site::{Site, SiteOrder};
use api::{Capability, MemberSettings, Repository};
use ha::site::{Feed, Preparation, Rescued, SiteRequest, SiteRequestKind, SiteStep, SiteView};
use ha::{Epoch, Instant, Position, Postgres, Timeline, View};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use super::act_progress::ActProgress;
use super::context::Context;
use crate::configuration::cluster_config::ClusterConfig;
use duties::Duties;
pub(crate) use duties::{assign_duties, is_partner_switching, is_reporter};
pub(super) use feed::without_feed;
use group::Group;
use report::Measurements;
pub(super) use tenure::prepare_opening;

#[derive(Default)]
pub(crate) struct SharedSite {
    facts: watch::Sender<SiteFacts>,
    duties: watch::Sender<Duties>,
    measurements: watch::Sender<Measurements>,
    /// Held while WAL is added to `pg_wal`, and while its end is measured or relied on.
    wal: Arc<Mutex<()>>,
    /// Held while a backup is restored, and while a staged copy is installed or removed.
    restoring: Mutex<()>,
    staging_progress: ActProgress,
    shown_progress: watch::Sender<Option<promotion::status::ShownProgress>>,
}

/// What the tasks and acts have found. [`SiteView`] explains most fields.
#[derive(Default)]
pub(crate) struct SiteFacts {
    group: Group,
    served_lately: bool,
    checks: report::TakeoverChecks,
    directories: report::DirectoryListings,
    feed: Feed,
    feed_error: Option<String>,
    /// The run of PostgreSQL that cannot replay what it is fed.
    run_to_end: Option<u64>,
    forks: Option<(Timeline, Vec<Position>)>,
    fed: Option<feed::FeedProgress>,
    surveys: Option<archive::surveys::Surveys>,
    failed_backups: restore::choice::FailedBackups,
    staged: restore::staging::StagedCopy,
    /// The time that the copy has reached during a promotion, in seconds since 1970.
    replayed_until: Option<i64>,
    is_replay_stalled: bool,
    rescue_failed_at: Option<Instant>,
    preparation: Option<(Epoch, Preparation)>,
    last_wal: Option<(Position, String)>,
    rescued: Option<Rescued>,
}

impl SharedSite {
    pub(crate) fn subscribe(&self) -> watch::Receiver<SiteFacts> {
        self.facts.subscribe()
    }

    pub(super) fn needs_restart(&self, run: u64) -> bool {
        self.facts.borrow().run_to_end == Some(run)
    }

    /// Whether a takeover waits for this member's replay.
    pub(super) fn awaits_replay(&self) -> bool {
        self.duties.borrow().orders.unblocks_replay
    }

    fn update(&self, change: impl FnOnce(&mut SiteFacts)) {
        self.facts.send_modify(change);
    }
}

/// The tasks restart when this changes.
#[derive(PartialEq)]
struct SiteConfig {
    spec: Site,
    group: String,
    stores: Vec<Repository>,
    version: i32,
}

impl SiteConfig {
    fn of(config: &ClusterConfig) -> Option<Self> {
        let settings = config.settings.as_ref()?;
        let spec = settings.site.as_deref()?.clone();
        Some(Self {
            group: spec.group_of(&settings.cluster.namespace, &settings.cluster.name),
            stores: settings.backup.iter().flat_map(api::Backup::site_stores).cloned().collect(),
            version: settings.version,
            spec,
        })
    }
}

pub(super) fn is_standby_site(context: &Context) -> bool {
    context.protocol.last_known_record().is_some_and(|record| record.is_standby_site())
}

pub(crate) fn start(context: &Arc<Context>) {
    let served_lately = report::has_served_lately(&context.server.layout);
    context.site.update(|facts| facts.served_lately = served_lately);
    tokio::spawn(supervise_tasks(Arc::clone(context)));
}

async fn supervise_tasks(context: Arc<Context>) {
    let mut changes = context.cluster_config.subscribe();
    loop {
        let wanted = SiteConfig::of(&changes.borrow_and_update()).map(Arc::new);
        let mut tasks = JoinSet::new();
        context.site.update(|facts| {
            (facts.group, facts.feed) = (wanted.as_deref().map(Group::new).unwrap_or_default(), Feed::Idle);
        });
        if let Some(config) = &wanted {
            let (context, shared) = (|| Arc::clone(&context), || Arc::clone(config));
            for store in &config.stores {
                tasks.spawn(listing::keep_exchanging(context(), shared(), store.clone()));
            }
            tasks.spawn(feed::keep_feeding(context(), shared()));
            tasks.spawn(archive::surveys::keep_surveying(context(), shared()));
            tasks.spawn(restore::staging::stage_when_asked(context(), shared()));
            tasks.spawn(promotion::watch_replay(context()));
            tasks.spawn(switchover::prepare_when_asked(context(), shared()));
            tasks.spawn(report::keep_reporting(context(), shared()));
        }
        if changes.wait_for(|config| SiteConfig::of(config).as_ref() != wanted.as_deref()).await.is_err() {
            return;
        }
        tasks.shutdown().await;
    }
}

pub(crate) fn add_to_view(context: &Context, wanted: &MemberSettings, view: &mut View) {
    let Some(spec) = &wanted.site else { return };
    if let Postgres::Standby(standby) = &mut view.postgres {
        // The feed may have added WAL since the probe.
        standby.end = standby.end.filter(|end| context.server.facts.get().end == Some(*end));
    }
    let request = wanted.site_order.map(|order| match order {
        SiteOrder::Switchover { epoch } => (epoch, SiteRequestKind::Switchover),
        SiteOrder::Promote { epoch, stop_partner: false, .. } => (epoch, SiteRequestKind::Promote),
        SiteOrder::Promote { epoch, stop_partner: true, .. } => {
            (epoch, SiteRequestKind::PromoteAndStopPartner)
        }
    });
    let (facts, record) = (context.site.facts.borrow(), view.newest_record());
    let is_same_group = facts.group.name == spec.group_of(&wanted.cluster.namespace, &wanted.cluster.name);
    view.site = Some(Box::new(SiteView {
        name: spec.name.clone(),
        major: u16::try_from(wanted.version).unwrap_or_default(),
        creates_data: spec.creates_data,
        departure: wanted.site_removal.as_ref().map(|it| view::departure(it, &facts.group, record)),
        is_supported: wanted.oldest_agent.supports(Capability::Sites),
        request: request.map(|(epoch, kind)| SiteRequest { epoch: Epoch(epoch), kind }),
        group: record.filter(|_| is_same_group).map(|record| facts.group.view(record)).unwrap_or_default(),
        skips_wait: matches!(wanted.site_order, Some(SiteOrder::Promote { skip_wait: true, .. })),
        catch_up: promotion::view(context, &facts),
        staging: facts.staged.view(),
        served_lately: facts.served_lately,
        feed: facts.feed,
        forks: facts.forks.clone(),
        has_backup: record.is_some_and(|record| restore::has_backup(context, &facts, record)),
        preparation: facts.preparation.clone(),
        last_wal: facts.last_wal.clone(),
        rescued: facts.rescued.clone(),
    }));
}

pub(super) async fn run_step(context: &Context, step: SiteStep) -> anyhow::Result<()> {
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
