//! Runs PostgreSQL for the copy: fast, silent and without durability, because a crash discards the directory.
//!
//! The parameters are on the command line, so that no later start can inherit them.

use std::path::Path;

use anyhow::ensure;
use ha::{Names, StopMode};
use postgres::Major;
use postgres::files::binaries::Binaries;
use postgres::files::off_thread;
use postgres::settings::{GateState, WalRetention};

use crate::acts::{start, stop};
use crate::configuration::memory_limit::read_memory_limit;
use crate::member::Member;
use crate::server::local_server::LocalServer;

const PARAMETERS: &[&str] = &[
    "fsync=off",
    "full_page_writes=off",
    "archive_mode=off",
    // Indexes are then built without WAL.
    "wal_level=minimal",
    "max_wal_senders=0",
    "wal_keep_size=0",
    // Only indexes are built in parallel. A parallel query could fill the pod's `/dev/shm`.
    "max_parallel_workers_per_gather=0",
    "max_logical_replication_workers=0",
    "autovacuum=off",
    // Statements and errors can hold passwords and rows.
    "log_min_messages=fatal",
    "log_min_error_statement=panic",
    "log_error_verbosity=terse",
    "pg_stat_statements.track=none",
    // The user's limits are meant for applications.
    "statement_timeout=0",
    "lock_timeout=0",
    "idle_session_timeout=0",
    "idle_in_transaction_session_timeout=0",
    "temp_file_limit=-1",
    "default_transaction_read_only=off",
];
const PARAMETERS_FROM_17: &[&str] = &[
    "transaction_timeout=0",
    "summarize_wal=off",
    // A trigger on `login` would fire in the session that is to disable it.
    "event_triggers=off",
];
/// Any other library could start a worker that, like `pg_cron`, runs the source's jobs on half of the data.
const LIBRARIES_WITHOUT_WORKERS: [&str; 6] =
    ["auth_delay", "auto_explain", "passwordcheck", "pg_stat_statements", "pgaudit", "vector"];
/// The sessions of the agent, and those of the import beside its jobs.
const OTHER_CONNECTIONS: u32 = 15;

pub(super) async fn restart_for_load(member: &Member, binaries: &Binaries, jobs: u16) -> anyhow::Result<()> {
    const CONNECTIONS: &str = "SELECT current_setting('max_connections')::int";
    const BYTES: &str = "SELECT pg_size_bytes(current_setting($1))";
    let server = &member.server;
    let connections: i32 = server.session().await?.value("read max_connections", CONNECTIONS, &[]).await?;
    let connections = connections.unsigned_abs().max(u32::from(jobs) + OTHER_CONNECTIONS);
    // The default limits of WAL could fill a small volume.
    let retention = server.retention_with(server.segment_size().await?);
    let limits = retention.into_iter().flat_map(WalRetention::parameters);
    let mut parameters: Vec<_> = limits.map(|(name, value)| format!("{name}={value}")).collect();
    let newer = PARAMETERS_FROM_17.iter().filter(|_| binaries.major() >= Major(17));
    parameters.extend(PARAMETERS.iter().chain(newer).map(ToString::to_string));
    parameters.push(format!("max_connections={connections}"));
    let allows_workers = !may_start_workers(member).await?;
    parameters.extend((!allows_workers).then(|| "max_worker_processes=0".to_owned()));
    if let Some(limit) = read_memory_limit().and_then(|limit| limit.try_into().ok()) {
        let session = server.session().await?;
        let shared = session.value("read the shared memory", BYTES, &[&"shared_memory_size"]).await?;
        let wanted = session.value("read maintenance_work_mem", BYTES, &[&"maintenance_work_mem"]).await?;
        parameters
            .push(format!("maintenance_work_mem={}", sort_memory(limit, shared, jobs).min(wanted) >> 10));
    }

    stop::stop_postgres(member, StopMode::Fast).await?;
    server.facts.update(|facts| facts.names = Names::Alone);
    start::write_configuration(member, None, &Names::Alone, GateState::Closed).await?;
    start::launch_with_parameters(member, binaries, &parameters).await?;
    start::wait_until_up(member).await?;
    ensure!(
        !(allows_workers && may_start_workers(member).await?),
        "spec.postgres.sharedPreloadLibraries was changed meanwhile, so the import begins again"
    );
    Ok(())
}

/// Asks the running server for its libraries.
async fn may_start_workers(member: &Member) -> anyhow::Result<bool> {
    const LIBRARIES: &str = "SELECT current_setting('shared_preload_libraries')";
    let list: String =
        member.server.session().await?.value("read the preloaded libraries", LIBRARIES, &[]).await?;
    Ok(has_unknown_library(&list, &member.config.commit_guard))
}

fn has_unknown_library(list: &str, commit_guard: &Path) -> bool {
    list.split(',').map(str::trim).any(|library| {
        let name = library.trim_start_matches("$libdir/").trim_end_matches(".so");
        !(library.is_empty()
            || Path::new(library) == commit_guard
            || LIBRARIES_WITHOUT_WORKERS.contains(&name))
    })
}

/// The bytes that each job may sort in. Half of what is left stays for the processes themselves and for dirty pages.
fn sort_memory(limit: i64, shared: i64, jobs: u16) -> i64 {
    const OTHER_PROCESSES: i64 = 64 << 20;
    ((limit - shared - OTHER_PROCESSES) / 2 / i64::from(jobs.max(1))).max(2 << 20)
}

/// Makes the copy durable. The flush has no time limit, because the kernel reports no progress.
pub(super) async fn stop_and_flush(member: &Member, binaries: &Binaries) -> anyhow::Result<()> {
    let flush = || {
        member.act_progress.note("flushing the imported data", 0, None);
        off_thread::sync_file_system(member.server.layout.data())
    };
    // Behind gigabytes of unwritten pages, the stop could seem to stall and be ended by a kill.
    flush().await?;
    stop_cleanly(member, binaries).await?;
    Ok(flush().await?)
}

pub(super) async fn stop_cleanly(member: &Member, binaries: &Binaries) -> anyhow::Result<()> {
    stop::stop_postgres(member, StopMode::Fast).await?;
    ensure_stopped_cleanly(&member.server, binaries).await
}

pub(super) async fn ensure_stopped_cleanly(server: &LocalServer, binaries: &Binaries) -> anyhow::Result<()> {
    ensure!(
        server.read_control_file(binaries).await?.state.is_clean(),
        "PostgreSQL did not stop cleanly after the copy, so rows could be missing; check the volume and the pod's memory"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_libraries_leave_workers_on() {
        let lists =
            ["", "/bin/guard.so,pgaudit, $libdir/auto_explain.so", "/bin/guard.so,pg_cron", "/own/pgaudit"];
        assert_eq!(
            lists.map(|list| has_unknown_library(list, Path::new("/bin/guard.so"))),
            [false, false, true, true]
        );
    }

    #[test]
    fn all_sorts_fit_beside_the_shared_memory() {
        assert_eq!(
            [128, 256, 1024].map(|limit: i64| sort_memory(limit << 20, 144 << 20, 4) >> 20),
            [2, 6, 102]
        );
    }
}
