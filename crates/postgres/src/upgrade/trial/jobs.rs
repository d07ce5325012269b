//! Chooses how many databases are converted at once.
//!
//! The jobs must fit the servers' settings as they are. A private server with more connections or locks would
//! note that in its WAL and control file, and standbys would then need as many (P19).

use crate::command::container::ContainerLimits;
use crate::server::session::{SqlError, column};
use crate::upgrade::UpgradeError;
use crate::upgrade::new_directory::TIMEOUT;
use crate::{Layout, Session};

/// For a program and its backend in a small database.
const BYTES_PER_JOB: u64 = 128 << 20;
/// About four times what a relation with ten columns takes.
const BYTES_PER_OBJECT: u64 = 16 << 10;
/// A job has one connection, but the backends of its earlier ones may not have exited yet.
const CONNECTIONS_PER_JOB: u64 = 4;

/// What the job of one database needs.
#[derive(Debug, Clone, Copy)]
pub(super) struct JobSize {
    /// `pg_dump` keeps these until it ends. A restore needs no more in several jobs, because they share
    /// `--transaction-size`.
    locks: u64,
    objects: u64,
}

impl JobSize {
    pub(super) async fn read(database: &Session) -> Result<Self, SqlError> {
        const QUERY: &str = "
            SELECT count(*) FILTER (WHERE relkind IN ('r', 'p', 'v', 'm', 'S', 'f')),
                count(*) + (SELECT count(*) FROM pg_largeobject_metadata)
            FROM pg_class WHERE oid >= 16384";
        let [locks, objects] = read_counts(database, "count the objects of a database", QUERY).await?;
        Ok(Self { locks, objects })
    }
}

/// What a server has for all of its sessions together.
#[derive(Debug, Clone, Copy)]
pub(super) struct ServerCapacity {
    connections: u64,
    locks: u64,
}

impl ServerCapacity {
    pub(super) async fn read(server: &Layout) -> Result<Self, UpgradeError> {
        const QUERY: &str = "
            SELECT connections, connections * current_setting('max_locks_per_transaction')::int8
            FROM (SELECT current_setting('max_connections')::int8) s (connections)";
        let session = Session::open(server, TIMEOUT).await?;
        let [connections, locks] = read_counts(&session, "read the server's limits", QUERY).await?;
        Ok(Self { connections, locks })
    }
}

async fn read_counts(
    session: &Session,
    what: &'static str,
    query: &'static str,
) -> Result<[u64; 2], SqlError> {
    let row = session.row(what, query, &[]).await?;
    Ok([column::<i64>(what, &row, 0)?, column::<i64>(what, &row, 1)?].map(i64::unsigned_abs))
}

/// The most jobs that fit even if each gets the largest database. `servers` are the old and the new one.
pub(super) fn choose_jobs(
    container: ContainerLimits,
    servers: [ServerCapacity; 2],
    databases: &[JobSize],
) -> usize {
    let locks = databases.iter().map(|it| it.locks).fold(1, u64::max);
    let objects = databases.iter().map(|it| it.objects).fold(0, u64::max);
    let processes = container.processes(BYTES_PER_JOB + objects * BYTES_PER_OBJECT);
    servers
        .iter()
        .map(|server| (server.connections / CONNECTIONS_PER_JOB).min(server.locks / locks))
        .map(|fitting| usize::try_from(fitting).unwrap_or(usize::MAX))
        .fold(processes, usize::min)
        .max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_jobs_fit_the_container_and_both_servers() {
        let jobs = |gibibytes: u64, new_connections: u64, locks: u64, objects: u64| {
            let container = ContainerLimits { processors: 6, memory: Some(gibibytes << 30) };
            let servers = [100, new_connections]
                .map(|connections| ServerCapacity { connections, locks: connections * 64 });
            choose_jobs(container, servers, &[JobSize { locks: 0, objects: 0 }, JobSize { locks, objects }])
        };
        assert_eq!(jobs(16, 100, 0, 0), 6, "processors");
        assert_eq!(jobs(1, 100, 1000, 4000), 5, "memory");
        assert_eq!(jobs(1, 100, 0, 1_000_000), 1, "large objects");
        assert_eq!(jobs(16, 12, 10, 40), 3, "connections");
        assert_eq!(jobs(16, 1000, 3000, 3000), 2, "locks");
        assert_eq!(jobs(16, 100, 7000, 7000), 1, "more locks than the server promises");
    }
}
