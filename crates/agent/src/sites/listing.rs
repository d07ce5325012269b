//! Reads the group's files in one store, and writes those of this site.
//!
//! No store delays another, and no write delays a read: a site whose store throttles writes must still learn
//! at once that it was replaced.

mod look;
mod publisher;

use std::sync::Arc;
use std::time::Duration;

use api::Repository;
use ha::Instant;
use tokio::time::{sleep, timeout};

use super::archive::Store;
use super::group::folder::Folder;
use super::group::{Listing, StoreFacts};
use super::shared::Duties;
use super::{SiteConfig, SiteContext};
use crate::clock;
use look::{Look, LookDepth};

const LOOK_INTERVAL: Duration = Duration::from_secs(5);
pub(super) const HURRIED_INTERVAL: Duration = Duration::from_secs(1);
/// A look that has failed is repeated this soon while a decision waits for it.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// A store counts as failing after this long without an answer. pgBackRest itself takes up to a minute.
const SILENCE: Duration = Duration::from_secs(10);
const TICK: Duration = Duration::from_millis(250);
const STATUS: &str = "status";

pub(super) async fn keep_exchanging(context: Arc<SiteContext>, config: Arc<SiteConfig>, spec: Repository) {
    let link = StoreLink { context: &context, config: &config, spec: &spec };
    tokio::join!(Box::pin(keep_looking(link)), Box::pin(publisher::keep_publishing(link)));
}

/// What the reader and the writer of one store share.
#[derive(Clone, Copy)]
struct StoreLink<'a> {
    context: &'a SiteContext,
    config: &'a SiteConfig,
    spec: &'a Repository,
}

#[derive(Debug, Clone, Copy)]
enum StoreAccess {
    Read,
    Write,
}

impl StoreLink<'_> {
    fn facts_show(self, holds: impl FnOnce(&StoreFacts) -> bool) -> bool {
        self.context.site.facts.borrow().group.stores.get(&self.spec.name).is_some_and(holds)
    }

    fn update(self, change: impl FnOnce(&mut StoreFacts)) {
        let name = self.spec.name.clone();
        self.context.site.update(|facts| change(facts.group.stores.entry(name).or_default()));
    }

    /// Awaits `work`, and meanwhile reports a store that does not answer. A slow answer still counts.
    async fn report_silence<T>(self, access: StoreAccess, work: impl Future<Output = T>) -> T {
        let mut work = Box::pin(work);
        if let Ok(outcome) = timeout(SILENCE, &mut work).await {
            return outcome;
        }
        if self.facts_show(|facts| access.error_in(facts).is_none()) {
            self.set_error(access, Some("it does not answer".to_owned()));
        }
        work.await
    }

    fn set_error(self, access: StoreAccess, error: Option<String>) {
        if self.facts_show(|facts| access.error_in(facts) == error.as_ref()) {
            return;
        }
        let repository = self.spec.name.as_str();
        tracing::info!(repository, ?access, error, "the access to the files of the sites has changed");
        self.update(|facts| match access {
            StoreAccess::Read => facts.read_error = error,
            StoreAccess::Write => facts.write_error = error,
        });
    }
}

impl StoreAccess {
    fn error_in(self, facts: &StoreFacts) -> Option<&String> {
        match self {
            Self::Read => facts.read_error.as_ref(),
            Self::Write => facts.write_error.as_ref(),
        }
    }
}

/// Whether work that last began at `last` must begin now, so that at most `usual` lies between the two.
fn is_due(last: Instant, usual: Duration, duties: Duties) -> bool {
    clock::now().since(last) >= if duties.hurries { HURRIED_INTERVAL } else { usual.saturating_sub(TICK) }
}

struct GroupReader<'a> {
    link: StoreLink<'a>,
    store: Store,
    listing: Listing,
    /// When the last look began, whether it succeeded or not.
    tried_at: Option<Instant>,
    /// When the last look began that has listed all folders.
    all_listed_at: Option<Instant>,
    swept_at: Instant,
}

async fn keep_looking(link: StoreLink<'_>) {
    let mut reader = GroupReader {
        link,
        store: Store::new(link.spec.clone(), "site"),
        listing: Listing::default(),
        tried_at: None,
        all_listed_at: None,
        swept_at: clock::now(),
    };
    let mut changes = link.context.site.duties.subscribe();
    loop {
        let duties = *changes.borrow_and_update();
        if let Some(depth) = reader.due_look(duties) {
            let outcome = link.report_silence(StoreAccess::Read, reader.look(depth)).await;
            if let Err(error) = outcome {
                reader.store.is_failing = true;
                link.set_error(StoreAccess::Read, Some(format!("{error:#}")));
            }
        }
        tokio::select! {
            () = sleep(TICK) => {}
            _ = changes.changed() => {}
        }
    }
}

impl GroupReader<'_> {
    fn due_look(&self, duties: Duties) -> Option<LookDepth> {
        let Some(tried_at) = self.tried_at.filter(|at| Some(*at) >= duties.orders.list_after) else {
            return Some(LookDepth::AllFolders);
        };
        let site = self.link.context.protocol.last_known_record().and_then(|record| record.site);
        let is_unconfirmed = site.is_some_and(|site| site.progress.is_unconfirmed());
        let has_failed = self.link.facts_show(|facts| facts.read_error.is_some());
        let has_written =
            self.link.facts_show(|facts| facts.written_notice.as_ref().is_some_and(|(at, _)| *at > tried_at));
        // The first clients wait for two looks that show our notice.
        let may_confirm = is_unconfirmed && !has_failed && (has_written || !self.listing.is_repeated);
        let is_awaited = self.all_listed_at < duties.orders.list_after;
        let interval = if is_awaited { RETRY_INTERVAL } else { LOOK_INTERVAL };
        let is_regular = (duties.polls || has_failed || is_awaited) && is_due(tried_at, interval, duties);
        let depth = if is_unconfirmed || is_awaited {
            LookDepth::AllFolders
        } else if clock::now().since(self.swept_at) >= SWEEP_INTERVAL {
            LookDepth::Sweep
        } else {
            LookDepth::LiveFolders
        };
        (may_confirm || is_regular).then_some(depth)
    }

    /// Publishes what it could read, also if that is not all. It fails if the store lists nothing.
    async fn look(&mut self, depth: LookDepth) -> anyhow::Result<()> {
        let StoreLink { context, config, .. } = self.link;
        let began = clock::now();
        self.tried_at = Some(began);
        let root = self.store.open(&context.backups).await?;
        let own_uid = context.promise.get().cluster_uid;
        let look =
            Look { root: &root, group: &config.group, own_uid: &own_uid, known: &self.listing, began, depth };
        let (listing, error) = look.read_group().await?;
        match depth {
            LookDepth::AllFolders if error.is_none() => self.all_listed_at = Some(began),
            LookDepth::Sweep => self.swept_at = began,
            LookDepth::AllFolders | LookDepth::LiveFolders => {}
        }
        // The next look then reads the Secrets again, and so finds a corrected key.
        self.store.is_failing = error.is_some() || !listing.folders.values().all(Folder::is_sound);
        self.listing = listing.clone();
        // A promotion that saw the new listing beside an old error would be refused.
        self.link.set_error(StoreAccess::Read, error);
        self.link.update(|facts| facts.listing = Some(listing));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{assert_kept, files_below, read};
    use crate::sites::group::notice_name;
    use crate::sites::group::site_report::SiteReport;

    #[test]
    fn released_notices_and_reports_are_read() {
        let mut samples = files_below("sites");
        samples.retain(|file| file.extension().is_some_and(|it| it == "json"));
        assert!(!samples.is_empty());
        for sample in samples {
            let signed: serde_json::Value = read(&sample);
            let content = signed["content"].as_str().unwrap();
            let name = sample.file_stem().unwrap().to_str().unwrap();
            if name == STATUS {
                assert_kept::<SiteReport>(&sample, content);
            } else {
                assert_eq!(notice_name(&assert_kept(&sample, content)), name);
            }
        }
    }
}
