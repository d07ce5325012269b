//! A PostgreSQL image whose wall clock can be stepped at run time. The end-to-end faults `clock-forward` and
//! `clock-back` need it.
//!
//! All pods share the machine's clock, which must not be stepped. So this image preloads a small library,
//! `rig/images/clock.c`, that overrides libc's time functions. No other image may contain that library.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use super::Architecture;
use super::{archive, debian};
use crate::cache::{Cache, Key};
use crate::command;

/// To use the image, set `spec.image` to this name in the `--settings` of `cargo xtask bench failover`.
pub(crate) const REFERENCE: &str = "rig.test/pg-clock:17";
const SOURCE: &str = include_str!("../../rig/images/clock.c");

/// Returns the image archive. Builds it if it is not cached, which takes about a minute.
pub(crate) fn ensure(cache: &Cache) -> Result<PathBuf> {
    let postgres = debian::of_major(debian::DEFAULT_MAJOR)?;
    let (arguments, config) = (postgres.arguments(&[]), postgres.config());
    let key = Key::new("clock 1")
        .with(arguments.join("\n"))
        .with(REFERENCE)
        .with(SOURCE)
        .with(config.fingerprint());
    cache.ensure("images", "pg-clock", &key, ".tar", |path| {
        let scratch =
            tempfile::tempdir_in(cache.root()).context("making a directory for a root file system")?;
        let (source, library) = (scratch.path().join("clock.c"), scratch.path().join("clock.so"));
        std::fs::write(&source, SOURCE).context("writing a library")?;
        let mut compile = Command::new("gcc");
        compile.args(["-shared", "-fPIC", "-O2", "-s", "-o"]).arg(&library).arg(&source);
        command::output(&mut compile)?;
        let mut arguments = arguments.clone();
        arguments.push(format!("--customize-hook=copy-in {} /usr/lib", library.display()));
        arguments.push("--customize-hook=echo /usr/lib/clock.so > \"$1\"/etc/ld.so.preload".to_owned());
        let layer = scratch.path().join("root.tar");
        postgres.bootstrap(&arguments, &layer)?;
        archive::write(REFERENCE, Architecture::HOST, &config, &layer, path)
    })
}
