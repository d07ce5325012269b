//! Keeps this site's notice and its report in one store, while this member is the reporter.

use std::time::Duration;

use ha::Instant;
use tokio::time::sleep;

use super::{HURRIED_INTERVAL, LOOK_INTERVAL, STATUS, StoreAccess, StoreLink, TICK, is_due};
use crate::clock;
use crate::sites::archive::Store;
use crate::sites::group::folder::Folder;
use crate::sites::group::site_report::Standing;
use crate::sites::group::{folder_name, notice_name};
use crate::sites::report;
use crate::sites::shared::Duties;

const REPORT_INTERVAL: Duration = Duration::from_secs(15);

struct SitePublisher<'a> {
    link: StoreLink<'a>,
    store: Store,
    /// When the store accepted the last report, and what that said. `None` makes the next one due.
    reported: Option<(Instant, Standing)>,
}

pub(super) async fn keep_publishing(link: StoreLink<'_>) {
    let store = Store::new(link.spec.clone(), "publish");
    let mut publisher = SitePublisher { link, store, reported: None };
    let mut changes = link.context.site.duties.subscribe();
    let mut promises = link.context.promise.subscribe();
    loop {
        let duties = *changes.borrow_and_update();
        note_gap(link);
        let outcome = link.report_silence(StoreAccess::Write, publisher.write_due(duties)).await;
        link.set_error(StoreAccess::Write, outcome.as_ref().err().map(|error| format!("{error:#}")));
        // After a failure, or with a key that may be wrong, the next write reads the Secrets again.
        let doubts_key = link.facts_show(|facts| {
            facts.listing.as_ref().is_some_and(|it| !it.folders.values().all(Folder::is_sound))
        });
        publisher.store.is_failing = outcome.is_err() || doubts_key;
        if outcome.is_err() {
            sleep(if duties.hurries { HURRIED_INTERVAL } else { LOOK_INTERVAL }).await;
        }
        tokio::select! {
            () = sleep(TICK) => {}
            _ = changes.changed() => {}
            _ = promises.changed() => {}
        }
    }
}

/// Remembers where the store's last gap ends. The archiver forgets a gap with the next backup, but the
/// standby site stays behind it until it has restored that backup.
fn note_gap(link: StoreLink<'_>) {
    let context = link.context;
    let gap_end = if context.is_standby_site() {
        None
    } else {
        let Some(gap) = context.backups.archiving.gaps().get(&link.spec.name).cloned() else { return };
        context.server.known_segment_size.get().and_then(|size| {
            let (_, number) = size.parse_file_name(&gap.last_segment)?;
            Some(size.start_of(number + 1))
        })
    };
    if link.facts_show(|facts| facts.gap_end != gap_end) {
        link.update(|facts| facts.gap_end = gap_end);
    }
}

impl SitePublisher<'_> {
    async fn write_due(&mut self, duties: Duties) -> anyhow::Result<()> {
        // The first look shows whether the notice is there. A store that cannot be read may still take it.
        let has_looked = self.link.facts_show(|facts| facts.listing.is_some() || facts.read_error.is_some());
        let Some(folder) = self.own_folder().filter(|_| duties.is_reporter && has_looked) else {
            return Ok(());
        };
        let notice = self.write_missing_notice(&folder).await;
        notice.and(self.write_report(&folder, duties).await)
    }

    /// Returns `None` without a settled data directory, because pgBackRest writes only beside one.
    fn own_folder(&self) -> Option<String> {
        let context = self.link.context;
        let promise = context.promise.get();
        let is_settled = promise.has_whole_copy() && context.upgrade.state().converted.is_none();
        promise.tenure().filter(|_| is_settled).map(|copy| folder_name(&promise.cluster_uid, copy.major))
    }

    /// Writes only from the record on the volume, because a lost Lease is restored from that.
    async fn write_missing_notice(&mut self, folder: &str) -> anyhow::Result<()> {
        let Some(site) = self.link.context.promise.get().last_record.and_then(|record| record.site) else {
            return Ok(());
        };
        let notices = site.notices;
        let tenure = &notices.start.tenure;
        let is_ours = folder_name(&tenure.cluster_uid, tenure.major) == folder;
        if !is_ours || self.link.facts_show(|facts| facts.has_notice(&notices)) {
            return Ok(());
        }
        let name = notice_name(&notices);
        self.write_file(folder, &name, serde_json::to_string(&notices)?).await?;
        tracing::info!(repository = self.store.name(), notice = name, "told the partner site");
        self.link.update(|facts| facts.written_notice = Some((clock::now(), notices)));
        // A reader that takes this folder for quiet lists it only after a new report.
        self.reported = None;
        Ok(())
    }

    async fn write_report(&mut self, folder: &str, duties: Duties) -> anyhow::Result<()> {
        let Some(report) = report::compose(self.link.context, self.link.config) else { return Ok(()) };
        let is_current = self.reported.as_ref().is_some_and(|(at, standing)| {
            *standing == report.standing && !is_due(*at, REPORT_INTERVAL, duties)
        });
        if is_current {
            return Ok(());
        }
        let began = clock::now();
        self.reported = None;
        self.write_file(folder, STATUS, serde_json::to_string(&report)?).await?;
        self.reported = Some((clock::now(), report.standing));
        self.link.update(|facts| facts.reported_at = Some(began));
        Ok(())
    }

    async fn write_file(&mut self, folder: &str, name: &str, content: String) -> anyhow::Result<()> {
        let root = self.store.open(&self.link.context.backups).await?;
        Ok(root.write_site_file(&self.link.config.group, folder, name, content).await?)
    }
}
