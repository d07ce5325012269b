//! Tries a pgBackRest that nobody may have tested, with the uses that its manual does not promise.
//!
//! Sites and directory names need `archive-push` to store and overwrite a file that is no WAL. Repairs need the
//! internal command `repo-rm`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::command;

/// What `initdb` of PostgreSQL 17 has written. pgBackRest reads no other file of the data directory here.
const CONTROL_FILE: &[u8] = include_bytes!("pg_control");
const ARCHIVE: &str = "archive/trial/17-1";
const FILE: &str = "status.json";

/// `bundle` holds pgBackRest, its libraries and their `loader`.
pub(super) fn run(bundle: &Path, loader: &str, scratch: &Path) -> Result<()> {
    fs_err::create_dir_all(scratch.join("data/global"))?;
    fs_err::write(scratch.join("data/global/pg_control"), CONTROL_FILE)?;
    let pgbackrest = |arguments: &[&str]| {
        // The program is patched for its path in a pod, so the loader must be told where the libraries are now.
        let mut pgbackrest = Command::new(bundle.join(loader));
        pgbackrest.arg("--library-path").arg(bundle).arg(bundle.join(super::PROGRAM));
        pgbackrest.env_clear().env("PGBACKREST_ALLOW_ROOT", "y").env("PGBACKREST_LOG_LEVEL_FILE", "off");
        for (option, directory) in [("PG1", "data"), ("REPO1", "repository"), ("LOCK", "locks")] {
            pgbackrest.env(format!("PGBACKREST_{option}_PATH"), scratch.join(directory));
        }
        pgbackrest.args([
            "--no-config",
            "--stanza=trial",
            "--log-level-console=off",
            "--log-level-stderr=error",
        ]);
        command::output(pgbackrest.args(arguments))
    };
    let list = |directory| -> Result<Value> {
        serde_json::from_str(&pgbackrest(&["repo-ls", "--output=json", directory])?)
            .context("reading a listing")
    };

    pgbackrest(&["stanza-create", "--no-online"])?;
    let file = scratch.join(FILE);
    for contents in ["first", "overwritten"] {
        fs_err::write(&file, contents)?;
        pgbackrest(&["archive-push", &file.to_string_lossy()])?;
        let stored = pgbackrest(&["repo-get", &format!("{ARCHIVE}/{FILE}")])?;
        ensure!(stored == contents, "it has stored {stored:?} instead of {contents:?}");
        let listed = list(ARCHIVE)?;
        ensure!(listed[FILE]["size"] == contents.len(), "it lists {listed} for {contents:?}");
    }
    pgbackrest(&["repo-rm", "--recurse", "archive/trial"])?;
    let listed = list("archive")?;
    ensure!(listed.get("trial").is_none(), "it still lists {listed} after a removal");
    Ok(())
}
