//! Builds the images of the object stores that hold the backups in end-to-end tests. `s3`, `minio`, `gcs` and
//! `azure` each return an image's name and the path of its archive.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::Architecture;
use super::archive::{self, Config};
use super::debian;
use crate::cache::{Cache, Key};
use crate::{command, conda, golang, packages};

pub(super) fn s3(cache: &Cache) -> Result<(String, PathBuf)> {
    of_program(cache, "s3", &golang::s3_server(cache)?)
}

pub(super) fn gcs(cache: &Cache) -> Result<(String, PathBuf)> {
    of_program(cache, "gcs", &golang::gcs_server(cache)?)
}

/// The server `minio` and its client `mc`. Unlike versitygw, this server keeps the times of versions.
pub(crate) fn minio_programs(cache: &Cache) -> Result<PathBuf> {
    conda::ensure(cache, "minio", &["minio-server", "minio-client"])
}

pub(super) fn minio(cache: &Cache) -> Result<(String, PathBuf)> {
    of_program(cache, "minio", &minio_programs(cache)?.join("minio"))
}

/// Builds Azurite, Microsoft's emulator of Azure Storage.
pub(super) fn azure(cache: &Cache) -> Result<(String, PathBuf)> {
    const FILES: [(&str, &str); 2] = [
        ("package.json", include_str!("../../rig/azurite/package.json")),
        ("package-lock.json", include_str!("../../rig/azurite/package-lock.json")),
    ];
    let (reference, base) = (reference("azure"), debian::of_major(18)?);
    let entrypoint = ["node", "/opt/azurite/node_modules/.bin/azurite-blob"].map(str::to_owned).into();
    let (mut arguments, config) = (base.arguments(&["nodejs"]), Config { entrypoint, ..base.config() });
    let key = Key::new("azure 1").with(arguments.join("\n")).with(FILES[1].1).with(config.fingerprint());
    let archive = cache.ensure("images", "azure", &key, ".tar", |path| {
        let scratch = tempfile::tempdir_in(cache.root()).context("making a directory for a layer")?;
        let (home, layer) = (scratch.path().join("azurite"), scratch.path().join("root.tar"));
        fs_err::create_dir(&home)?;
        for (name, text) in FILES {
            fs_err::write(home.join(name), text)?;
        }
        packages::provide("npm", "npm")?;
        let mut install = Command::new("npm");
        install.args(["ci", "--ignore-scripts", "--no-audit"]).current_dir(&home);
        command::run("fetch Azurite", install)?;
        arguments.push(format!("--customize-hook=copy-in {} /opt", home.display()));
        base.bootstrap(&arguments, &layer)?;
        archive::write(&reference, Architecture::HOST, &config, &layer, path)
    })?;
    Ok((reference, archive))
}

fn reference(store: &str) -> String {
    format!("rig.test/{store}:1")
}

fn of_program(cache: &Cache, store: &str, program: &Path) -> Result<(String, PathBuf)> {
    let config = Config { entrypoint: vec!["/server".to_owned()], ..Config::default() };
    // The program's path contains the hash of its sources, so the cache key changes with them.
    let key = Key::new("store 1").with(program.to_string_lossy().as_bytes()).with(config.fingerprint());
    let archive = cache.ensure("images", store, &key, ".tar", |path| {
        archive::write_with_layer(cache, &reference(store), Architecture::HOST, &config, path, |tar| {
            tar.program("server", program)
        })
    })?;
    Ok((reference(store), archive))
}
