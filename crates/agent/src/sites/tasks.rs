//! Runs the permanent tasks of a site. Unlike acts, they run side by side, so no store holds up a decision.

use std::sync::Arc;

use ha::site::Feed;
use tokio::task::JoinSet;

use super::group::Group;
use super::{SiteConfig, SiteContext, archive, feed, listing, promotion, report, restore, switchover};

pub(crate) async fn start(context: &Arc<SiteContext>) {
    let served_lately = report::has_served_lately(&context.server.layout).await;
    context.site.update(|facts| facts.served_lately = served_lately);
    tokio::spawn(supervise_tasks(Arc::clone(context)));
}

/// Keeps the tasks running while the settings name a site.
async fn supervise_tasks(context: Arc<SiteContext>) {
    let mut changes = context.cluster_config.subscribe();
    loop {
        let wanted = SiteConfig::of(&changes.borrow_and_update()).map(Arc::new);
        // A listing of other stores or of another group must not count as an answer of the new ones.
        context.site.update(|facts| {
            facts.group = wanted.as_deref().map_or_default(Group::new);
            facts.feed = Feed::Idle;
        });
        let mut tasks = wanted.as_ref().map_or_default(|config| spawn_tasks(&context, config));
        if changes.wait_for(|config| SiteConfig::of(config).as_ref() != wanted.as_deref()).await.is_err() {
            return;
        }
        tasks.shutdown().await;
    }
}

fn spawn_tasks(context: &Arc<SiteContext>, config: &Arc<SiteConfig>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for store in &config.stores {
        tasks.spawn(listing::keep_exchanging(Arc::clone(context), Arc::clone(config), store.clone()));
    }
    tasks.spawn(feed::keep_feeding(Arc::clone(context), Arc::clone(config)));
    tasks.spawn(archive::surveys::keep_surveying(Arc::clone(context), Arc::clone(config)));
    tasks.spawn(restore::staging::stage_when_asked(Arc::clone(context), Arc::clone(config)));
    tasks.spawn(promotion::watch_replay(Arc::clone(context)));
    tasks.spawn(switchover::prepare_when_asked(Arc::clone(context), Arc::clone(config)));
    tasks.spawn(report::keep_reporting(Arc::clone(context), Arc::clone(config)));
    tasks
}
