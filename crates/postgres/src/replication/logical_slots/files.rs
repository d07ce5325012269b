//! Finds logical slots in `pg_replslot`, because a server that has one does not start with `wal_level = replica`.

use std::fs;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::files::binaries::version_of;
use crate::files::durable::{self, DurableError};
use crate::files::layout::Layout;
use crate::settings::version_differences::decodes_at_level_replica;

/// Where a slot's state file has the OID of its database, which is zero for a physical slot.
const DATABASE: Range<usize> = 80..84;
/// PostgreSQL removes a directory with this extension when it starts.
const UNFINISHED: &str = "tmp";

/// Whether a slot is left that was made with `wal_level = logical`.
pub async fn needs_level_logical(layout: &Layout) -> Result<bool, DurableError> {
    let data = layout.data();
    durable::run_off_thread(&layout.data(), move || {
        if logical_slots(&data)?.is_empty() {
            return Ok(false);
        }
        if !version_of(&data).ok().flatten().is_some_and(decodes_at_level_replica) {
            return Ok(true);
        }
        let settings = read_or_empty(&data.join("postgresql.auto.conf"))?;
        Ok(String::from_utf8_lossy(&settings).lines().any(|line| line == "wal_level = 'logical'"))
    })
    .await
}

/// Removes the logical slots of a stopped server. A running standby refuses to drop those that it has synced.
pub async fn remove_logical_slots(layout: &Layout) -> Result<(), DurableError> {
    let data = layout.data();
    durable::run_file_work_in_order(&layout.data(), move || {
        logical_slots(&data)?.iter().try_for_each(|slot| {
            let unfinished = slot.with_extension(UNFINISHED);
            durable::remove_tree(&unfinished)?;
            durable::rename(slot, &unfinished)
        })
    })
    .await
}

fn logical_slots(data: &Path) -> Result<Vec<PathBuf>, DurableError> {
    let directory = data.join("pg_replslot");
    let entries = match fs::read_dir(&directory).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        listed => listed.map_err(DurableError::at("list", &directory))?,
    };
    let mut found = Vec::new();
    for slot in entries.iter().map(fs::DirEntry::path).filter(|slot| slot.extension().is_none()) {
        if read_or_empty(&slot.join("state"))?.get(DATABASE).is_some_and(|oid| oid != [0; 4]) {
            found.push(slot);
        }
    }
    Ok(found)
}

fn read_or_empty(path: &Path) -> Result<Vec<u8>, DurableError> {
    match fs::read(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(Vec::new())
        }
        read => read.map_err(DurableError::at("read", path)),
    }
}
