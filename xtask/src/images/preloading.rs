//! Builds a PostgreSQL image in which a preloaded library overrides functions of libc.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use super::Architecture;
use super::{archive, debian};
use crate::cache::{Cache, Key};
use crate::command;

/// Returns the image archive. `code` is the library's C source.
pub(super) fn ensure(cache: &Cache, name: &str, reference: &str, code: &str) -> Result<PathBuf> {
    let postgres = debian::of_major(debian::DEFAULT_MAJOR)?;
    let (mut arguments, config) = (postgres.arguments(&[]), postgres.config());
    let key = Key::new("preloading 1")
        .with(arguments.join("\n"))
        .with(reference)
        .with(code)
        .with(config.fingerprint());
    cache.ensure("images", name, &key, ".tar", |path| {
        let scratch =
            tempfile::tempdir_in(cache.root()).context("making a directory for a root file system")?;
        let (source, library) = (scratch.path().join("preloaded.c"), scratch.path().join("preloaded.so"));
        fs_err::write(&source, code)?;
        let mut compile = Command::new("gcc");
        compile.args(["-shared", "-fPIC", "-O2", "-s", "-o"]).arg(&library).arg(&source);
        command::output(&mut compile)?;
        arguments.push(format!("--customize-hook=copy-in {} /usr/lib", library.display()));
        arguments.push("--customize-hook=echo /usr/lib/preloaded.so > \"$1\"/etc/ld.so.preload".to_owned());
        let layer = scratch.path().join("root.tar");
        postgres.bootstrap(&arguments, &layer)?;
        archive::write(reference, Architecture::HOST, &config, &layer, path)
    })
}
