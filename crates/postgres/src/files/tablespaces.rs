//! Makes `CREATE TABLESPACE` fail on a primary that has no tablespaces.
//!
//! A tablespace is a directory outside the data directory. A standby without this directory crashes when it
//! replays `CREATE TABLESPACE`, and again at every later start. So the statement must fail before it reaches
//! the WAL. This module makes `pg_tblspc` read-only, so that the statement cannot create its link there.
//!
//! `pg_tblspc` stays writable on a primary that already has tablespaces. It also stays writable on standbys,
//! which must replay whatever their primary allowed. Tested by `tests/servers/tablespaces.rs`.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::files::durable::{self, DurableError};
use crate::files::layout::Layout;

/// Makes `pg_tblspc` read-only if it is empty. Call this on a server that is, or is becoming, a primary.
pub async fn refuse(layout: &Layout) -> Result<(), DurableError> {
    let data = layout.data();
    let links = data.join("pg_tblspc");
    durable::run_off_thread(&data, move || {
        match fs::read_dir(&links).map(|mut entries| entries.next().is_none()) {
            Ok(true) => set_mode(&links, 0o500),
            Ok(false) => set_mode(&links, 0o700),
            Err(source) => ignore_missing(&links, Err(source)),
        }
    })
    .await
}

/// Makes `pg_tblspc` writable, because a standby, a rewind or crash recovery may have to create links in it.
pub(crate) fn allow_below(data: &Path) -> Result<(), DurableError> {
    set_mode(&data.join("pg_tblspc"), 0o700)
}

fn set_mode(links: &Path, mode: u32) -> Result<(), DurableError> {
    ignore_missing(links, fs::set_permissions(links, Permissions::from_mode(mode)))
}

/// Ignores a missing `pg_tblspc`, because PostgreSQL reports that problem itself.
fn ignore_missing(links: &Path, result: io::Result<()>) -> Result<(), DurableError> {
    match result {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(DurableError { step: "change the mode of", path: links.to_owned(), source })
        }
        _ => Ok(()),
    }
}
