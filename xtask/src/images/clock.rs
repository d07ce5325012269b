//! A PostgreSQL image whose wall clock can be stepped at run time, for the faults `clock-forward` and
//! `clock-back`.
//!
//! All pods share the machine's clock, which must not be stepped. So a small library, `rig/images/clock.c`,
//! overrides the time functions of the C library. No other image may contain it.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use super::{archive, debian};
use crate::cache::{Cache, Key};
use crate::command;

/// The name by which the settings of a benchmark refer to the image.
pub(crate) const REFERENCE: &str = "rig.test/pg-clock:17";
const SOURCE: &str = include_str!("../../rig/images/clock.c");

/// Returns the image archive. Building a missing one takes about a minute.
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
        archive::write(REFERENCE, &config, &layer, path)
    })
}
