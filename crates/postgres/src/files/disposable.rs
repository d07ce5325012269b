//! Finds and removes the files that PostgreSQL's next start would remove.
//!
//! They can fill the volume, and a start needs space before it gets to them. The rules are those of PostgreSQL's
//! `RemovePgTempFiles`, `StartupReorderBuffer`, `AsyncShmemInit`, `RemoveTempXlogFiles` and `ResetUnloggedRelations`.
//! Members have no tablespaces.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::command::controldata::ClusterState;
use crate::files::durable::{DurableError, list_entries};
use crate::files::layout::Layout;

/// The files and directories of queries, temporary tables, logical decoding and notifications. Every start
/// removes them.
pub(crate) fn list_temporary(layout: &Layout) -> Result<Vec<PathBuf>, DurableError> {
    let data = layout.data();
    let mut found = list_named(&data.join("base/pgsql_tmp"), |name| name.starts_with("pgsql_tmp"))?;
    for database in list_databases(layout)? {
        found.extend(list_named(&database, is_temporary_relation)?);
    }
    for (_, slot) in list_entries(&data.join("pg_replslot"), fs::FileType::is_dir)? {
        found.extend(list_named(&slot, |name| name.starts_with("xid-"))?);
    }
    let is_segment = |name: &str| name.len() >= 4 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    found.extend(list_named(&data.join("pg_notify"), is_segment)?);
    Ok(found)
}

/// What only a start with recovery removes: the rows of unlogged tables, and half-made WAL segments.
fn list_lost_in_recovery(layout: &Layout, state: &ClusterState) -> Result<Vec<PathBuf>, DurableError> {
    let mut found = match state {
        // A primary that was stopped cleanly keeps its unlogged tables.
        ClusterState::ShutDown | ClusterState::StartingUp | ClusterState::Other(_) => return Ok(Vec::new()),
        ClusterState::ShutDownInRecovery => Vec::new(),
        _ => list_named(&layout.wal(), |name| name.starts_with("xlogtemp."))?,
    };
    for database in list_databases(layout)? {
        let files = list_entries(&database, fs::FileType::is_file)?;
        let forks = || files.iter().filter_map(|(name, path)| Some((parse_relation(name)?, path)));
        // The fork `init` marks an unlogged relation, and is its empty state.
        let unlogged: BTreeSet<_> =
            forks().filter(|((_, fork), _)| *fork == "init").map(|((relation, _), _)| relation).collect();
        let lost = forks().filter(|((relation, fork), _)| *fork != "init" && unlogged.contains(relation));
        found.extend(lost.map(|(_, path)| path.clone()));
    }
    Ok(found)
}

/// Returns how many files and directories it has removed. Removes nothing while a process of PostgreSQL works
/// in the data directory. `state` is that of the control file, and the caller must prevent a start meanwhile.
pub fn remove(layout: &Layout, state: &ClusterState) -> Result<usize, DurableError> {
    if is_in_use(&layout.data())? {
        return Ok(0);
    }
    let paths = [list_temporary(layout)?, list_lost_in_recovery(layout, state)?].concat();
    for path in &paths {
        // Nothing is flushed, because PostgreSQL removes whatever a power cut brings back.
        let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
        match removed {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed.map_err(DurableError::at("remove", path))?,
        }
    }
    Ok(paths.len())
}

/// Each process of a server has the data directory as its working directory. This also finds a server that the
/// supervisor does not know, such as the one that `pg_rewind` runs.
fn is_in_use(data: &Path) -> Result<bool, DurableError> {
    let identify = |path: &Path| fs::metadata(path).map(|it| (it.dev(), it.ino()));
    let data = identify(data).map_err(DurableError::at("look at", data))?;
    Ok(list_named(Path::new("/proc"), is_number)?.iter().any(|process| {
        fs::read(process.join("comm")).is_ok_and(|name| name == b"postgres\n")
            && identify(&process.join("cwd")).is_ok_and(|directory| directory == data)
    }))
}

fn list_databases(layout: &Layout) -> Result<Vec<PathBuf>, DurableError> {
    list_named(&layout.data().join("base"), is_number)
}

fn list_named(directory: &Path, is_wanted: fn(&str) -> bool) -> Result<Vec<PathBuf>, DurableError> {
    let entries = list_entries(directory, |_| true)?.into_iter();
    Ok(entries.filter(|(name, _)| is_wanted(name)).map(|(_, path)| path).collect())
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Splits a name such as `16384_fsm.1` into the relation's number and the fork.
fn parse_relation(name: &str) -> Option<(&str, &str)> {
    let (name, segment) = name.split_once('.').unwrap_or((name, "0"));
    let (relation, fork) = name.split_once('_').unwrap_or((name, "main"));
    let is_valid = is_number(relation) && is_number(segment) && ["main", "fsm", "vm", "init"].contains(&fork);
    is_valid.then_some((relation, fork))
}

/// A name such as `t3_16384`, with the number of the backend in front.
fn is_temporary_relation(name: &str) -> bool {
    let parts = name.strip_prefix('t').and_then(|rest| rest.split_once('_'));
    parts.is_some_and(|(backend, rest)| is_number(backend) && parse_relation(rest).is_some())
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    const TEMPORARY: [&str; 6] = [
        "base/pgsql_tmp/pgsql_tmp77.0",
        "base/pgsql_tmp/pgsql_tmp77.1.fileset/0.0",
        "base/5/t3_200",
        "base/5/t3_200_fsm.1",
        "pg_replslot/a/xid-731-lsn-0-1000000.spill",
        "pg_notify/000000000000000",
    ];
    const UNLOGGED: [&str; 3] = ["base/5/100", "base/5/100.1", "base/5/100_vm"];
    const KEPT: [&str; 8] = [
        "base/5/100_init",
        "base/5/1000",
        "base/5/100.copy",
        "base/6/100",
        "base/5/PG_VERSION",
        "base/pgsql_tmp/notes",
        "pg_replslot/a/state",
        "pg_wal/000000010000000000000001",
    ];

    fn make_files(layout: &Layout) {
        for path in
            [&TEMPORARY[..], &UNLOGGED, &KEPT].concat().into_iter().map(|name| layout.data().join(name))
        {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "x").unwrap();
        }
    }

    fn count(layout: &Layout, names: &[&str]) -> usize {
        names.iter().filter(|name| layout.data().join(name).exists()).count()
    }

    #[test]
    fn only_what_the_start_would_remove_is_removed() {
        for (state, unlogged) in [(ClusterState::InProduction, 0), (ClusterState::ShutDown, UNLOGGED.len())] {
            let volume = tempfile::tempdir().unwrap();
            let layout = Layout::new(volume.path());
            make_files(&layout);
            remove(&layout, &state).unwrap();
            let left = [&TEMPORARY[..], &UNLOGGED, &KEPT].map(|names| count(&layout, names));
            assert_eq!(left, [0, unlogged, KEPT.len()], "{state:?}");
        }
    }

    #[test]
    fn nothing_is_removed_while_a_process_of_postgresql_runs() {
        let volume = tempfile::tempdir().unwrap();
        let (layout, program) = (Layout::new(volume.path()), volume.path().join("postgres"));
        make_files(&layout);
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        let mut server = Command::new(program)
            .args(["-c", "echo; read line"])
            .current_dir(layout.data())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        std::io::Read::read_exact(server.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        let removed = remove(&layout, &ClusterState::InProduction);
        // This closes its input.
        server.wait().unwrap();
        assert_eq!(removed.unwrap(), 0);
        assert!(remove(&layout, &ClusterState::InProduction).unwrap() > 0);
    }
}
