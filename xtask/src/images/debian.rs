//! Builds PostgreSQL images from Debian packages. They have the official images' user, locale, packages, `VOLUME`
//! and `STOPSIGNAL`, and like them no root certificates. They contain nothing from this project.
//!
//! They lack the entry point with its `gosu`, translated messages, and the separate JIT package of 18 and newer.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::Architecture;
use super::archive::{self, Config};
use crate::cache::{Cache, Key};
use crate::command;

/// A major version of PostgreSQL and the Debian suite that packages it.
pub(crate) struct PostgresImage {
    major: u8,
    suite: &'static str,
    /// A second suite, which supplies this major version until `suite` has it.
    early: Option<&'static str>,
    /// Packages with extensions and tools that tests need.
    extensions: &'static [&'static str],
}

/// The major versions that the product is tested with, oldest first.
///
/// Each version comes from the oldest Debian suite that packages it, because released suites rarely change.
/// A new major version enters `experimental` first. Later it moves to `sid` and replaces the version there.
/// So PostgreSQL 18 will disappear from `sid`. Then take it from the Debian release after `trixie`.
pub(crate) const MAJORS: [PostgresImage; 4] = [
    PostgresImage { major: 15, suite: "bookworm", early: None, extensions: &[] },
    PostgresImage {
        major: 17,
        suite: "trixie",
        early: None,
        extensions: &["pgbadger", "postgresql-17-pgaudit", "postgresql-17-pgvector"],
    },
    PostgresImage { major: 18, suite: "sid", early: None, extensions: &[] },
    PostgresImage { major: 19, suite: "sid", early: Some("experimental"), extensions: &[] },
];

/// The major version that a cluster gets by default.
pub(crate) const DEFAULT_MAJOR: u8 = 17;

pub(crate) fn majors() -> impl Iterator<Item = u8> {
    MAJORS.iter().map(PostgresImage::major)
}

pub(crate) fn of_major(major: u8) -> Result<&'static PostgresImage> {
    let found = MAJORS.iter().find(|postgres| postgres.major == major);
    found.with_context(|| format!("there is no image of PostgreSQL {major}"))
}

pub(crate) fn reference(major: u8) -> String {
    format!("rig.test/pg:{major}")
}

/// What the official images install besides PostgreSQL.
const PACKAGES: &str = "gnupg,less,libnss-wrapper,locales,xz-utils,zstd";

const POPULAR_EXTENSIONS: [&str; 4] = ["cron", "partman", "postgis-3", "pgvector"];

const HOME: &str = "/var/lib/postgresql";

const LEFT_OUT: [&str; 6] = [
    "/usr/share/doc/*",
    "/usr/share/info/*",
    "/usr/share/lintian/*",
    "/usr/share/locale/*",
    "/usr/share/man/*",
    "/usr/share/bug/*",
];

/// The `postgres` user as in the official images. We add it before the packages are installed, because they
/// would create it with another UID.
const USER: [(&str, &str); 3] = [
    ("passwd", "postgres:x:999:999::/var/lib/postgresql:/bin/bash"),
    ("group", "postgres:x:999:"),
    ("shadow", "postgres:!:19000::::::"),
];

impl PostgresImage {
    pub(crate) fn major(&self) -> u8 {
        self.major
    }

    pub(crate) fn reference(&self) -> String {
        reference(self.major)
    }

    /// Returns the image archive. Builds it if it is not cached, which takes about a minute.
    pub(crate) fn ensure(&self, cache: &Cache) -> Result<PathBuf> {
        self.ensure_with(cache, &format!("pg{}", self.major), &self.reference(), self.extensions)
    }

    /// Returns the name and the archive of an image that also has [`POPULAR_EXTENSIONS`].
    pub(super) fn ensure_with_popular_extensions(&self, cache: &Cache) -> Result<(String, PathBuf)> {
        let reference = format!("rig.test/pg-extensions:{}", self.major);
        let packages = POPULAR_EXTENSIONS.map(|name| format!("postgresql-{}-{name}", self.major));
        let archive =
            self.ensure_with(cache, "pg-extensions", &reference, &packages.each_ref().map(String::as_str))?;
        Ok((reference, archive))
    }

    /// Returns the archive of an image that also has pgcopydb, with which `bench import` compares.
    pub(crate) fn ensure_with_pgcopydb(&self, cache: &Cache) -> Result<PathBuf> {
        self.ensure_with(cache, "pgcopydb", &format!("rig.test/pgcopydb:{}", self.major), &["pgcopydb"])
    }

    fn ensure_with(&self, cache: &Cache, name: &str, reference: &str, packages: &[&str]) -> Result<PathBuf> {
        let arguments = self.arguments(packages);
        let config = self.config();
        let key = Key::new("debian 1").with(arguments.join("\n")).with(reference).with(config.fingerprint());
        cache.ensure("images", name, &key, ".tar", |path| {
            let scratch =
                tempfile::tempdir_in(cache.root()).context("making a directory for a root file system")?;
            let layer = scratch.path().join("root.tar");
            self.bootstrap(&arguments, &layer)?;
            archive::write(reference, Architecture::HOST, &config, &layer, path)
        })
    }

    /// Makes the root file system as a tar file.
    pub(super) fn bootstrap(&self, arguments: &[String], layer: &Path) -> Result<()> {
        let mut build = Command::new("mmdebstrap");
        build.args(arguments).arg(self.suite).arg(layer);
        command::run(
            &format!("build the root file system of PostgreSQL {} ({})", self.major, self.suite),
            build,
        )
    }

    /// Downloads the source package into `directory`, and returns the path of PostgreSQL's own archive.
    pub(crate) fn download_source(&self, directory: &Path) -> Result<PathBuf> {
        let mut download = command::command("mmdebstrap", ["--variant=extract", "--include=base-files"]);
        download.arg("--setup-hook=sed -i 'p; s/^deb /deb-src /' \"$1\"/etc/apt/sources.list");
        download.arg(format!(
            "--extract-hook=APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get source --download-only postgresql-{}",
            self.major
        ));
        download.args([self.suite, "/dev/null"]).current_dir(directory);
        command::run(&format!("fetch the source of PostgreSQL {}", self.major), download)?;
        let mut files = std::fs::read_dir(directory)?.flatten().map(|entry| entry.path());
        files
            .find(|path| path.to_string_lossy().ends_with(".orig.tar.bz2"))
            .context("apt has fetched no source")
    }

    /// The arguments of `mmdebstrap`. `more` names additional packages of the same suite.
    pub(super) fn arguments(&self, more: &[&str]) -> Vec<String> {
        let major = self.major;
        let (volume, _) = self.volume_and_pgdata();
        let more = more.iter().fold(String::new(), |list, package| list + "," + package);
        let mut arguments = vec![
            "--variant=minbase".to_owned(),
            format!("--include=postgresql-{major},postgresql-client-{major},{PACKAGES}{more}"),
            // An interrupted build is thrown away, so dpkg need not flush each file.
            "--dpkgopt=force-unsafe-io".to_owned(),
            // sid's package list is valid for only a week, so a lagging mirror may serve an expired list.
            // Accept such a list. Signatures are still checked.
            "--aptopt=Acquire::Check-Valid-Until \"false\"".to_owned(),
            // Keep Debian from creating its default cluster in the image.
            "--essential-hook=mkdir -p \"$1\"/etc/postgresql-common".to_owned(),
            "--essential-hook=echo 'create_main_cluster = false' > \"$1\"/etc/postgresql-common/createcluster.conf"
                .to_owned(),
            format!("--customize-hook=test -x \"$1\"/usr/lib/postgresql/{major}/bin/postgres"),
            "--customize-hook=chroot \"$1\" localedef -i en_US -f UTF-8 en_US.UTF-8".to_owned(),
            format!("--customize-hook=install -d -o 999 -g 999 -m 1777 \"$1\"{HOME} \"$1\"{volume}"),
            "--customize-hook=install -d -o 999 -g 999 -m 3777 \"$1\"/var/run/postgresql".to_owned(),
            "--customize-hook=rm -rf \"$1\"/var/cache/apt/* \"$1\"/var/lib/apt/lists/* \"$1\"/var/log/apt".to_owned(),
        ];
        if let Some(early) = self.early {
            arguments.extend(early_packages(major, self.suite, early));
        }
        for (file, line) in USER {
            arguments.push(format!("--essential-hook=echo '{line}' >> \"$1\"/etc/{file}"));
        }
        for left_out in LEFT_OUT {
            arguments.push(format!("--dpkgopt=path-exclude={left_out}"));
        }
        arguments
    }

    /// The official images moved both with version 18.
    fn volume_and_pgdata(&self) -> (String, String) {
        match self.major {
            ..18 => (format!("{HOME}/data"), format!("{HOME}/data")),
            major => (HOME.to_owned(), format!("{HOME}/{major}/docker")),
        }
    }

    pub(super) fn config(&self) -> Config {
        let (volume, pgdata) = self.volume_and_pgdata();
        let major = self.major;
        let path = format!(
            "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/usr/lib/postgresql/{major}/bin"
        );
        Config {
            environment: vec![
                path,
                "LANG=en_US.utf8".to_owned(),
                format!("PG_MAJOR={major}"),
                format!("PGDATA={pgdata}"),
            ],
            volume: Some(volume),
            stop_signal: Some("SIGINT"),
            ..Config::default()
        }
    }
}

/// Returns `mmdebstrap` options that fetch PostgreSQL `major` from the suite `early` while `suite` lacks it.
///
/// apt takes a package from `experimental` only if no other suite has it. So apt picks the new server, but
/// the older `libpq5` of `suite`. The new client refuses that library, so we pin `libpq5` to `major`.
fn early_packages(major: u8, suite: &str, early: &str) -> [String; 2] {
    [
        format!(
            "--setup-hook=sed 's/ {suite} / {early} /' \"$1\"/etc/apt/sources.list > \"$1\"/etc/apt/sources.list.d/{early}.list"
        ),
        format!(
            "--setup-hook=printf 'Package: libpq5\\nPin: version {major}*\\nPin-Priority: 990\\n' > \"$1\"/etc/apt/preferences.d/libpq5"
        ),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn containers_get_the_official_volume_and_stop_signal() {
        for (major, volume) in [(17, "/var/lib/postgresql/data"), (18, "/var/lib/postgresql")] {
            let config = of_major(major).unwrap().config().to_json();
            assert_eq!(config["Volumes"], json!({volume: {}}));
            assert_eq!(config["StopSignal"], "SIGINT");
        }
    }
}
