//! Restores a backup, over the copy or beside it. That takes time, and can fail halfway.

use std::cmp::Reverse;

use anyhow::Result;
use ha::site::{CatchUpStep, Feed, Staging, StartNotice};
use ha::{Bootstrap, Instant, Position, Postgres};

use super::gives_up;
use super::surveys::passes;
use crate::sites::log::{SiteLog, TimelineHistory};
use crate::sites::member::SiteMember;
use crate::sites::stores::{Backup, Link, Point, SharedStore};
use crate::sites::world::Pair;

/// After this many failures, a backup neither holds up a promotion nor costs a member its copy.
const MAX_ATTEMPTS: usize = 2;

#[derive(Default)]
pub(super) struct Restores {
    running: Option<Download>,
    staged: Option<(Download, SiteLog)>,
    /// The store and the backup of each failure. One without a backup counts for the whole store.
    pub(super) failures: Vec<(usize, Option<Position>)>,
}

pub(super) struct ChosenBackup {
    source: StartNotice,
    history: TimelineHistory,
    store: usize,
    backup: Backup,
    failures: usize,
}

struct Download {
    chosen: ChosenBackup,
    /// The copy that stays meanwhile, and that the new one must get beyond.
    beside: Option<Point>,
    answers_left: u64,
    heard_at: Instant,
    /// An error ends the attempt, whereas a silent store is asked again.
    was_refused: bool,
}

impl ChosenBackup {
    pub(super) fn is_promising(&self) -> bool {
        self.failures < MAX_ATTEMPTS
    }
}

impl Download {
    /// The restored log. `None` if the backup or the WAL that it needs is damaged or gone.
    fn finish(&self, stores: &[SharedStore], s: usize) -> Result<Option<SiteLog>> {
        let ChosenBackup { source, history, store, backup, .. } = &self.chosen;
        if !stores[*store].backups(source).any(|it| it.log.end() == backup.log.end() && !it.is_damaged) {
            return Ok(None);
        }
        let mut log = SiteLog::clone(&backup.log);
        let reached = |end: Position| Point::in_wal_of(source, end);
        while self.beside.as_ref().is_some_and(|copy| !passes(&reached(log.end()), copy, source)) {
            let reachable = stores.iter().filter(|it| it.links[s].is_up());
            let mut found = reachable.filter_map(|it| it.segment(source, history, log.next_lsn()));
            let Some(segment) = found.find(|it| !it.is_damaged) else { return Ok(None) };
            log.append(segment.entry)?;
        }
        Ok(Some(log))
    }
}

impl SiteMember {
    /// The newest of the backups that have failed least often. A member without a copy never gives up.
    pub(super) fn choose_backup(&self) -> Option<ChosenBackup> {
        let surveys = self.tasks.surveys.as_ref()?;
        let history = surveys.history()?;
        let is_stuck = self.view.site.as_ref()?.feed == Feed::Lost || surveys.requested_at.is_some();
        let is_stuck = is_stuck && !self.view.promise.is_stranded_by_damage(&surveys.source);
        let gap =
            self.measured_copy().filter(|copy| is_stuck && surveys.continues(copy)).map(|it| it.end.lsn);
        let failures = |store, backup: &Backup| {
            let count = |end| self.tasks.restores.failures.iter().filter(|it| **it == (store, end)).count();
            count(None).max(count(Some(backup.log.end())))
        };
        let (store, backup) = (0..)
            .zip(&surveys.stores)
            .flat_map(|(store, survey)| survey.backups.iter().map(move |backup| (store, backup)))
            .filter(|(_, it)| history.contains(it.log.end()) && Some(it.log.end().lsn) > gap)
            .min_by_key(|(store, it)| (failures(*store, it), Reverse(it.log.end())))?;
        let chosen = ChosenBackup {
            source: surveys.source.clone(),
            history: history.clone(),
            store,
            backup: backup.clone(),
            failures: failures(store, backup),
        };
        (chosen.is_promising() || !self.view.promise.has_whole_copy()).then_some(chosen)
    }

    fn adopt_copy(&mut self, source: StartNotice, log: SiteLog) {
        self.log = log;
        self.tasks.fed = None;
        let promise = &mut self.view.promise;
        promise.bootstrap = Bootstrap::Member;
        promise.system_identifier = Some(source.system_identifier);
        promise.forget_copy();
        promise.join(source);
        self.set_stopped(true, false);
    }

    fn take_staged(&mut self) -> Option<(Download, SiteLog)> {
        self.site().staging = Staging::Incomplete;
        self.tasks.restores.staged.take()
    }
}

impl Pair {
    /// Whether a fresh read of the record shows a standby site that follows `start`.
    fn still_follows(&self, s: usize, m: usize, start: &StartNotice) -> bool {
        let site = &self.sites[s];
        site.members[m].without_api_until <= self.now
            && site.record.is_standby_site()
            && site.record.start_notice() == Some(start)
    }

    fn begin_download(&mut self, s: usize, m: usize, chosen: ChosenBackup, beside: Option<Point>) {
        self.trace(s, m, format_args!("downloads {} from store {}", chosen.backup.log.end(), chosen.store));
        self.judge.promotions[s].iter_mut().for_each(|it| it.has_begun_restore = true);
        let download = Download {
            chosen,
            beside,
            answers_left: self.backup_size,
            heard_at: self.now,
            was_refused: false,
        };
        self.sites[s].members[m].tasks.restores.running = Some(download);
    }

    pub(in crate::sites) fn restore_in_place(
        &mut self,
        s: usize,
        m: usize,
        start: &StartNotice,
    ) -> Result<()> {
        let chosen = self.sites[s].members[m].choose_backup().filter(|it| it.source == *start);
        let Some(chosen) = chosen.filter(|_| self.still_follows(s, m, start)) else { return Ok(()) };
        self.judge.observe_restore(&self.sites, &self.stores, s, m)?;
        self.judge.observe_discard(&self.sites[s], s, m, self.now)?;
        let member = &mut self.sites[s].members[m];
        member.take_staged();
        member.stop(false);
        member.log = SiteLog::default();
        member.view.promise.rewinding = member.view.promise.bootstrap == Bootstrap::Member;
        member.view.postgres = Postgres::Busy { with: "a restore".to_owned() };
        self.begin_download(s, m, chosen, None);
        Ok(())
    }

    /// Begins or cancels the restore beside the copy, as the last decision has ordered.
    pub(super) fn stage(&mut self, s: usize, m: usize) {
        let member = &mut self.sites[s].members[m];
        if !member.knows_of_promotion() {
            member.take_staged();
        }
        if member.orders.catch_up.is_none_or(|it| it.step != CatchUpStep::Restoring) {
            member.tasks.restores.running.take_if(|it| it.beside.is_some());
        } else if member.site().staging == Staging::Incomplete
            && member.tasks.restores.running.is_none()
            && let Some((chosen, present)) = member.choose_backup().zip(member.measured_copy())
        {
            if member.volume.has_room {
                self.begin_download(s, m, chosen, Some(present));
            } else {
                member.site().staging = Staging::NoRoom;
            }
        }
    }

    pub(super) fn download(&mut self, s: usize, m: usize) -> Result<()> {
        let member = &mut self.sites[s].members[m];
        let restores = &mut member.tasks.restores;
        let Some(download) = &mut restores.running else { return Ok(()) };
        let link = self.stores[download.chosen.store].links[s];
        if link.answers(self.now, &mut self.dice) {
            download.answers_left -= 1;
            download.heard_at = self.now;
        }
        download.was_refused |= link == Link::Refuses;
        let has_failed =
            gives_up(link, self.now.since(download.heard_at)) || (download.was_refused && link.is_up());
        let Some(download) = restores.running.take_if(|it| has_failed || it.answers_left == 0) else {
            return Ok(());
        };
        match download.finish(&self.stores, s)?.filter(|_| !has_failed) {
            Some(log) if download.beside.is_some() => {
                restores.staged = Some((download, log));
                member.site().staging = Staging::Ready;
            }
            Some(log) => member.adopt_copy(download.chosen.source, log),
            None => {
                let backup = link.is_up().then(|| download.chosen.backup.log.end());
                restores.failures.push((download.chosen.store, backup));
                member.break_off_restore();
            }
        }
        Ok(())
    }

    pub(in crate::sites) fn install_staged(&mut self, s: usize, m: usize) -> Result<()> {
        let member = &mut self.sites[s].members[m];
        if member.without_api_until <= self.now
            && let Some((download, log)) = member.take_staged()
            && member.measured_copy() == download.beside
            && self.still_follows(s, m, &download.chosen.source)
        {
            self.judge.observe_restore(&self.sites, &self.stores, s, m)?;
            self.judge.count("staged restores");
            self.sites[s].members[m].adopt_copy(download.chosen.source, log);
        }
        Ok(())
    }
}
