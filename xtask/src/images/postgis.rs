//! Builds an extension image with the commands of the example's Dockerfile, from Debian's packages.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::archive::{self, Config};
use super::{Architecture, debian};
use crate::cache::{Cache, Key};

const REFERENCE: &str = "rig.test/postgis:18";
const DOCKERFILE: &str = include_str!("../../../examples/applications/postgis.Dockerfile");

/// Returns the names and archives of this image, and of the PostgreSQL that it is for.
pub(super) fn ensure(cache: &Cache) -> Result<[(String, PathBuf); 2]> {
    let postgres = debian::of_major(18)?;
    let script = DOCKERFILE.split("EOF").nth(1).context("the Dockerfile has no script")?;
    let packages: Vec<_> = DOCKERFILE.split_whitespace().filter(|it| it.starts_with("postgresql-")).collect();
    let key = Key::new("postgis 1").with(script).with(postgres.arguments(&packages).join("\n"));
    let archive = cache.ensure("images", "postgis", &key, ".tar", |path| {
        let scratch = tempfile::tempdir_in(cache.root()).context("making a directory for a layer")?;
        let (file, layer) = (scratch.path().join("collect"), scratch.path().join("layer.tar"));
        fs_err::write(&file, script)?;
        let mut arguments = postgres.arguments(&packages);
        arguments.push(format!("--customize-hook=chroot \"$1\" sh < '{}'", file.display()));
        arguments.push(format!("--customize-hook=tar -C \"$1\"/out -cf '{}' .", layer.display()));
        postgres.bootstrap(&arguments, Path::new("/dev/null"))?;
        archive::write(REFERENCE, Architecture::HOST, &Config::default(), &layer, path)
    })?;
    Ok([(REFERENCE.to_owned(), archive), (postgres.reference(), postgres.ensure(cache)?)])
}
