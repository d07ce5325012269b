//! Pushes the leader's finished WAL to one repository, in order.
//!
//! Each repository's task lists the finished files itself, instead of waiting for `archive_command`.
//! PostgreSQL runs that command for one file at a time, and the command waits until every repository has the
//! file. If the tasks pushed only that file, one unreachable repository would hold up all the others.

use std::sync::Arc;
use std::time::Duration;

use api::GapCause;
use backup::{Error, PgBackRest};
use ha::Timeline;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use postgres::archiver::{is_waiting, waiting_files};
use postgres::timeline_history::{self, History};
use postgres::wal::SegmentSize;
use tokio::time::Instant;

use super::{gaps, repository};
use crate::driver::archive_state::destination::Destination;
use crate::driver::archive_state::duty::{Verdict, verdict_for};
use crate::driver::context::Context;

const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// How often finished files are listed, unless a call of `archive_command` wakes the task sooner.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often the status is updated with the last archived segment. Each update is a write to the API server.
const REPORT_INTERVAL: Duration = Duration::from_secs(300);

struct Pusher<'a> {
    context: &'a Context,
    destination: &'a Destination,
    timeline: Timeline,
    pause: Duration,
    reported: Option<Instant>,
}

/// Never returns. Rereads the repository's Secrets after each failure, so fixing a Secret needs no restart.
pub(super) async fn keep_pushing(context: Arc<Context>, destination: Arc<Destination>, timeline: Timeline) {
    let mut pusher = Pusher::new(&context, &destination, timeline);
    loop {
        let Err(error) = pusher.connect_and_push().await else { continue };
        let problem = format!("{error:#}");
        if destination.state().archive_problem.replace(problem.clone()).as_ref() != Some(&problem) {
            tracing::warn!(repository = destination.name(), problem, "WAL is not archived");
        }
        destination.set_connected(false);
        tokio::time::sleep(pusher.pause).await;
        pusher.pause = (pusher.pause * 2).min(MAX_BACKOFF);
    }
}

/// Pushes the files that are waiting to be archived. Stops at the first failure.
pub(super) async fn push_once(
    context: &Context,
    destination: &Destination,
    timeline: Timeline,
) -> anyhow::Result<()> {
    let repository = repository::open_own(context, destination, "archive", None).await?;
    Pusher::new(context, destination, timeline).push_waiting(&repository, context.segment_size().await?).await
}

impl<'a> Pusher<'a> {
    fn new(context: &'a Context, destination: &'a Destination, timeline: Timeline) -> Self {
        Self { context, destination, timeline, pause: MIN_BACKOFF, reported: None }
    }

    /// Pushes until an error occurs, or until a backup to this repository fails. A failed backup returns
    /// `Ok`, so that the caller connects again at once, which checks the repository.
    async fn connect_and_push(&mut self) -> anyhow::Result<()> {
        let size = self.context.segment_size().await?;
        let repository = self.connect().await?;
        loop {
            self.push_waiting(&repository, size).await?;
            self.report_success();
            tokio::select! {
                () = self.destination.wal_ready.notified() => {}
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                () = self.destination.backup_failed.notified() => return Ok(()),
            }
        }
    }

    async fn push_waiting(&mut self, repository: &PgBackRest, size: SegmentSize) -> anyhow::Result<()> {
        let layout = self.context.layout.clone();
        let waiting = tokio::task::spawn_blocking(move || waiting_files(&layout)).await??;
        let files: Vec<String> = {
            let settled = &mut self.destination.state().settled;
            settled.retain(|file| waiting.contains(file));
            waiting.difference(settled).cloned().collect()
        };
        for file in files {
            if self.is_needed(&file, size).await? {
                self.push_file(repository, &file, size).await?;
                self.report_success();
            }
            self.destination.state().settled.insert(file);
            self.context.archiving.destinations.send_modify(|_| {});
        }
        Ok(())
    }

    /// Prepares the repository, and finds out where its archive ends.
    async fn connect(&self) -> anyhow::Result<PgBackRest> {
        let repository = repository::open_own(self.context, self.destination, "archive", None).await?;
        repository.create_stanza().await?;
        let info = repository.info().await?;
        // No restore works without the timeline's history file. PostgreSQL archives that file only once, so a
        // repository that is added later would never get it. Push it on every connect.
        let history = self.context.layout.wal().join(timeline_history::file_name(self.timeline));
        if tokio::fs::try_exists(&history).await? {
            repository.push(&history).await?;
        }
        self.destination.state().last_segment = info.last_segment().map(str::to_owned);
        Ok(repository)
    }

    async fn is_needed(&self, file: &str, size: SegmentSize) -> anyhow::Result<bool> {
        let layout = &self.context.layout;
        let verdict = verdict_for(&self.context.archiving.duty.borrow(), file);
        // PostgreSQL may have marked the file as archived since it was listed.
        if verdict == Verdict::Done || !is_waiting(layout, file).await? {
            return Ok(false);
        }
        let earlier = size.parse_file_name(file).filter(|(timeline, _)| *timeline < self.timeline);
        let Some((timeline, number)) = earlier else { return Ok(true) };
        // Skip the segment in which the earlier timeline ends, because it differs between members (B4).
        let fork = History::load(&layout.wal(), self.timeline)?.and_then(|history| history.fork_of(timeline));
        Ok(fork.is_none_or(|fork| size.segment(fork) != number))
    }

    async fn push_file(&self, repository: &PgBackRest, file: &str, size: SegmentSize) -> anyhow::Result<()> {
        let Self { context, destination, .. } = self;
        let last = destination.state().last_segment.clone();
        if let Some(missing) = last.as_ref().and_then(|last| gaps::missing_before(file, last, size)) {
            gaps::record(context, destination, &missing, GapCause::Unavailable).await;
        }
        let (path, is_segment) = (context.layout.wal().join(file), size.parse_file_name(file).is_some());
        let written = Timestamp::try_from(tokio::fs::metadata(&path).await?.modified()?)?;
        match repository.push(&path).await {
            // The archive has this segment with other content. Retrying would only make WAL pile up (B4).
            Err(Error::Differs { .. }) if is_segment => {
                gaps::record(context, destination, file, GapCause::Differs).await;
            }
            Err(error @ Error::Differs { .. }) => tracing::warn!(%error, "a file is not archived"),
            pushed => pushed?,
        }
        if is_segment && last.as_deref() <= Some(file) {
            let has_gap = context.archiving.gaps().contains_key(destination.name());
            let mut state = destination.state();
            state.last_segment = Some(file.to_owned());
            if !has_gap {
                state.archived_until = Some(Timestamp::from_second(written.as_second())?);
            }
        }
        Ok(())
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
        }
    }
}
