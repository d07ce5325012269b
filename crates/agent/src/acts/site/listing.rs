//! Reads the group's files in one store, and writes those of this site. No store delays another.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::Repository;
use backup::{PgBackRest, SiteFile};
use futures::future::join_all;
use ha::Instant;
use ha::site::Notices;

use super::SiteConfig;
use super::archive::Store;
use super::duties::Duties;
use super::group::Listing;
use super::report::{self, SiteReport, Standing};
use crate::acts::context::Context;
use crate::clock;

const LIST_INTERVAL: Duration = Duration::from_secs(5);
const REPORT_INTERVAL: Duration = Duration::from_secs(15);
pub(super) const HURRIED_INTERVAL: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(250);
const STATUS: &str = "status";

struct Exchange<'a> {
    context: &'a Context,
    group: &'a str,
    store: Store,
    listed_at: Option<Instant>,
    read: BTreeMap<SiteFile, String>,
    /// The folder and the name of each file that the store is known to have.
    present: Vec<(String, String)>,
    reported: Option<(Instant, Standing)>,
}

pub(super) async fn keep_exchanging(context: Arc<Context>, config: Arc<SiteConfig>, spec: Repository) {
    let (name, store) = (spec.name.clone(), Store::new(spec, "site"));
    let mut exchange = Exchange {
        context: &context,
        group: &config.group,
        store,
        listed_at: None,
        read: BTreeMap::new(),
        present: Vec::new(),
        reported: None,
    };
    let (mut duties, mut promises, mut last_error) =
        (context.site.duties.subscribe(), context.promise.subscribe(), None);
    loop {
        let now = *duties.borrow_and_update();
        let error = Box::pin(exchange.run_due(&config, now)).await.err().map(|error| format!("{error:#}"));
        if error != last_error {
            tracing::info!(repository = name, error, "the access to the files of the sites has changed");
            context
                .site
                .update(|facts| facts.group.stores.entry(name.clone()).or_default().error.clone_from(&error));
            last_error = error;
        }
        if last_error.is_some() {
            exchange.store.is_failing = true;
            tokio::time::sleep(if now.hurries { HURRIED_INTERVAL } else { LIST_INTERVAL }).await;
        }
        tokio::select! {
            () = tokio::time::sleep(TICK) => {}
            _ = duties.changed() => {}
            _ = promises.changed() => {}
        }
    }
}

/// Names sort as the notices of one folder rank.
fn file_name(notices: &Notices) -> String {
    format!("{:05}-{}", notices.start.tenure.number, if notices.end.is_some() { "ended" } else { "begun" })
}

impl Exchange<'_> {
    async fn run_due(&mut self, config: &SiteConfig, duties: Duties) -> anyhow::Result<()> {
        let is_due = |last: Instant, usual| {
            clock::now().since(last) >= if duties.hurries { HURRIED_INTERVAL } else { usual }
        };
        let has_listed = self.listed_at.is_some();
        // A store that refuses writes must still be read.
        let written = if duties.is_reporter && has_listed { self.write_notices().await } else { Ok(()) };
        if self.listed_at.is_none_or(|at| {
            Some(at) < duties.orders.list_after || (duties.polls && is_due(at, LIST_INTERVAL))
        }) {
            self.list().await?;
        }
        written?;
        let report = duties.is_reporter.then(|| report::compose(self.context, config)).flatten();
        if let Some(report) = report.filter(|new| {
            self.reported
                .as_ref()
                .is_none_or(|(at, old)| *old != new.standing || is_due(*at, REPORT_INTERVAL))
        }) && let Some(folder) = self.own_folder()
        {
            self.write(&folder, STATUS, &report).await?;
            self.reported = Some((clock::now(), report.standing));
        }
        Ok(())
    }

    /// pgBackRest writes only beside a data directory.
    fn own_folder(&self) -> Option<String> {
        let promise = self.context.promise.get();
        let is_settled = promise.has_whole_copy() && self.context.upgrade.get().converted.is_none();
        promise.tenure().filter(|_| is_settled).map(|copy| format!("{}-{}", promise.cluster_uid, copy.major))
    }

    /// Only a record on the volume counts, because a lost Lease is restored from those.
    async fn write_notices(&mut self) -> anyhow::Result<()> {
        let Some(site) = self.context.promise.get().last_record.and_then(|record| record.site) else {
            return Ok(());
        };
        let tenure = &site.notices.start.tenure;
        let file = (format!("{}-{}", tenure.cluster_uid, tenure.major), file_name(&site.notices));
        if self.own_folder().as_ref() == Some(&file.0) && !self.present.contains(&file) {
            self.write(&file.0, &file.1, &site.notices).await?;
            tracing::info!(repository = self.store.name(), notice = file.1, "told the partner site");
            self.present.push(file);
            self.listed_at = self.listed_at.filter(|_| !site.progress.is_unconfirmed());
        }
        Ok(())
    }

    async fn write(
        &mut self,
        folder: &str,
        name: &str,
        content: &(impl serde::Serialize + Sync),
    ) -> anyhow::Result<()> {
        let root = self.store.open(&self.context.backups).await?;
        Ok(root.write_site_file(self.group, folder, name, serde_json::to_string(content)?).await?)
    }

    async fn list(&mut self) -> anyhow::Result<()> {
        let (began, root) = (clock::now(), self.store.open(&self.context.backups).await?);
        let files = root.list_site_files(self.group).await?;
        self.present = files.iter().map(|file| (file.folder.clone(), file.name.clone())).collect();
        let mut listing = Listing { began, is_empty: files.is_empty(), ..Listing::default() };
        if listing.is_empty {
            listing.other_groups = root.list_groups().await?;
        }
        let own = self.own_folder();
        let wanted =
            files.into_iter().filter(|file| file.name != STATUS || own.as_ref() != Some(&file.folder));
        // Later names replace earlier ones.
        let newest: BTreeMap<_, _> =
            wanted.map(|file| ((file.folder.clone(), file.name == STATUS), file)).collect();
        let contents = join_all(newest.values().map(|file| self.read_file(&root, file))).await;
        self.read.clear();
        let mut outcome = Ok(());
        for (file, content) in newest.into_values().zip(contents) {
            let added =
                content.map_err(Into::into).and_then(|content| self.add_file(&mut listing, file, content));
            outcome = outcome.and(added);
        }
        listing.is_partial = outcome.is_err();
        // A corrected key is read with the next listing.
        self.store.is_failing = !listing.unsigned.is_empty();
        self.listed_at = outcome.is_ok().then_some(began).or(self.listed_at);
        self.context.site.update(|facts| {
            facts.group.stores.entry(self.store.name().to_owned()).or_default().listing = Some(listing);
        });
        outcome
    }

    fn add_file(
        &mut self,
        listing: &mut Listing,
        file: SiteFile,
        content: Option<String>,
    ) -> anyhow::Result<()> {
        let Some(content) = content else {
            listing.unsigned.insert(file.folder);
            return Ok(());
        };
        let unreadable =
            || format!("the file {} in {} is of a newer agent; upgrade this site", file.name, file.folder);
        if file.name == STATUS {
            listing.reports.push(serde_json::from_str::<SiteReport>(&content).with_context(unreadable)?);
        } else {
            listing
                .notices
                .insert(file.folder.clone(), serde_json::from_str(&content).with_context(unreadable)?);
        }
        self.read.insert(file, content);
        Ok(())
    }

    async fn read_file(&self, root: &PgBackRest, file: &SiteFile) -> Result<Option<String>, backup::Error> {
        match self.read.get(file) {
            Some(known) => Ok(Some(known.clone())),
            None => root.read_site_file(self.group, file).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{assert_kept, files_below, read};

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
                assert_kept::<report::SiteReport>(&sample, content);
            } else {
                assert_eq!(file_name(&assert_kept(&sample, content)), name);
            }
        }
    }
}
