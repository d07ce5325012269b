//! Pushes the leader's finished WAL to one repository. Several files travel at once, but a segment counts as
//! archived only when all earlier ones are.
//!
//! Each repository's task lists the finished files itself, instead of waiting for `archive_command`.
//! PostgreSQL runs that command for one file at a time, and the command waits until every repository has the
//! file. If the tasks pushed only that file, one unreachable repository would hold up all the others.
//!
//! PostgreSQL's marks alone would leave gaps. A standby that loses its stream just after a segment switch has
//! all records of that segment, but never marks it as finished. So the task also pushes every unmarked segment
//! between the end of the archive and the next marked one (B3). PostgreSQL does not recycle such a segment
//! unasked: a checkpoint first marks it, and waits for `archive_command`.
//!
//! pgBackRest's `archive-async` is not used. Its process would outlive the leader's term, and it pushes out
//! of order without a bound, so standbys could not tell from the last segment what they must keep.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::GapCause;
use backup::{Error, Info, PgBackRest};
use ha::{Lsn, Timeline};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use postgres::failover::promote::flush_position;
use postgres::files::off_thread;
use postgres::wal::archiver::{is_marked_archived, waiting_since};
use postgres::wal::zero_padding;
use tokio::time::Instant;

use super::backlog::Listing;
use super::own_wal::OwnWal;
use super::transfers::{self, MAX_AT_ONCE, Transfers};
use super::{gaps, history_files, window_end};
use crate::backups::BackupContext;
use crate::backups::archive_state::destination::Destination;
use crate::backups::archive_state::duty::{Verdict, verdict_for};
use crate::backups::{directory_name, ownership, repository};
use crate::peers::WindowEnd;

const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// How often finished files are listed, unless a call of `archive_command` wakes the task sooner.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The same while files are being pushed. `archive_command` then waits for the oldest, and wakes nobody.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often the status is updated with the last archived segment. Each update is a write to the API server.
const REPORT_INTERVAL: Duration = Duration::from_secs(300);
const STANDBY_PATIENCE: Duration = Duration::from_secs(10);

struct Pusher<'a> {
    context: &'a BackupContext,
    destination: &'a Destination,
    timeline: Timeline,
    /// False for the last pushes after a stop.
    is_serving: bool,
    /// Why the Secrets' earlier values are in use. It may explain why the store refuses them.
    secrets_problem: Option<String>,
    pause: Duration,
    reported: Option<Instant>,
    listing_due: Instant,
    pushes: Transfers<Push, Result<(), Error>>,
}

/// A file that is being pushed.
struct Push {
    file: String,
    /// `None` unless the file is a segment.
    number: Option<u64>,
    written: Timestamp,
    /// What is pushed instead of the file in `pg_wal`.
    copy: Option<PathBuf>,
}

/// Never returns. Rereads the repository's Secrets after each failure, so fixing a Secret needs no restart.
pub(crate) async fn keep_pushing(
    context: Arc<BackupContext>,
    destination: Arc<Destination>,
    timeline: Timeline,
) {
    let mut pusher = Pusher { is_serving: true, ..Pusher::new(&context, &destination, timeline) };
    loop {
        let ended = pusher.connect_and_push().await;
        pusher.pushes.reset();
        let Err(error) = ended else { continue };
        let problem = match pusher.secrets_problem.take() {
            Some(secrets) => format!("{error:#}; the Secrets' earlier values were used: {secrets}"),
            None => format!("{error:#}"),
        };
        if destination.state().archive_problem.replace(problem.clone()).as_ref() != Some(&problem) {
            tracing::warn!(repository = destination.name(), problem, "WAL is not archived");
        }
        destination.set_connected(false);
        tokio::time::sleep(pusher.pause).await;
        pusher.pause = (pusher.pause * 2).min(MAX_BACKOFF);
    }
}

/// Pushes the files that are waiting to be archived. Stops at the first failure.
pub(crate) async fn push_once(
    context: &BackupContext,
    destination: &Destination,
    timeline: Timeline,
) -> anyhow::Result<()> {
    let wal = OwnWal::load(&context.server, timeline).await?;
    let mut pusher = Pusher::new(context, destination, timeline);
    let repository = pusher.open().await?;
    pusher.start_waiting(&repository, &wal).await?;
    pusher.finish_all(&wal).await
}

impl<'a> Pusher<'a> {
    fn new(context: &'a BackupContext, destination: &'a Destination, timeline: Timeline) -> Self {
        Self {
            context,
            destination,
            timeline,
            is_serving: false,
            secrets_problem: None,
            pause: MIN_BACKOFF,
            reported: None,
            listing_due: Instant::now(),
            pushes: Transfers::new(1),
        }
    }

    /// Falls back on the Secrets' last values, so that neither an outage of the API server nor a Secret that
    /// is deleted with its cluster keeps WAL from a working store. The backup task reports such a Secret.
    async fn open(&mut self) -> anyhow::Result<PgBackRest> {
        const TASK: &str = "archive";
        self.secrets_problem = None;
        let repository = match repository::open_own(self.context, self.destination, TASK, None).await {
            Ok(repository) => repository,
            Err(error) => {
                let earlier = repository::reopen_own(self.context, self.destination, TASK).await?;
                let Some(repository) = earlier else { return Err(error) };
                self.secrets_problem = Some(format!("{error:#}"));
                repository
            }
        };
        let settings = self.context.cluster_config.settings()?;
        let repositories = settings.backup.as_ref().map_or(1, |backup| backup.written().count());
        self.pushes = Transfers::new(transfers::affordable(&repository, repositories));
        Ok(repository)
    }

    /// Pushes until an error occurs, or until a backup to this repository fails. A failed backup returns
    /// `Ok`, so that the caller connects again at once, which checks the repository.
    async fn connect_and_push(&mut self) -> anyhow::Result<()> {
        let wal = OwnWal::load(&self.context.server, self.timeline).await?;
        let repository = self.connect(&wal).await?;
        loop {
            let mut pause = self.listing_due.saturating_duration_since(Instant::now());
            if pause.is_zero() {
                self.start_waiting(&repository, &wal).await?;
                pause = BUSY_POLL_INTERVAL;
                if self.pushes.keys().next().is_none() {
                    self.report_success();
                    pause = POLL_INTERVAL;
                }
            }
            tokio::select! {
                Some(ended) = self.pushes.next() => self.finish(&wal, ended?).await?,
                () = self.destination.wal_ready.notified() => {}
                () = tokio::time::sleep(pause) => {}
                () = self.destination.backup_failed.notified() => return Ok(()),
            }
        }
    }

    /// Starts a push for each file that waits. Returns when the last one has started.
    async fn start_waiting(&mut self, repository: &PgBackRest, wal: &OwnWal) -> anyhow::Result<()> {
        let Listing { files: waiting, next_due } = Listing::make(&self.context.server.layout).await?;
        self.listing_due = next_due;
        let files: Vec<String> = {
            let settled = &mut self.destination.state().settled;
            settled.retain(|file| waiting.contains(file));
            let is_new = |file: &&String| self.pushes.keys().all(|push| push.file != **file);
            waiting.difference(settled).filter(is_new).cloned().collect()
        };
        for file in files {
            self.make_room(wal).await?;
            if !self.is_needed(&file, wal).await? {
                self.settle(file);
                continue;
            }
            if let Some(number) = wal.number(&file) {
                self.await_standbys(&file, wal.size.start_of(number + 1)).await?;
                self.start_unmarked(repository, wal, number).await?;
            }
            self.start(repository, wal, file).await?;
        }
        self.start_unmarked(repository, wal, wal.first_own_segment()).await
    }

    /// A failover could otherwise lose WAL that the partner site has replayed, and that site would have to be restored.
    async fn await_standbys(&self, file: &str, end: Lsn) -> anyhow::Result<()> {
        let mut replicated = self.context.archiving.replicated.subscribe();
        let is_replicated = |flushed: &Option<Lsn>| flushed.is_none_or(|flushed| flushed >= end);
        if self.is_serving && !is_replicated(&replicated.borrow()) {
            let waited = waiting_since(&self.context.server.layout, file)
                .await?
                .and_then(|since| since.elapsed().ok());
            let patience = STANDBY_PATIENCE.saturating_sub(waited.unwrap_or_default());
            let _ = tokio::time::timeout(patience, replicated.wait_for(is_replicated)).await;
        }
        Ok(())
    }

    /// Prepares the repository, checks that it is this cluster's, and finds out where its archive ends.
    async fn connect(&mut self, wal: &OwnWal) -> anyhow::Result<PgBackRest> {
        let Self { context, destination, .. } = *self;
        let repository = self.open().await?;
        directory_name::write_if_missing(context, &destination.repository, &repository).await?;
        repository.create_stanza().await?;
        let info = repository.info().await?;
        let archived = ownership::check(context, destination, &repository, &info, wal).await?;
        history_files::push_missing(&context.server.layout, &repository, &info, wal, &archived).await?;
        let record = context.protocol.last_known_record().context("the record has not been read yet")?;
        let last = info.last_segment().and_then(|last| wal.last_archived(last, &record));
        // An aborted push may have left its copy behind.
        let copies = self.directory_of_copies();
        off_thread::remove_tree(copies).await?;
        if let Some(last) = last {
            self.fill_holes(&repository, &info, wal, last).await?;
        }
        // The partner site needs the new directory from the fork's segment on, even if that has no mark.
        let fork = record
            .start_notice()
            .and_then(ha::site::StartNotice::fork)
            .map(|fork| wal.size.segment(fork.lsn));
        let last = match (last, fork) {
            (None, Some(first)) if off_thread::exists(self.path_of(&wal.name(first))).await => {
                first.checked_sub(1)
            }
            _ => last,
        };
        destination.state().last_segment = last.map(|number| wal.name(number));
        window_end::adopt(&context.archiving, destination, wal, last);
        let upcoming = self.first_upcoming(wal).await?;
        // A history file shows that a leader has used this directory before.
        if !archived.is_empty() {
            gaps::record_misread(&context.archiving, destination, &info, wal, upcoming).await;
        }
        // PostgreSQL may have been allowed to remove segments, for example while all repositories were read-only.
        self.start_unmarked(&repository, wal, upcoming).await?;
        Ok(repository)
    }

    /// The first segment that waits to be archived, or else the one that is being written.
    async fn first_upcoming(&self, wal: &OwnWal) -> anyhow::Result<u64> {
        // Read the position first, so that the listing has the mark of every segment before it.
        let open = wal.size.segment(flush_position(&*self.context.server.session().await?).await?);
        let waiting = Listing::make(&self.context.server.layout).await?.files;
        Ok(waiting.iter().filter_map(|file| wal.number(file)).fold(open, u64::min))
    }

    /// Pushes the segments before `last` whose pushes were overtaken and then aborted. Until that is done,
    /// standbys must not hear that the archive reaches `last`.
    async fn fill_holes(
        &mut self,
        repository: &PgBackRest,
        info: &Info,
        wal: &OwnWal,
        last: u64,
    ) -> anyhow::Result<()> {
        let mut listed = BTreeSet::new();
        for file in (last.saturating_sub(MAX_AT_ONCE)..last).map(|number| wal.name(number)) {
            // A segment that this member lacks or has given up is a gap, which `completeness` records.
            if !tokio::fs::try_exists(self.path_of(&file)).await?
                || is_marked_archived(&self.context.server.layout, &file).await?
            {
                continue;
            }
            if !listed.contains(&file) {
                listed = repository.archived_beside(info, &file).await?;
            }
            if !listed.contains(&file) {
                self.start(repository, wal, file).await?;
            }
        }
        self.finish_all(wal).await
    }

    async fn is_needed(&self, file: &str, wal: &OwnWal) -> anyhow::Result<bool> {
        let verdict = verdict_for(&self.context.archiving.duty.borrow(), file);
        // The segment in which an earlier timeline ends differs between members (B4).
        let is_abandoned = wal.size.parse_file_name(file).is_some() && wal.number(file).is_none();
        // `history_files` pushes these. A marked one may be planted, and would replace the real one.
        let is_history = matches!(file.split_once('.'), Some((_, "history")));
        if verdict == Verdict::Done || is_abandoned || is_history {
            return Ok(false);
        }
        // PostgreSQL may have marked the file as archived since it was listed.
        Ok(waiting_since(&self.context.server.layout, file).await?.is_some())
    }

    /// Starts to push the segments between the end of the archive and `end`. Records a gap if `pg_wal` lacks one.
    async fn start_unmarked(
        &mut self,
        repository: &PgBackRest,
        wal: &OwnWal,
        end: u64,
    ) -> anyhow::Result<()> {
        let Self { context, destination, .. } = *self;
        let last = destination.state().last_segment.as_deref().and_then(|last| wal.number(last));
        let last = last.max(self.pushes.keys().filter_map(|push| push.number).max());
        let Some(next) = last.map(|last| last + 1) else { return Ok(()) };
        // Segments that were dropped may still exist, but a slow repository would never catch up with them.
        let dropped = gaps::open_gap(&context.archiving, destination).map(|gap| gap.last_segment);
        let mut first = end;
        while first > next {
            let before = wal.name(first - 1);
            if dropped.as_ref() >= Some(&before) || !tokio::fs::try_exists(self.path_of(&before)).await? {
                gaps::record(&context.archiving, destination, &before, GapCause::Unavailable).await;
                break;
            }
            first -= 1;
        }
        for number in first..end {
            tracing::info!(segment = wal.name(number), "a segment without a mark is archived");
            self.start(repository, wal, wal.name(number)).await?;
        }
        Ok(())
    }

    async fn start(&mut self, repository: &PgBackRest, wal: &OwnWal, file: String) -> anyhow::Result<()> {
        self.make_room(wal).await?;
        let (path, number) = (self.path_of(&file), wal.number(&file));
        let written = Timestamp::try_from(tokio::fs::metadata(&path).await?.modified()?)?;
        let copy = match number.filter(|number| *number < wal.first_own_segment()) {
            Some(received) => self.copy_with_zero_padding(wal, received).await?,
            None => None,
        };
        let (repository, path) = (repository.clone(), copy.clone().unwrap_or(path));
        self.pushes.start(Push { file, number, written, copy }, async move { repository.push(&path).await });
        Ok(())
    }

    async fn make_room(&mut self, wal: &OwnWal) -> anyhow::Result<()> {
        while !self.pushes.has_room()
            && let Some(ended) = self.pushes.next().await
        {
            self.finish(wal, ended?).await?;
        }
        Ok(())
    }

    async fn finish_all(&mut self, wal: &OwnWal) -> anyhow::Result<()> {
        while let Some(ended) = self.pushes.next().await {
            self.finish(wal, ended?).await?;
        }
        Ok(())
    }

    async fn finish(
        &mut self,
        wal: &OwnWal,
        (push, pushed): (Push, Result<(), Error>),
    ) -> anyhow::Result<()> {
        if let Some(copy) = &push.copy {
            tokio::fs::remove_file(copy).await?;
        }
        match push.number {
            Some(number) => self.finish_segment(&push, number < wal.first_own_segment(), pushed).await?,
            None => pushed?,
        }
        self.report_success();
        self.settle(push.file);
        Ok(())
    }

    fn settle(&self, file: String) {
        self.destination.state().settled.insert(file);
        self.context.archiving.destinations.send_modify(|_| {});
    }

    async fn finish_segment(
        &self,
        push: &Push,
        is_received: bool,
        pushed: Result<(), Error>,
    ) -> anyhow::Result<()> {
        let (Self { context, destination, .. }, name) = (self, push.file.clone());
        match pushed {
            // Retrying would only make WAL pile up (B4).
            Err(Error::Differs { .. }) if is_received => {
                gaps::record(&context.archiving, destination, &name, GapCause::Differs).await;
            }
            Err(Error::Differs { .. }) => return Err(ownership::found_segment(destination, name).into()),
            pushed => pushed?,
        }
        if destination.state().last_segment.as_ref() > Some(&name) {
            return Ok(());
        }
        // PostgreSQL may recycle and overwrite a segment that was dropped, even while pgBackRest reads it.
        if !tokio::fs::try_exists(self.path_of(&name)).await? {
            gaps::record(&context.archiving, destination, &name, GapCause::Unavailable).await;
        }
        let has_gap = gaps::open_gap(&context.archiving, destination).is_some();
        let mut state = destination.state();
        state.last_segment = Some(name);
        if !has_gap {
            state.archived_until = Some(Timestamp::from_second(push.written.as_second())?);
        }
        Ok(())
    }

    /// Copies a segment that this member has received as a standby, if its padding is not the primary's. All
    /// members then push the same content, which the archive accepts any number of times.
    #[allow(clippy::disallowed_methods, reason = "on another thread")]
    async fn copy_with_zero_padding(&self, wal: &OwnWal, number: u64) -> anyhow::Result<Option<PathBuf>> {
        let (path, start) = (self.path_of(&wal.name(number)), wal.size.start_of(number));
        let directory = self.directory_of_copies();
        let copy = directory.join(wal.name(number));
        let copied = tokio::task::spawn_blocking(move || {
            let mut segment = std::fs::read(path)?;
            if !zero_padding(&mut segment, start) {
                return Ok(None);
            }
            std::fs::create_dir_all(&directory)?;
            std::fs::write(&copy, segment).with_context(|| format!("writing {}", copy.display()))?;
            anyhow::Ok(Some(copy))
        });
        copied.await?
    }

    fn directory_of_copies(&self) -> PathBuf {
        self.context.server.layout.state_directory().join("archiving").join(self.destination.name())
    }

    fn path_of(&self, file: &str) -> PathBuf {
        self.context.server.layout.wal().join(file)
    }

    fn report_success(&mut self) {
        self.pause = MIN_BACKOFF;
        self.destination.set_connected(true);
        let mut state = self.destination.state();
        state.archive_problem = None;
        let until = state.archived_until.map(Time);
        let is_due = self.reported.is_none_or(|reported| reported.elapsed() >= REPORT_INTERVAL);
        if is_due && until > state.status.restorable_until {
            (state.status.restorable_until, state.status.last_segment) = (until, state.last_segment.clone());
            self.reported = Some(Instant::now());
            if let Some((segment, until)) = state.last_segment.clone().zip(state.archived_until) {
                let end = WindowEnd { segment, until };
                self.context.archiving.window_ends.lock().insert(self.destination.name().to_owned(), end);
            }
        }
    }
}
