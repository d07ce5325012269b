//! Archives the WAL that a site has left when it stops being the active one.
//!
//! This relies only on the volume and the stores, so a restarted agent or another member can do it.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context as _, bail, ensure};
use api::Repository;
use backup::{Info, PgBackRest};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::future::{select_ok, try_join_all};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use ha::site::{Rescued, StartNotice};
use ha::{Lsn, Position, Timeline};
use postgres::wal::archiver::is_marked_archived;
use postgres::wal::{PAGE, zero_padding};

use super::SiteContext;
use super::archive::{Store, last_backup_in};
use crate::backups::BackupContext;
use crate::backups::wal::{history_files, own_wal::OwnWal};
use crate::member::Member;

const PUSHES_AT_ONCE: usize = 4;

/// The directory of this copy's own tenure in one repository.
struct OwnArchive<'a> {
    context: &'a BackupContext,
    directory: PgBackRest,
    start: &'a StartNotice,
    wal: OwnWal,
    end: Position,
    /// The directory for the padded copies of segments that are being pushed.
    copies: PathBuf,
    /// The segments that the last listing has shown.
    listed: BTreeSet<String>,
}

pub(super) fn written_repositories(member: &Member) -> anyhow::Result<Vec<Repository>> {
    let all: Vec<_> = member.settings()?.backup.iter().flat_map(api::Backup::written).cloned().collect();
    ensure!(!all.is_empty(), "spec.backup has no repository to write to");
    Ok(all)
}

fn notice_of_copy(member: &Member) -> anyhow::Result<Box<StartNotice>> {
    member.promise.get().site.copy.context("this member's data is from before spec.site")
}

/// Archives the finished segments in every repository, and keeps the rest for the end notice.
/// PostgreSQL begins a new segment for its shutdown checkpoint, so all commits lie in finished ones (P23).
pub(super) async fn archive_for_switchover(context: &SiteContext, end: Position) -> anyhow::Result<()> {
    let all = written_repositories(context)?;
    let start = notice_of_copy(context)?;
    let size = context.server.segment_size().await?;
    let used = end.lsn.0 - size.start(end.lsn).0;
    ensure!(used <= PAGE, "the last segment holds more than the shutdown checkpoint");
    let start = &*start;
    let pushes = all.iter().map(|spec| async move {
        let name = &spec.name;
        let has_gap = context.backups.archiving.gaps().contains_key(name);
        ensure!(!has_gap, "the repository {name} lacks WAL; see the condition ArchiveGap");
        let mut archive = OwnArchive::open(&context.backups, spec, start, end).await?;
        archive.complete(size.segment(end.lsn)).await.with_context(|| format!("repository {name}"))
    });
    try_join_all(pushes).await?;
    let mut tail =
        tokio::fs::read(context.server.layout.wal().join(size.file_name(end.timeline, end.lsn))).await?;
    tail.truncate(usize::try_from(used)?);
    context.site.update(|facts| facts.last_wal = Some((end, BASE64_STANDARD.encode(tail))));
    Ok(())
}

/// Makes this copy's commits restorable before it is replaced. All repositories are tried at once and the
/// first success counts, so one that is silent or has a gap holds nothing up.
pub(super) async fn rescue(context: &SiteContext, end: Position) -> anyhow::Result<()> {
    let all = written_repositories(context)?;
    let start = notice_of_copy(context)?;
    let start = &*start;
    let attempts = all.iter().map(|spec| {
        Box::pin(async move {
            let archive = OwnArchive::open(&context.backups, spec, start, end).await?;
            archive
                .make_restorable()
                .await
                .with_context(|| format!("repository {}", spec.name))
                .map(|()| spec.name.clone())
        })
    });
    let (repository, _) = select_ok(attempts).await.context(
        "only this site's volumes have these commits; if no repository can take them, dump the rows that you \
         need from this member; to give them up, delete the site with its volumes and its Lease, and create \
         it anew",
    )?;
    let directory = start.tenure.directory();
    tracing::info!(repository, %directory, %end, "saved the commits that the active site lacks");
    context
        .site
        .update(|facts| facts.rescued = Some(Rescued { tenure: start.tenure.clone(), end, repository }));
    Ok(())
}

impl<'a> OwnArchive<'a> {
    async fn open(
        context: &'a BackupContext,
        spec: &Repository,
        start: &'a StartNotice,
        end: Position,
    ) -> anyhow::Result<Self> {
        let directory = Store::new(spec.clone(), "last").directory(context, &start.tenure).await?;
        let copies = context.server.layout.state_directory().join("archiving").join(&spec.name);
        tokio::fs::create_dir_all(&copies).await?;
        let wal = OwnWal::load(&context.server, end.timeline).await?;
        Ok(Self { context, directory, start, wal, end, copies, listed: BTreeSet::new() })
    }

    async fn has_segment(&mut self, name: &str) -> anyhow::Result<bool> {
        if !self.listed.contains(name) {
            self.listed =
                self.directory.archived_beside(&Info::of_major(self.start.tenure.major), name).await?;
        }
        Ok(self.listed.contains(name))
    }

    /// Pushes the segments below `limit`, back to one that PostgreSQL knows to be archived.
    async fn complete(&mut self, limit: u64) -> anyhow::Result<()> {
        let layout = &self.context.server.layout;
        let fork = self.start.fork().map_or(0, |fork| self.wal.size.segment(fork.lsn));
        let mut first = limit;
        while first > fork {
            let name = self.wal.name(first - 1);
            let is_here = tokio::fs::try_exists(layout.wal().join(&name)).await?;
            if (!is_here || is_marked_archived(layout, &name).await?) && self.has_segment(&name).await? {
                break;
            }
            ensure!(is_here, "neither the archive nor this member has the segment {name}");
            first -= 1;
        }
        stream::iter(first..limit)
            .map(|number| self.push(number))
            .buffered(PUSHES_AT_ONCE)
            .try_collect()
            .await
    }

    /// Pushes a copy with zeros behind the last record, so that all members push the same bytes.
    async fn push(&self, number: u64) -> anyhow::Result<()> {
        let layout = &self.context.server.layout;
        let name = self.wal.name(number);
        let start = number * self.wal.size.bytes();
        let copy = self.copies.join(&name);
        let mut segment = tokio::fs::read(layout.wal().join(&name)).await?;
        zero_padding(&mut segment, Lsn(start));
        tokio::fs::write(&copy, &segment).await?;
        match self.directory.push(&copy).await {
            // Another member may have archived more of this segment.
            Err(backup::Error::Differs { .. }) => {
                segment.truncate(usize::try_from(self.end.lsn.0 - start)?);
                let is_fetched = self.directory.fetch_to(&name, &layout.data(), &copy).await?;
                ensure!(
                    is_fetched && tokio::fs::read(&copy).await?.starts_with(&segment),
                    "the archive has a shorter or different segment {name}"
                );
            }
            pushed => pushed?,
        }
        Ok(tokio::fs::remove_file(copy).await?)
    }

    /// Succeeds once the directory has a backup, and every segment from there to the end of this copy.
    async fn make_restorable(mut self) -> anyhow::Result<()> {
        let info = self.directory.info().await?;
        let Some((backup, _)) = last_backup_in(&info, &self.wal.history, None) else {
            bail!("the directory {} has no backup", self.start.tenure.directory())
        };
        let archived = self.directory.archived_timelines(&info).await?.into_iter().map(Timeline).collect();
        history_files::push_missing(
            &self.context.server.layout,
            &self.directory,
            &info,
            &self.wal,
            &archived,
        )
        .await?;
        let limit = self.end.lsn.0.div_ceil(self.wal.size.bytes());
        self.complete(limit).await?;
        for number in self.wal.size.segment(backup.lsn.start.parse()?)..limit {
            let name = self.wal.name(number);
            ensure!(self.has_segment(&name).await?, "the archive lacks the segment {name}");
        }
        Ok(())
    }
}
