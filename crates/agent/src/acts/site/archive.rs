//! Reads the WAL and the backups of a tenure and of its ancestors, from whichever store has them.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use api::Repository;
use backup::{BackupInfo, Info, PgBackRest};
use futures::future::join_all;
use ha::site::{StartNotice, Tenure};
use ha::{Position, Timeline};
use postgres::wal::SegmentSize;
use postgres::wal::timeline_history::{self, History};
use tokio::time::timeout;

use crate::backups::reading::read_ahead::ReadAhead;
use crate::backups::{BackupContext, open};

const PATIENCE: Duration = Duration::from_secs(10);
/// For a failing store while another works.
const SHORT_PATIENCE: Duration = Duration::from_secs(1);

pub(super) struct Store {
    spec: Repository,
    /// Each task has its own configuration and locks.
    task: &'static str,
    root: Option<PgBackRest>,
    reader: Option<(Tenure, ReadAhead)>,
    pub(super) is_failing: bool,
}

impl Store {
    pub(super) fn new(spec: Repository, task: &'static str) -> Self {
        Self { spec, task, root: None, reader: None, is_failing: false }
    }

    pub(super) fn name(&self) -> &str {
        &self.spec.name
    }

    /// Reads the Secrets again after a failure. Without the API server, the last ones stay in use.
    pub(super) async fn open(&mut self, context: &BackupContext) -> anyhow::Result<PgBackRest> {
        if let Some(root) = self.root.as_ref().filter(|_| !self.is_failing) {
            return Ok(root.clone());
        }
        match Box::pin(open(context, &self.spec, None, &format!("{}-{}", self.task, self.spec.name))).await {
            Ok(root) => Ok(self.root.insert(root).clone()),
            Err(error) => self.root.clone().ok_or(error),
        }
    }

    pub(super) async fn directory(
        &mut self,
        context: &BackupContext,
        tenure: &Tenure,
    ) -> anyhow::Result<PgBackRest> {
        Ok(self.open(context).await?.below(&tenure.directory().to_string()))
    }

    fn patience(&self, any_works: bool) -> Duration {
        if self.is_failing && any_works { SHORT_PATIENCE } else { PATIENCE }
    }
}

pub(super) struct TenureArchive<'a> {
    context: &'a BackupContext,
    pub(super) start: StartNotice,
    stores: Vec<Store>,
    /// The newest that any store has shown.
    pub(super) history: Option<History>,
    /// Why the last answer may lack what a store has.
    pub(super) error: Option<String>,
}

pub(super) enum Fetched {
    Segment,
    /// A download goes on in the background.
    NotYet,
    Nothing,
}

impl<'a> TenureArchive<'a> {
    pub(super) fn new(
        context: &'a BackupContext,
        stores: &[Repository],
        task: &'static str,
        start: StartNotice,
    ) -> Self {
        let stores = stores.iter().map(|spec| Store::new(spec.clone(), task)).collect();
        Self { context, start, stores, history: None, error: None }
    }

    fn any_works(&self) -> bool {
        self.stores.iter().any(|store| !store.is_failing)
    }

    /// Returns whether there is a newer history.
    pub(super) async fn refresh_history(&mut self) -> bool {
        let (context, start, any_works) = (self.context, &self.start, self.any_works());
        let known = self.history.as_ref().map(|history| history.timeline);
        let reads = self.stores.iter_mut().map(|store| async move {
            let read = timeout(store.patience(any_works), read_history(context, store, start, known)).await;
            let read = read.context("it does not answer").flatten();
            store.is_failing = read.is_err();
            read.with_context(|| format!("repository {}", store.name()))
        });
        let mut found = Vec::new();
        for read in join_all(reads).await {
            match read {
                Ok(history) => found.extend(history),
                Err(error) => self.error = Some(format!("{error:#}")),
            }
        }
        found.into_iter().max_by_key(|it| it.timeline).map(|newest| self.history = Some(newest)).is_some()
    }

    /// Copies a segment of the history to `to`. The archive must belong to the database in `data`.
    pub(super) async fn fetch(&mut self, number: u64, size: SegmentSize, data: &Path, to: &Path) -> Fetched {
        self.error = None;
        let Some(history) = &self.history else { return Fetched::Nothing };
        // An ancestor's site may have written on after the fork.
        let tenure = match self.start.ancestors.iter().find(|it| number < size.segment(it.fork.lsn)) {
            Some(ancestor) => &ancestor.tenure,
            None if self.start.fork().is_some_and(|fork| history.timeline <= fork.timeline) => {
                return Fetched::Nothing;
            }
            None => &self.start.tenure,
        };
        let (context, name, any_works) = (self.context, history.segment_name(number, size), self.any_works());
        self.stores.sort_by_key(|store| store.is_failing);
        let mut outcome = Fetched::Nothing;
        for store in &mut self.stores {
            let patience = store.patience(any_works);
            let fetching = async {
                let directory = store.directory(context, tenure).await?;
                let reader = match store.reader.take().filter(|(of, _)| of == tenure) {
                    Some(reader) => reader,
                    None => (
                        tenure.clone(),
                        ReadAhead::named(&format!("fetching-{}", store.name()), &directory, data, size)?,
                    ),
                };
                store.reader.insert(reader).1.fetch(&name, to).await
            };
            let fetched = timeout(patience, fetching).await;
            store.is_failing = !matches!(fetched, Ok(Ok(_)));
            if fetched.is_err() && patience == PATIENCE {
                outcome = Fetched::NotYet;
            }
            match fetched.context("it answers slowly or not at all").flatten() {
                Ok(true) => return Fetched::Segment,
                Ok(false) => {}
                Err(error) => self.error = Some(format!("repository {}: {error:#}", store.name())),
            }
        }
        outcome
    }

    /// The newest intact backup that the history continues, with its directory and its end.
    pub(super) async fn newest_backup(&mut self) -> Option<(PgBackRest, BackupInfo, Position)> {
        self.refresh_history().await;
        let (context, history) = (self.context, self.history.as_ref()?);
        let earlier = self.start.ancestors.iter().rev().map(|it| (it.tenure.clone(), Some(it.fork)));
        let tenures: Vec<_> = [(self.start.tenure.clone(), None)].into_iter().chain(earlier).collect();
        for (tenure, fork) in &tenures {
            let mut found = Vec::new();
            for store in &mut self.stores {
                if !store.is_failing
                    && let Ok(directory) = store.directory(context, tenure).await
                    && let Ok(info) = directory.info().await
                {
                    found.extend(
                        last_backup_in(&info, history, *fork)
                            .map(|(backup, end)| (directory, backup.clone(), end)),
                    );
                }
            }
            if !found.is_empty() {
                return found.into_iter().max_by_key(|(.., end)| *end);
            }
        }
        None
    }
}

pub(super) fn last_backup_in<'a>(
    info: &'a Info,
    history: &History,
    limit: Option<Position>,
) -> Option<(&'a BackupInfo, Position)> {
    info.backup.iter().rev().filter(|it| it.error != Some(true) && info.has_wal_of(it)).find_map(|backup| {
        let timeline = Timeline(u32::from_str_radix(backup.archive.stop.as_ref()?.get(..8)?, 16).ok()?);
        let end = Position { timeline, lsn: backup.lsn.stop.parse().ok()? };
        (history.contains(end) && limit.is_none_or(|limit| end <= limit)).then_some((backup, end))
    })
}

/// The store's newest history of the tenure, or else that of its fork. `None` unless it is newer than `known`.
async fn read_history(
    context: &BackupContext,
    store: &mut Store,
    start: &StartNotice,
    known: Option<Timeline>,
) -> anyhow::Result<Option<History>> {
    let info = Info::of_major(start.tenure.major);
    let archived = store.directory(context, &start.tenure).await?.archived_timelines(&info).await?;
    let timeline = archived
        .last()
        .copied()
        .map(Timeline)
        .max(start.fork().map(|fork| fork.timeline))
        .unwrap_or(Timeline(1));
    if Some(timeline) <= known {
        return Ok(None);
    }
    if timeline == Timeline(1) {
        return Ok(Some(History::first()));
    }
    let owner =
        start.ancestors.iter().find(|it| timeline <= it.fork.timeline).map_or(&start.tenure, |it| &it.tenure);
    let text = store
        .directory(context, owner)
        .await?
        .read_archived(&info, &timeline_history::file_name(timeline))
        .await?;
    Ok(Some(History::parse(timeline, &text)?))
}
