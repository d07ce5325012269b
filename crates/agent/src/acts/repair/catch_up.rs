//! Continues the log of a running standby from the WAL archive, if the leader has removed what it needs.
//!
//! PostgreSQL acknowledges this WAL as soon as it streams again, so the rules of a stream apply (I2). A file is placed
//! only while the standby has no upstream and may follow the leader, and under the lock that a seal holds. A seal
//! cancels this act, so it never waits for the store.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use api::{MemberSettings, Repository};
use ha::{Instant, Lsn, Position, Record, Timeline, Upstream};
use postgres::failover::seal::received_and_replayed;
use postgres::files::durable::run_in_order;
use postgres::files::volume::VolumeSpace;
use postgres::replication::spool::replay;
use postgres::server::rejecting_standby::replayed_segment;
use postgres::wal::timeline_history::{self, History};
use postgres::wal::{SegmentSize, fed_files};
use tokio::time::sleep;

use super::archived_history;
use crate::acts::promises::promise_to_receive;
use crate::acts::record_checks::ensure_recorded_leader;
use crate::backups::directory_name::directory_of;
use crate::backups::open;
use crate::backups::reading::read_ahead::ReadAhead;
use crate::clock;
use crate::member::Member;
use crate::server::planted_history::remove_planted_history;

/// A store that fails for this long counts as one that lacks the WAL.
const STORE_PATIENCE: Duration = Duration::from_secs(45);
const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// Replay that stands for this long ends the act. The next one goes on if replay has moved.
const REPLAY_PATIENCE: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_SEGMENTS_AHEAD: u64 = 64;
const WORK: &str = "catching up from the WAL archive";

/// See [`ha::View::may_fetch_wal`].
pub(crate) fn may_help(member: &Member, wanted: &MemberSettings) -> bool {
    wanted.backup.as_ref().is_some_and(|backup| backup.written().next().is_some())
        && member.backups.archiving.is_installed()
        && !member.server.facts.get().is_beyond_archive
}

pub(crate) async fn fetch_wal(member: &Member, from: &Upstream) -> anyhow::Result<()> {
    let facts = member.server.facts.get();
    let end = facts.end.context("the end of the WAL is not known")?;
    let record = ensure_recorded_leader(member, from)?;
    remove_planted_history(&member.server).await?;
    promise_to_receive(member, from).await?;
    let size = member.server.segment_size().await?;
    let mut feed = Feed { member, from, record, size, run: facts.run, end, fed_at: clock::now() };
    let outcome = feed.read_all_repositories().await;
    if !feed.is_allowed() {
        return outcome;
    }
    // The log ends with its last whole record, so each act begins with a segment that the one before has placed.
    let has_advanced = feed.end.lsn > facts.fed_until.unwrap_or(end.lsn).max(end.lsn);
    member.server.facts.update(|facts| {
        facts.fed_until = facts.fed_until.max(Some(feed.end.lsn));
        // The leader removes only what is archived or given up, so asking again would not help.
        facts.is_beyond_archive |= !has_advanced;
    });
    if has_advanced {
        // Otherwise the standby would still seem to need removed WAL.
        feed.wait_for_replay(1).await
    } else {
        outcome
    }
}

struct Feed<'a> {
    member: &'a Member,
    from: &'a Upstream,
    record: Record,
    size: SegmentSize,
    /// The run of PostgreSQL that is fed.
    run: u64,
    end: Position,
    fed_at: Instant,
}

/// What one repository has achieved.
enum Reached {
    Leader,
    Missing(String),
}

impl Feed<'_> {
    async fn read_all_repositories(&mut self) -> anyhow::Result<()> {
        loop {
            let settings = self.member.settings()?;
            let (before, mut problems, mut may_recover) = (self.end, Vec::new(), false);
            for repository in settings.backup.iter().flat_map(api::Backup::written) {
                let name = &repository.name;
                match Box::pin(self.read(&settings, repository)).await {
                    Ok(Reached::Leader) => return Ok(()),
                    Ok(Reached::Missing(file)) => {
                        problems.push(format!("the repository {name} lacks {file}"));
                    }
                    Err(error) => {
                        may_recover = clock::now().since(self.fed_at) < STORE_PATIENCE;
                        problems.push(format!("the repository {name}: {error:#}"));
                    }
                }
            }
            if self.end == before {
                ensure!(may_recover && self.is_allowed(), "{}", problems.join("; "));
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn read(&mut self, settings: &MemberSettings, spec: &Repository) -> anyhow::Result<Reached> {
        let member = self.member;
        let directory = directory_of(settings, &self.record).to_string();
        let repository = open(&member.backups, spec, Some(&directory), "catch-up").await?;
        let mut reader = ReadAhead::new(&repository, &member.server.layout.data(), self.size).await?;
        let incoming = member.server.layout.wal().join("incoming");
        let mut history = History::first();
        if self.record.timeline > Timeline(1) {
            let file = timeline_history::file_name(self.record.timeline);
            if !reader.fetch(&file, &incoming).await? {
                return Ok(Reached::Missing(file));
            }
            history =
                archived_history::parse_own(&self.record, &tokio::fs::read_to_string(&incoming).await?)?;
        }
        ensure!(history.contains(self.end), "its history does not continue this member's WAL");
        while self.stream_begins().is_none_or(|begins| self.end.lsn < begins) {
            self.wait_for_replay(self.affordable_lead().await?).await?;
            let file = history.segment_name(self.size.segment(self.end.lsn), self.size);
            if !reader.fetch(&file, &incoming).await? {
                return Ok(Reached::Missing(file));
            }
            self.place(incoming.clone(), file, &history).await?;
        }
        Ok(Reached::Leader)
    }

    /// The middle of the leader's WAL, which it does not remove before the stream has begun.
    fn stream_begins(&self) -> Option<Lsn> {
        let heard = self.member.channel.heard();
        let said = &heard.get(&self.from.member.name)?.announcement;
        Some(Lsn(said.wal_begins?.0.midpoint(said.flushed?.0)))
    }

    /// How many segments may wait for replay.
    async fn affordable_lead(&self) -> anyhow::Result<u64> {
        let free = VolumeSpace::measure(&self.member.server.layout).await?.free;
        Ok((free / 4 / self.size.bytes()).clamp(2, MAX_SEGMENTS_AHEAD))
    }

    fn is_allowed(&self) -> bool {
        let facts = self.member.server.facts.get();
        facts.run == self.run
            && facts.upstream.is_none()
            && self.member.server.postmaster.current_state().pid().is_some()
            && self.member.promise.get().sealed_below <= self.from.epoch
            && ensure_recorded_leader(self.member, self.from).is_ok()
    }

    async fn place(&mut self, file: PathBuf, name: String, history: &History) -> anyhow::Result<()> {
        let member = self.member;
        let (timeline, number) =
            self.size.parse_file_name(&name).ok_or_else(|| anyhow!("{name} is no segment"))?;
        let lock = Arc::clone(&member.wal_lock).lock_owned().await;
        ensure!(self.is_allowed(), "the leader has changed, or PostgreSQL has stopped");
        member.server.facts.update(|facts| facts.end = None);
        let (wal, history) = (member.server.layout.wal(), history.up_to(timeline));
        // As in a stream, a timeline's history comes before its WAL. The lock goes with the work, which outlives a
        // cancelled act.
        let placing = move || {
            fed_files::write_histories(&wal, &history)?;
            fed_files::install_segment(&wal, &file, &name, &history).map(|()| lock)
        };
        let _lock = run_in_order(placing).await??;
        self.end = Position { timeline, lsn: self.size.start_of(number + 1) };
        self.fed_at = clock::now();
        Ok(())
    }

    /// Waits until at most `lead` segments are left to replay, or until replay needs more WAL for one long record.
    async fn wait_for_replay(&mut self, lead: u64) -> anyhow::Result<()> {
        let (mut known, mut moved_at) = (None, clock::now());
        loop {
            let replayed = self.replayed_segment().await?;
            if let Some(number) = replayed {
                self.member.act_progress.note(
                    WORK,
                    number * self.size.bytes(),
                    self.stream_begins().map(|it| it.0),
                );
            }
            if replayed.is_some_and(|number| number + lead >= self.size.segment(self.end.lsn)) {
                return Ok(());
            }
            ensure!(self.is_allowed(), "the leader has changed, or PostgreSQL has stopped");
            if replayed > known {
                (known, moved_at) = (replayed, clock::now());
                self.fed_at = moved_at;
            } else if clock::now().since(moved_at) >= REPLAY_PATIENCE {
                bail!("replay stands before {}", self.end);
            }
            replay::wake(&self.member.server.layout, &self.member.config.cluster).await?;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The process title also shows how far a long record has been read, and needs no session.
    async fn replayed_segment(&self) -> anyhow::Result<Option<u64>> {
        let server = &self.member.server;
        let read = replayed_segment(&server.layout, self.size).await?;
        let replayed = match server.session().await {
            Ok(session) => received_and_replayed(&session).await?.1,
            Err(_) => None,
        };
        Ok(read.max(replayed.map(|lsn| self.size.segment(lsn))))
    }
}
