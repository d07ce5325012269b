//! Builds one image with the unchanged programs of `examples/applications`: Airflow, Keycloak, osm2pgsql and pypgstac.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::archive::{self, Config};
use super::{Architecture, drivers, wheels};
use crate::cache::{Cache, Key};
use crate::command;

pub(super) const REFERENCE: &str = "rig.test/applications:1";

const FILES: [(&str, &str); 3] = [
    ("requirements.txt", include_str!("../../rig/images/applications/requirements.txt")),
    ("pom.xml", include_str!("../../rig/images/applications/pom.xml")),
    ("dependencies.sha256", include_str!("../../rig/images/applications/dependencies.sha256")),
];

const ARGUMENTS: [&str; 4] = [
    "--variant=essential",
    "--include=python3,openjdk-21-jre-headless,osm2pgsql",
    "--dpkgopt=force-unsafe-io",
    "--dpkgopt=path-exclude=/usr/share/doc/*",
];

/// These run in the image. pip has written the host's interpreter into the scripts.
const FINISH: [&str; 3] = [
    "sed -i '1s|.*|#!/usr/bin/python3|' /opt/python/bin/airflow /opt/python/bin/pypgstac",
    "sh -c 'echo app:x:1000:0::/tmp:/bin/sh >> /etc/passwd'",
    "chown -R 1000 /opt/keycloak",
];

pub(super) fn ensure(cache: &Cache) -> Result<PathBuf> {
    let environment =
        ["PATH=/opt/python/bin:/usr/bin", "PYTHONPATH=/opt/python", "PYTHONPYCACHEPREFIX=/tmp/python"];
    let config = Config {
        environment: environment.map(str::to_owned).into(),
        user: "1000".to_owned(),
        ..Config::default()
    };
    let key = Key::new("applications 1")
        .with(format!("{FILES:?}{ARGUMENTS:?}{FINISH:?}"))
        .with(config.fingerprint());
    cache.ensure("images", "applications", &key, ".tar", |path| {
        let scratch = tempfile::tempdir_in(cache.root()).context("making a directory for programs")?;
        let (home, layer) = (scratch.path(), scratch.path().join("root.tar"));
        fetch(home)?;
        let mut build = command::command("mmdebstrap", ARGUMENTS);
        build.arg(format!("--customize-hook=copy-in {0}/python {0}/keycloak /opt", home.display()));
        build.args(FINISH.map(|step| format!("--customize-hook=chroot \"$1\" {step}")));
        build.arg("trixie").arg(&layer);
        command::run("build the root file system of the applications", build)?;
        archive::write(REFERENCE, Architecture::HOST, &config, &layer, path)
    })
}

fn fetch(home: &Path) -> Result<()> {
    for (name, content) in FILES {
        fs_err::write(home.join(name), content)?;
    }
    wheels::install("fetch Airflow and pypgstac", &home.join("requirements.txt"), &home.join("python"))?;
    drivers::fetch_jars(home)?;
    let [.., (_, hashes)] = FILES;
    let keycloak = hashes.split_whitespace().last().context("the hashes name no file")?;
    let mut unpack =
        command::command("tar", ["--one-top-level=keycloak", "--strip-components=1", "-xf", keycloak]);
    command::output(unpack.current_dir(home)).map(drop)
}
