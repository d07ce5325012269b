//! Finds what in the data or on the volume keeps a cluster from a major upgrade.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio_postgres::types::ToSql;

use super::directories::exclusively;
use super::new_directory::TIMEOUT;
use super::{UntrustedCode, UpgradeError};
use crate::command::deadline::Deadline;
use crate::files::durable::DurableError;
use crate::files::volume::VolumeSpace;
use crate::replication::subscriptions::list_subscriptions;
use crate::server::session::{SqlError, column};
use crate::{Layout, Major, Session};

/// How long a consumer may take to confirm. The leader's stop waits as long for it.
const CONFIRMATION: Duration = Duration::from_secs(5);
/// How long a database can stay listed after a forced drop has ended its sessions.
const FORCED_DROP: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DataObstacle {
    #[error("the tablespace {0:?} cannot be upgraded: move its content to pg_default, and drop it")]
    Tablespace(String),
    #[error("pg_upgrade refuses the line break in the name of the database {0:?}: rename it")]
    DatabaseName(String),
    #[error(
        "pg_upgrade cannot start PostgreSQL 17.0 to 17.5 with a max_slot_wal_keep_size: set spec.version back, and \
         first change to an image of 17.6 or later"
    )]
    EarlyMinor,
    #[error("the volume has no {feature} ({why}): move the cluster to another storage class")]
    Volume { feature: &'static str, why: String },
    #[error("the volume has {} MiB free, too little for two copies of the new catalog: enlarge it", .free >> 20)]
    Room { free: u64 },
    #[error("the new image cannot create a directory like the data's: {0}; use an image with its locale")]
    Initdb(String),
    #[error("pg_upgrade --check objects: {0}; change what it names, or drop that with its data")]
    Check(String),
    #[error("the new version does not run with the cluster's settings: {0}; correct spec.postgres")]
    Settings(String),
    #[error("the new version refuses the parameters of the pool {pool}: {why}; correct them in spec.pools")]
    PoolParameters { pool: String, why: String },
    #[error(
        "{what} cannot be carried over to the new version: {why}; change that object, drop it with its data, or use an image \
         with the same extensions and the latest minor version"
    )]
    Restore { what: String, why: String },
    #[error("the definitions of the database {database:?} could not be read: {why}")]
    Dump { database: String, why: String },
    #[error(
        "the definitions of the database {database:?} cannot be read during an exclusive lock on {}: let that \
         transaction end, and the check is repeated",
        name_some(.tables)
    )]
    Locked { database: String, tables: Vec<String> },
    #[error(transparent)]
    UntrustedCode(UntrustedCode),
    #[error(
        "an upgrade from PostgreSQL 15 or 16 would lose the position of the {0}: drop it, and create it again afterwards, which loses the changes in between"
    )]
    LogicalReplication(String),
    #[error(
        "an upgrade from PostgreSQL 15 or 16 would lose the position of the {0}: stop the publisher's writes, let \
         it catch up, drop it, and afterwards create it again WITH (copy_data = false); without that option, empty \
         its tables first, or they get every row twice"
    )]
    Subscription(String),
    #[error(
        "the consumer of the slot {0:?} has not confirmed the present position within 5 s: let it catch up \
         and confirm more often, or drop the slot, which loses the changes that it has not delivered"
    )]
    SlotBehind(String),
}

/// Joins as many names as fit into a message.
pub(super) fn name_some(names: &[String]) -> String {
    text::name_some(names, 8)
}

/// `pg_dump` reports a lock only as a timeout. A lock that is merely requested holds it up too.
pub(super) async fn of_failed_dump(
    layout: &Layout,
    database: &str,
    why: String,
) -> Result<DataObstacle, UpgradeError> {
    const LOCKED: &str = "
        SELECT format('%s (%s)', relation::regclass, coalesce('process ' || pid, 'a prepared transaction'))
        FROM pg_locks JOIN pg_class c ON c.oid = relation JOIN pg_database d ON d.oid = database
        WHERE datname = current_database() AND locktype = 'relation' AND mode = 'AccessExclusiveLock'
            AND relkind IN ('r', 'p') AND relpersistence <> 't' ORDER BY 1";
    let session = Session::open_database(layout, database, TIMEOUT).await?;
    let (database, tables) = (database.to_owned(), texts(&session, "list locked tables", LOCKED, &[]).await?);
    Ok(if tables.is_empty() {
        DataObstacle::Dump { database, why }
    } else {
        DataObstacle::Locked { database, tables }
    })
}

/// The first column of each row.
pub(super) async fn texts(
    session: &Session,
    what: &'static str,
    query: &'static str,
    parameters: &[&(dyn ToSql + Sync)],
) -> Result<Vec<String>, SqlError> {
    session.rows(what, query, parameters).await?.iter().map(|row| column(what, row, 0)).collect()
}

/// The databases that admit connections.
pub(super) async fn list_databases(layout: &Layout) -> Result<Vec<String>, UpgradeError> {
    const QUERY: &str =
        "SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY oid";
    Ok(texts(&Session::open(layout, TIMEOUT).await?, "list the databases", QUERY, &[]).await?)
}

/// Turns the failure of work in a database into `None` if that database has been dropped.
pub(super) async fn unless_dropped<T>(
    layout: &Layout,
    database: &str,
    result: Result<T, UpgradeError>,
) -> Result<Option<T>, UpgradeError> {
    let error = match result {
        Ok(done) => return Ok(Some(done)),
        Err(error) => error,
    };
    let deadline = Deadline::after(FORCED_DROP);
    while list_databases(layout).await?.iter().any(|name| name == database) {
        if deadline.passed() {
            return Err(error);
        }
        deadline.sleep(Duration::from_millis(500)).await;
    }
    Ok(None)
}

pub(super) async fn in_catalog(layout: &Layout) -> Result<Vec<DataObstacle>, UpgradeError> {
    const QUERY: &str =
        "SELECT spcname::text FROM pg_tablespace WHERE spcname NOT IN ('pg_default', 'pg_global') ORDER BY 1";
    // With `-b`, these releases reject the file's value even if the command line overrides it. The trial does not
    // start the old server, so it would not notice.
    const EARLY_MINOR: &str = "
        SELECT current_setting('server_version_num')::int BETWEEN 170000 AND 170005
            AND current_setting('max_slot_wal_keep_size') <> '-1'";
    let session = Session::open(layout, TIMEOUT).await?;
    let tablespaces = texts(&session, "list the tablespaces", QUERY, &[]).await?;
    let is_early: bool = session.value("read the minor version", EARLY_MINOR, &[]).await?;
    let names = list_databases(layout).await?.into_iter().filter(|name| name.contains(['\n', '\r']));
    Ok(tablespaces
        .into_iter()
        .map(DataObstacle::Tablespace)
        .chain(names.map(DataObstacle::DatabaseName))
        .chain(is_early.then_some(DataObstacle::EarlyMinor))
        .collect())
}

/// What a standby tells the leader about its volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum VolumeFitness {
    Fit { free: u64 },
    Unfit { why: String },
}

impl VolumeFitness {
    pub async fn probe(layout: &Layout) -> Self {
        let probed = exclusively(layout, |layout| {
            Ok(match on_volume(layout)?.first() {
                Some(obstacle) => Self::Unfit { why: obstacle.to_string() },
                None => Self::Fit { free: VolumeSpace::of(layout.volume())?.free },
            })
        });
        probed.await.unwrap_or_else(|error| Self::Unfit {
            why: format!("{error}: see whether the volume is full or read-only"),
        })
    }

    /// A standby needs room for the archive and for the directory that it unpacks.
    pub fn obstacle(&self, catalog_bytes: u64) -> Option<String> {
        match self {
            Self::Fit { free } => {
                (free / 2 < catalog_bytes).then(|| DataObstacle::Room { free: *free }.to_string())
            }
            Self::Unfit { why } => Some(why.clone()),
        }
    }
}

pub(super) fn on_volume(layout: &Layout) -> Result<Vec<DataObstacle>, UpgradeError> {
    let probe = layout.state_directory().join("upgrade-probe");
    let link = probe.with_extension("link");
    // A crash may have left it.
    fs::remove_file(&link).ok();
    File::create(&probe).map_err(DurableError::at("create", &probe))?;
    let tried = [("hard links", fs::hard_link(&probe, &link)), ("file locks", lock_twice(&probe))];
    for file in [link, probe] {
        fs::remove_file(file).ok();
    }
    let lacking = tried.into_iter().filter_map(|(feature, result)| {
        Some(DataObstacle::Volume { feature, why: result.err()?.to_string() })
    });
    Ok(lacking.collect())
}

fn lock_twice(path: &Path) -> io::Result<()> {
    let (first, second) = (File::create(path)?, File::create(path)?);
    first.try_lock()?;
    match second.try_lock() {
        Err(TryLockError::WouldBlock) => Ok(()),
        Err(TryLockError::Error(error)) => Err(error),
        Ok(()) => Err(io::Error::other("it grants one lock twice")),
    }
}

/// `pg_upgrade` keeps logical slots and the state of subscriptions only from PostgreSQL 17 on, and refuses a
/// slot with changes that its consumer has not confirmed.
pub async fn replication_obstacles(layout: &Layout, old: Major) -> Result<Vec<DataObstacle>, UpgradeError> {
    const SLOTS: &str = "SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary ORDER BY 1";
    let session = Session::open(layout, TIMEOUT).await?;
    if old >= Major(17) {
        return Ok(slots_behind(&session).await?.into_iter().map(DataObstacle::SlotBehind).collect());
    }
    let slots = texts(&session, "list logical slots", SLOTS, &[]).await?;
    let subscriptions = list_subscriptions(&session).await?;
    let slots = slots.iter().map(|name| DataObstacle::LogicalReplication(format!("logical slot {name:?}")));
    Ok(slots.chain(subscriptions.iter().map(|it| DataObstacle::Subscription(it.to_string()))).collect())
}

async fn slots_behind(session: &Session) -> Result<Vec<String>, SqlError> {
    const WHAT: &str = "list the slots that are behind";
    const BEHIND: &str = "
        SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary
            AND (confirmed_flush_lsn >= $1::text::pg_lsn) IS NOT TRUE ORDER BY 1";
    let present: String =
        session.value("read the WAL position", "SELECT pg_current_wal_flush_lsn()::text", &[]).await?;
    if !texts(session, WHAT, BEHIND, &[&present]).await?.is_empty() {
        // Without commits, only full pages are flushed, and no consumer can confirm half a record. This empty
        // transaction's commit has the rest flushed.
        session.batch("flush the last WAL record", "SELECT pg_current_xact_id()").await?;
    }
    let deadline = Deadline::after(CONFIRMATION);
    loop {
        let behind = texts(session, WHAT, BEHIND, &[&present]).await?;
        if behind.is_empty() || deadline.passed() {
            return Ok(behind);
        }
        deadline.sleep(Duration::from_millis(100)).await;
    }
}
