//! Reads the state of a stopped PostgreSQL from its files.
//!
//! The result is cached, because it takes `pg_controldata` and `pg_waldump` to get it. The cache is valid
//! until the control file changes, as it does with every start, rewind and clone. Never cache the state of a
//! server that may still write its control file.

pub(super) mod cache;

use std::time::Duration;

use ha::{Bootstrap, Postgres, Stopped, Timeline};
use postgres::command::controldata::ClusterState;
use postgres::command::waldump::WalReader;

use self::cache::DataDirectoryStamp;
use crate::server::local_server::LocalServer;

const WAL_READ_TIMEOUT: Duration = Duration::from_secs(10);
const TO_BE_REPLACED: Stopped =
    Stopped { timeline: Timeline(0), was_standby: false, clean: false, end: None };

/// Returns [`Postgres::Stopped`], [`Postgres::Absent`] or [`Postgres::Unknown`]. The result is the server's
/// actual state only if all PostgreSQL processes have exited.
pub(crate) async fn read(server: &LocalServer) -> Postgres {
    if server.has_superseded_data().await && server.promise.get().bootstrap != Bootstrap::Empty {
        return Postgres::Stopped(TO_BE_REPLACED);
    }
    let files =
        DataDirectoryStamp::of(&server.layout, server.promise.get().bootstrap, server.acts.ended()).await;
    if let Some(known) = server.stopped_server_cache.known(&files) {
        return known;
    }
    let ended = server.postmaster.current_state().is_gone();
    let seen = read_uncached(server).await;
    if is_final(&seen, ended) {
        server.stopped_server_cache.keep(files, seen.clone());
    }
    seen
}

/// Whether `seen` may be cached. `ended` means that all processes of the server have exited.
///
/// During a switchover the next leader waits for this member's state, so a primary's files are read even
/// before its processes exit. A clean stop may be cached that early, because PostgreSQL does not write its
/// control file after the shutdown checkpoint.
fn is_final(seen: &Postgres, ended: bool) -> bool {
    match seen {
        Postgres::Unknown { .. } => false,
        Postgres::Stopped(stopped) => ended || stopped.clean,
        _ => ended,
    }
}

/// Whether the server was a primary and its shutdown checkpoint is durable.
pub(crate) async fn is_primary_shut_down(server: &LocalServer) -> bool {
    matches!(read(server).await, Postgres::Stopped(Stopped { clean: true, was_standby: false, .. }))
}

async fn read_uncached(server: &LocalServer) -> Postgres {
    if !server.layout.finds_data().await || server.promise.get().bootstrap == Bootstrap::Empty {
        return Postgres::Absent;
    }
    let promise = server.promise.get();
    let is_unfinished = promise.bootstrap == Bootstrap::Unrecorded && promise.system_identifier.is_none();
    match read_files(server).await {
        Ok(stopped) => Postgres::Stopped(stopped),
        // An import runs without `fsync`, so a loss of power can leave any file damaged. A running act may yet
        // finish the directory, and then this result must not outlive it.
        Err(_) if is_unfinished && !server.acts.is_acting() => Postgres::Stopped(TO_BE_REPLACED),
        Err(error) => Postgres::Unknown { why: format!("{error:#}") },
    }
}

async fn read_files(server: &LocalServer) -> anyhow::Result<Stopped> {
    let binaries = server.binaries()?;
    let data = server.layout.data();
    let control = server.read_control_file(&binaries).await?;
    let was_standby = control.state.is_standby();
    let end = if control.state == ClusterState::ShutDown {
        let reader = WalReader::new(&binaries, &data, control.segment);
        Some(reader.shutdown_end(&control, WAL_READ_TIMEOUT).await?)
    } else {
        None
    };
    Ok(Stopped { timeline: control.reached(), was_standby, clean: control.state.is_clean(), end })
}

#[cfg(test)]
mod tests {
    use ha::Timeline;

    use super::*;

    #[test]
    fn only_a_clean_stop_is_cached_while_processes_remain() {
        let stopped = |clean| {
            Postgres::Stopped(Stopped { timeline: Timeline(1), was_standby: false, clean, end: None })
        };
        assert!(is_final(&stopped(true), false) && is_final(&stopped(false), true));
        assert!(!is_final(&stopped(false), false), "it may be about to stop cleanly");
        assert!(!is_final(&Postgres::Absent, false), "a clone may be under way");
        assert!(!is_final(&Postgres::Unknown { why: String::new() }, true));
    }
}
