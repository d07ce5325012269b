//! Checks that the source has sessions and locks to spare for the copy, and that the volume has room.

use postgres::files::volume::VolumeSpace;
use postgres::{Layout, Session};
use serde::Deserialize;

use super::{Obstacle, SourceRoles, SurveyedDatabase};
use crate::foreign::{ForeignError, ForeignSession};
use crate::{ImportFailure, ImportPlan};

/// How many sessions the copy has on the source beside those of its jobs.
const OTHER_SESSIONS: usize = 4;

/// What the copy shares with the source's clients.
#[derive(Deserialize)]
pub(super) struct SourceCapacity {
    free_sessions: usize,
    lock_holders: u64,
    locks_per_holder: u64,
}

impl SourceCapacity {
    pub(super) async fn read(source: &mut ForeignSession) -> Result<Self, ForeignError> {
        const QUERY: &str = "
            SELECT greatest(0, current_setting('max_connections')::int + 1 - sum(numbackends)
                               - current_setting('superuser_reserved_connections')::int) AS free_sessions,
                   current_setting('max_connections')::int + current_setting('max_worker_processes')::int
                       + current_setting('max_prepared_transactions')::int AS lock_holders,
                   current_setting('max_locks_per_transaction')::int AS locks_per_holder
              FROM pg_stat_database";
        source.row("read the limits on sessions and locks", QUERY, &[]).await
    }

    /// The lock table is checked by arithmetic, because a trial that fills it makes clients' statements fail.
    pub(super) fn obstacles(&self, jobs: usize, tables: u64) -> impl Iterator<Item = Obstacle> + use<> {
        let (needed, free) = (jobs + OTHER_SESSIONS, self.free_sessions);
        let per_holder = tables.div_ceil(self.lock_holders.max(1));
        let locks = Obstacle::LockTable { tables, advised: per_holder + self.locks_per_holder };
        let sessions = (needed > free).then_some(Obstacle::Sessions { needed, free });
        sessions.into_iter().chain((per_holder > self.locks_per_holder).then_some(locks))
    }
}

pub(super) fn check_connection_limits(
    plan: &ImportPlan,
    roles: &SourceRoles,
    databases: &[SurveyedDatabase],
) -> Vec<Obstacle> {
    let Some(user) = roles.find(&plan.source.user).filter(|user| !user.has("SUPERUSER")) else {
        return Vec::new();
    };
    let needed = plan.jobs + OTHER_SESSIONS;
    databases
        .iter()
        .map(|database| ("DATABASE", &database.name, database.connection_limit))
        .chain([("ROLE", &user.name, user.connection_limit)])
        .filter(|(_, _, limit)| usize::try_from(*limit).is_ok_and(|limit| limit < needed))
        .map(|(kind, name, _)| Obstacle::ConnectionLimit { kind, name: name.clone(), needed })
        .collect()
}

pub(super) async fn check_space(
    local: &Session,
    layout: &Layout,
    databases: &[SurveyedDatabase],
) -> Result<Option<Obstacle>, ImportFailure> {
    const QUERY: &str = "SELECT pg_size_bytes(current_setting('max_wal_size'))";
    let wal: i64 = local.value("read max_wal_size", QUERY, &[]).await?;
    let data = databases.iter().map(|database| database.contents.bytes).sum();
    Ok(lack_of_space(data, wal.unsigned_abs(), VolumeSpace::measure(layout).await?))
}

fn lack_of_space(data: u64, max_wal: u64, volume: VolumeSpace) -> Option<Obstacle> {
    let needed = data + max_wal.min(data);
    // The advice leaves room for sorting indexes, and for the WAL limit, which can grow with the volume.
    let advised = volume.size.saturating_sub(volume.free) + 2 * data + data / 10;
    (needed > volume.free).then_some(Obstacle::Space { needed, free: volume.free, advised })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_source_needs_sessions_and_locks_to_spare() {
        let source = SourceCapacity { free_sessions: 8, lock_holders: 108, locks_per_holder: 64 };
        assert_eq!(source.obstacles(4, 5000).count(), 0);
        let expected =
            [Obstacle::Sessions { needed: 9, free: 8 }, Obstacle::LockTable { tables: 11000, advised: 166 }];
        assert_eq!(source.obstacles(5, 11000).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn the_advised_size_has_room_for_data_and_wal() {
        let with_size = |gib: u64, wal: u64| {
            lack_of_space(10 << 30, wal << 30, VolumeSpace { size: gib << 30, free: (gib - 1) << 30 })
        };
        assert!(with_size(11, 1).unwrap().to_string().contains("`size: 22Gi`"));
        assert_eq!((with_size(12, 1), with_size(22, 100)), (None, None));
    }
}
