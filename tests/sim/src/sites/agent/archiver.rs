//! Writes WAL and backups to the stores, and applies the retention.

use std::rc::Rc;

use ha::site::Rescued;
use ha::{Lsn, Position};

use crate::sites::stores::{Backup, Link};
use crate::sites::world::Pair;

impl Pair {
    pub(super) fn archive_and_back_up(&mut self, s: usize, m: usize) {
        let retention = self.retention.filter(|_| !self.is_calm());
        let member = &self.sites[s].members[m];
        let Some(start) = member.view.promise.site.copy.as_ref().filter(|_| member.serves()) else { return };
        for store in &mut self.stores {
            if !self.dice.permille(200) {
                continue;
            }
            let directory = store.directories.entry(start.tenure.clone()).or_default();
            if store.links[s] == Link::DropsWal {
                directory.given_up = directory.given_up.max(Some(member.log.end()));
            } else if store.links[s].takes_wal() && Some(member.log.end()) > directory.given_up {
                directory.push(&member.log, start);
                if self.makes_backups
                    && self.dice.permille(if directory.has_backup_for(&member.log) { 80 } else { 800 })
                {
                    let log = Rc::new(member.log.clone());
                    directory.backups.push(Backup { log, is_damaged: false });
                    if let Some(kept) = retention {
                        directory.expire(kept);
                    }
                }
            }
        }
    }

    /// Archives all but the shutdown checkpoint. A switchover needs every store, and none may have a gap.
    pub(in crate::sites) fn archive_last_wal(&mut self, s: usize, m: usize, end: Position) {
        if self.complete_archives(s, m, Lsn(end.lsn.0 - 1)) == self.stores.len() {
            self.sites[s].members[m].site().last_wal = Some((end, String::new()));
        }
    }

    pub(in crate::sites) fn rescue(&mut self, s: usize, m: usize, end: Position) {
        let is_saved = self.complete_archives(s, m, end.lsn) > 0;
        let member = &mut self.sites[s].members[m];
        if let Some(tenure) = member.view.promise.tenure().filter(|_| is_saved).cloned() {
            member.site().rescued = Some(Rescued { tenure, end, repository: String::new() });
        } else {
            member.tasks.rescue_failed_at = Some(self.now);
            self.judge.promotions[s].iter_mut().for_each(|it| it.has_failed_rescue = true);
        }
    }

    /// Archives the log up to `limit`. Returns how many stores can then restore it.
    fn complete_archives(&mut self, s: usize, m: usize, limit: Lsn) -> usize {
        let member = &self.sites[s].members[m];
        let Some(start) = &member.view.promise.site.copy else { return 0 };
        let log = member.log.up_to(limit);
        let mut count = 0;
        for store in self.stores.iter_mut().filter(|it| it.links[s].takes_wal()) {
            if let Some(directory) =
                store.directories.get_mut(&start.tenure).filter(|it| it.has_backup_for(&log))
            {
                directory.push(&log, start);
                count += 1;
            }
        }
        count
    }
}
