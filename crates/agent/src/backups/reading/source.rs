//! The repository that a restore reads, and the retries with which the restore outlasts a failing store.
//!
//! pgBackRest's errors do not tell reliably whether a file is damaged or the store is away. So after a
//! failure, the repository is asked for its list of backups. A failure counts against the file only if that
//! works.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::Context as _;
use api::{MemberSettings, Repository};
use backup::{Info, PgBackRest};
use ha::{Instant, Timeline};
use jiff::Timestamp;

use super::lineage::{EarlierDirectory, Lineage};
use crate::backups::{BackupContext, open};
use crate::member::act_progress::ActProgress;

pub(crate) const SUBDIRECTORY: &str = "restore";
/// An operation is given up after this many failures in a row without progress, while the store answers.
const MAX_FAILURES: u32 = 4;
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// After this time without progress, the repository is asked whether it still answers.
const STALL_NOTICED_AFTER: Duration = Duration::from_secs(15);
/// A store that is away for longer is reported as a problem. The restore still waits for it.
const TOLERATED_OUTAGE: Duration = Duration::from_secs(600);

/// The directory of the original cluster in a repository, and the earlier ones that the restore needs.
pub(crate) struct Source<'a> {
    context: &'a BackupContext,
    progress: &'a ActProgress,
    spec: &'a Repository,
    cluster: String,
    as_of: Option<Timestamp>,
    pub(crate) repository: PgBackRest,
    /// The oldest comes first.
    earlier: Vec<EarlierDirectory>,
}

/// The failures of one operation.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    failures: u32,
    advanced_at: Option<Instant>,
}

/// The repository that `bootstrap.restore` names.
pub(crate) fn repository(wanted: &MemberSettings) -> anyhow::Result<&Repository> {
    let backup = wanted.backup.as_ref().context("spec.backup is missing")?;
    let name = wanted.restore.as_ref().and_then(|restore| restore.repository.as_ref());
    let name = name.context("bootstrap.restore names no repository")?;
    let repository = backup.repositories.iter().find(|repository| repository.name == *name);
    repository.with_context(|| format!("spec.backup has no repository {name}"))
}

impl<'a> Source<'a> {
    pub(crate) async fn open(
        context: &'a BackupContext,
        progress: &'a ActProgress,
        spec: &'a Repository,
        cluster: &str,
        as_of: Option<Timestamp>,
    ) -> anyhow::Result<Self> {
        let repository = open(context, spec, Some(cluster), SUBDIRECTORY).await?.as_of(as_of);
        Ok(Self {
            context,
            progress,
            spec,
            cluster: cluster.to_owned(),
            as_of,
            repository,
            earlier: Vec::new(),
        })
    }

    /// Adds the directories from before takeovers, the newest first, until [`Self::info`] `suffices`. Returns
    /// that list.
    pub(crate) async fn reach_back(&mut self, suffices: impl Fn(&Info) -> bool) -> anyhow::Result<Info> {
        let own = self.repository.info().await?;
        let root = open(self.context, self.spec, None, SUBDIRECTORY).await?.as_of(self.as_of);
        let mut lineage = Lineage::new(root, &self.cluster);
        while !suffices(&self.with_earlier_backups(own.clone())) {
            let previous = lineage.read_previous().await;
            let previous = previous.context("the backups from before a site's takeover cannot be read")?;
            let Some(previous) = previous else { break };
            self.earlier.insert(0, previous);
        }
        Ok(self.with_earlier_backups(own))
    }

    /// The archive of the newest directory, with the backups of all.
    pub(crate) async fn info(&self) -> Result<Info, backup::Error> {
        Ok(self.with_earlier_backups(self.repository.info().await?))
    }

    fn with_earlier_backups(&self, own: Info) -> Info {
        let earlier = self.earlier.iter().flat_map(|it| it.info.backup.iter().cloned());
        Info { backup: earlier.chain(own.backup).collect(), archive: own.archive }
    }

    /// The earlier directory in which the history has this timeline. A takeover always begins a timeline.
    pub(crate) fn earlier_with(&self, timeline: Timeline) -> Option<&EarlierDirectory> {
        self.earlier.iter().find(|it| timeline <= it.fork.timeline)
    }

    /// The only directory to ask for this file of the archive. In another, that name may hold abandoned WAL.
    pub(crate) fn directory_of(&self, file: &str) -> &PgBackRest {
        let earlier = Timeline::of_wal_file(file).and_then(|timeline| self.earlier_with(timeline));
        earlier.map_or(&self.repository, |it| &it.repository)
    }

    pub(crate) fn oldest_directory(&self) -> &PgBackRest {
        self.earlier.first().map_or(&self.repository, |it| &it.repository)
    }

    /// The last archived segment of each of these timelines. All that a replaced site has archived after its
    /// fork counts for the timeline of that fork.
    pub(crate) async fn last_segments(
        &self,
        info: &Info,
        timelines: RangeInclusive<u32>,
    ) -> Result<BTreeMap<u32, String>, backup::Error> {
        let mut found = self.repository.last_segments(info, timelines.clone()).await?;
        for earlier in &self.earlier {
            let listed =
                earlier.repository.last_segments(&earlier.info, *timelines.start()..=u32::MAX).await?;
            for (timeline, segment) in listed {
                let last = found.entry(timeline.min(earlier.fork.timeline.0)).or_default();
                if segment > *last {
                    *last = segment;
                }
            }
        }
        found.retain(|timeline, _| timelines.contains(timeline));
        Ok(found)
    }

    /// Returns when the operation that failed with `error` should be tried again, however long the store is
    /// away. Fails with that error if the store answers and the operation keeps failing.
    pub(crate) async fn prepare_retry(
        &self,
        retries: &mut Retries,
        error: anyhow::Error,
    ) -> anyhow::Result<()> {
        tracing::warn!(error = format!("{error:#}"), "reading from the repository has failed");
        let advanced_at = self.progress.advanced_at();
        let has_advanced = std::mem::replace(&mut retries.advanced_at, advanced_at) != advanced_at;
        let (_, was_away) = self.await_info().await;
        self.progress.forget_obstacle();
        retries.failures = if was_away || has_advanced { 1 } else { retries.failures + 1 };
        if retries.failures >= MAX_FAILURES {
            return Err(error);
        }
        tokio::time::sleep(RETRY_PAUSE * retries.failures).await;
        Ok(())
    }

    /// Reports a store that is away while a copy runs, because pgBackRest retries for minutes before it
    /// fails.
    pub(crate) async fn explain_stalls(&self) -> std::convert::Infallible {
        loop {
            let before = self.progress.advanced_at();
            tokio::time::sleep(STALL_NOTICED_AFTER).await;
            if self.progress.advanced_at() == before {
                self.await_info().await;
            }
        }
    }

    /// Reads the repository's contents as soon as the store answers. Also returns whether it had to wait.
    pub(crate) async fn await_info(&self) -> (Info, bool) {
        let (progress, mut was_away) = (&self.progress, false);
        loop {
            let error = match self.info().await {
                Ok(info) if !info.backup.is_empty() => {
                    if was_away {
                        progress.forget_obstacle();
                    }
                    return (info, was_away);
                }
                Ok(_) => anyhow::anyhow!("it no longer lists any backup"),
                Err(error) => error.into(),
            };
            was_away = true;
            let why =
                format!("the restore goes on where it is once the repository can be read again: {error:#}");
            progress.note_obstacle(why, TOLERATED_OUTAGE);
            tokio::time::sleep(RETRY_PAUSE).await;
            // Write the configuration again, because the keys of the store may have been replaced.
            if let Err(error) = open(self.context, self.spec, Some(&self.cluster), SUBDIRECTORY).await {
                tracing::warn!(error = format!("{error:#}"), "cannot read the repository's Secrets again");
            }
        }
    }

    /// Copies a file of the archive to `to`. Returns false if the archive lacks it, and fails if it is
    /// unreadable.
    pub(crate) async fn fetch(&self, file: &str, to: &std::path::Path) -> anyhow::Result<bool> {
        let data = self.context.server.layout.data();
        self.read_through_outages(|| self.directory_of(file).fetch_to(file, &data, to)).await
    }

    /// Repeats `read` for as long as [`Self::prepare_retry`] allows.
    pub(crate) async fn read_through_outages<T, F>(&self, read: impl Fn() -> F) -> anyhow::Result<T>
    where
        F: Future<Output = Result<T, backup::Error>>,
    {
        let mut retries = Retries::default();
        loop {
            match read().await {
                Ok(found) => return Ok(found),
                Err(error) => self.prepare_retry(&mut retries, error.into()).await?,
            }
        }
    }
}
