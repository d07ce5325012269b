//! Bundles pgBackRest for the agent's image, with everything that it needs to run in any PostgreSQL image.
//!
//! The packages come from the Debian suite [`SUITE`], whose pgBackRest supports all our PostgreSQL versions.
//! apt checks the packages' signatures. The suite keeps only one pgBackRest version, so we require a minimum
//! version instead of an exact one. The image's bill of materials names the version that was used.
//!
//! Some PostgreSQL images, such as Alpine's, do not use glibc. So the bundle includes its shared libraries
//! and their loader. pgBackRest is patched to load them from [`HOME`], where an init container puts them.

mod trial;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use fs_err::copy;
use serde::{Deserialize, Serialize};

use super::Architecture;
use super::archive::{self, LayerWriter};
use crate::cache::{Cache, Key};
use crate::{command, packages};

const SUITE: &str = "sid";
/// The minimum version of pgBackRest. Older ones cannot read an earlier state of an S3 directory that has more
/// than 1000 versions, which `repositoryAsOf` needs.
const OLDEST: (u32, u32) = (2, 60);
/// The bundle's directory in a member's pod. Must equal `api::names::paths::PGBACKREST`.
const HOME: &str = "/matriarch/bin/pgbackrest";
/// The bundle's directory in the agent's image. Must match `api::names::paths::PGBACKREST_IN_IMAGE`.
const IN_IMAGE: &str = "usr/local/lib/pgbackrest";
/// The Debian package with the public CA certificates.
const AUTHORITIES: &str = "ca-certificates";
const PROGRAM: &str = "pgbackrest";

/// A Debian package that provides files of the bundle.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Package {
    pub(super) name: String,
    pub(super) version: String,
    /// The SHA-256 of the `.deb` file, in hexadecimal.
    pub(super) sha256: String,
}

pub(crate) struct PgbackrestBundle {
    root: PathBuf,
    packages: Vec<Package>,
}

/// Returns the bundle. Builds it if it is not cached, which takes a minute. Each version of the product gets
/// fresh packages.
pub(crate) fn ensure(cache: &Cache, architecture: Architecture) -> Result<PgbackrestBundle> {
    let key = Key::new("pgbackrest 3")
        .with(packages::mirror().unwrap_or_default())
        .with(env!("CARGO_PKG_VERSION"))
        .with(architecture.name())
        .with(SUITE)
        .with(HOME)
        .with(format!("{OLDEST:?}"));
    let root = cache.ensure("images", PROGRAM, &key, "", |root| build_bundle(cache, architecture, root))?;
    let list = fs_err::read(root.join("packages.json"))?;
    let packages = serde_json::from_slice(&list).context("reading a list of packages")?;
    Ok(PgbackrestBundle { root, packages })
}

impl PgbackrestBundle {
    /// The directory with the program, its loader, its libraries and certificates.
    pub(crate) fn program(&self) -> PathBuf {
        self.root.join("program")
    }

    /// The path at which [`Self::program`] must be mounted for pgBackRest to run.
    pub(crate) fn home() -> &'static Path {
        Path::new(HOME)
    }

    pub(super) fn packages(&self) -> &[Package] {
        &self.packages
    }

    /// Adds the bundle to a layer, which must already have the directory `usr/`.
    pub(super) fn add_to(&self, layer: &mut LayerWriter) -> Result<()> {
        layer.directory("usr/local/lib/", 0o755)?;
        for (from, to) in
            [("program", IN_IMAGE), ("doc", "usr/share/doc"), ("licenses", "usr/share/common-licenses")]
        {
            add_directory(&self.root.join(from), to, layer)?;
        }
        Ok(())
    }
}

fn add_directory(directory: &Path, name: &str, layer: &mut LayerWriter) -> Result<()> {
    layer.directory(&format!("{name}/"), 0o755)?;
    for path in entries(directory)? {
        let name = format!("{name}/{}", path.file_name().unwrap_or_default().to_string_lossy());
        if path.is_dir() {
            add_directory(&path, &name, layer)?;
            continue;
        }
        let mode = if fs_err::metadata(&path)?.permissions().mode() & 0o100 == 0 { 0o644 } else { 0o755 };
        layer.file(&name, mode, &fs_err::read(&path)?)?;
    }
    Ok(())
}

/// The entries of a directory, in the same order on every machine.
fn entries(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs_err::read_dir(directory)?.map(|entry| Ok(entry?.path()));
    let mut entries = entries.collect::<std::io::Result<Vec<_>>>()?;
    entries.sort();
    Ok(entries)
}

fn build_bundle(cache: &Cache, architecture: Architecture, root: &Path) -> Result<()> {
    let patchelf = packages::program(cache, "patchelf")?;
    let scratch = tempfile::tempdir_in(cache.root()).context("making a directory for packages")?;
    let suite = scratch.path().join("suite");
    packages::extract(cache, SUITE, architecture.name(), &[PROGRAM, AUTHORITIES, "base-files"], &suite)?;

    let program = root.join("program");
    fs_err::create_dir_all(&program)?;
    let libraries = suite.join("usr/lib").join(architecture.triplet());
    let start = vec![suite.join("usr/bin").join(PROGRAM), libraries.join(architecture.loader())];
    let needed = with_dependencies(&patchelf, &libraries, start)?;
    for file in &needed {
        copy(file, program.join(file.file_name().unwrap_or_default()))?;
    }
    write_authorities(&suite, &program.join("ca-certificates.crt"))?;
    let mut patch = command::command(&patchelf, ["--force-rpath", "--set-rpath", HOME]);
    patch
        .arg("--set-interpreter")
        .arg(Path::new(HOME).join(architecture.loader()))
        .arg(program.join(PROGRAM));
    command::output(&mut patch)?;

    let used = used_packages(&suite, &needed)?;
    let version = check_version(&used)?;
    if architecture == Architecture::HOST {
        trial::run(&program, architecture.loader(), &scratch.path().join("trial")).with_context(|| {
            format!(
                "pgBackRest {version} from Debian {SUITE} does not work as Matriarch needs it; take an earlier one \
                 from a snapshot of Debian, as docs/install.md describes"
            )
        })?;
    }
    for package in &used {
        let texts = root.join("doc").join(&package.name);
        fs_err::create_dir_all(&texts)?;
        copy(suite.join("usr/share/doc").join(&package.name).join("copyright"), texts.join("copyright"))?;
    }
    // The `copyright` files refer to the license texts in `common-licenses`, so copy those texts too.
    let licenses = root.join("licenses");
    fs_err::create_dir_all(&licenses)?;
    for license in entries(&suite.join("usr/share/common-licenses"))? {
        copy(&license, licenses.join(license.file_name().unwrap_or_default()))?;
    }
    let list = serde_json::to_vec(&used).context("writing a list of packages")?;
    Ok(fs_err::write(root.join("packages.json"), list)?)
}

/// Adds the shared libraries that `files` load, directly or indirectly. Runs none of them, because they may
/// be for another processor.
fn with_dependencies(patchelf: &Path, libraries: &Path, mut files: Vec<PathBuf>) -> Result<Vec<PathBuf>> {
    let mut pending = files.clone();
    while let Some(file) = pending.pop() {
        for name in command::output(Command::new(patchelf).arg("--print-needed").arg(&file))?.lines() {
            let library = libraries.join(name);
            ensure!(library.exists(), "{} needs {name}, which is missing", file.display());
            if !files.contains(&library) {
                files.push(library.clone());
                pending.push(library);
            }
        }
    }
    Ok(files)
}

fn write_authorities(suite: &Path, to: &Path) -> Result<()> {
    let mut all = String::new();
    for file in entries(&suite.join("usr/share/ca-certificates/mozilla"))? {
        all += &fs_err::read_to_string(&file)?;
    }
    ensure!(all.contains("BEGIN CERTIFICATE"), "{AUTHORITIES} has no certificates");
    Ok(fs_err::write(to, all)?)
}

/// Returns the version of pgBackRest, unless it is too old.
fn check_version(packages: &[Package]) -> Result<&str> {
    let version = &packages
        .iter()
        .find(|package| package.name == PROGRAM)
        .context("no package has pgBackRest")?
        .version;
    let mut numbers = version.split(['.', '-']).map(|number| number.parse::<u32>().unwrap_or_default());
    let found = (numbers.next().unwrap_or_default(), numbers.next().unwrap_or_default());
    ensure!(found >= OLDEST, "{SUITE} has pgBackRest {version}, and {}.{} is needed", OLDEST.0, OLDEST.1);
    Ok(version)
}

/// Returns the packages that provide `files`, plus the package with the CA certificates.
fn used_packages(suite: &Path, files: &[PathBuf]) -> Result<Vec<Package>> {
    let within = |file: &PathBuf| {
        let file = fs_err::canonicalize(file)?;
        let root = fs_err::canonicalize(suite)?;
        Ok(format!("./{}", file.strip_prefix(&root).context("a file of no package")?.display()))
    };
    let files = files.iter().map(within).collect::<Result<Vec<String>>>()?;
    let mut used = Vec::new();
    let mut found = 0;
    for package in entries(&suite.join("var/cache/apt/archives"))? {
        if package.extension().is_none_or(|extension| extension != "deb") {
            continue;
        }
        let fields = command::output(
            Command::new("dpkg-deb").args(["--show", "--showformat=${Package} ${Version}"]).arg(&package),
        )?;
        let (name, version) = fields.split_once(' ').context("a package without a version")?;
        let contents = command::output(Command::new("dpkg-deb").arg("--contents").arg(&package))?;
        let names: Vec<&str> = contents.lines().filter_map(|line| line.split_whitespace().nth(5)).collect();
        let mine = files.iter().filter(|file| names.contains(&file.as_str())).count();
        found += mine;
        if mine > 0 || name == AUTHORITIES {
            let sha256 = archive::sha256(&package)?;
            used.push(Package { name: name.to_owned(), version: version.to_owned(), sha256 });
        }
    }
    ensure!(found == files.len(), "{} of {} files are of no package", files.len() - found, files.len());
    Ok(used)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_directories_are_those_of_the_agent() {
        let paths = crate::checkout::root().join("crates/api/src/names/paths.rs");
        let paths = fs::read_to_string(paths).unwrap();
        for constant in [
            format!("PGBACKREST: &str = \"{HOME}\";"),
            format!("PGBACKREST_IN_IMAGE: &str = \"/{IN_IMAGE}\";"),
        ] {
            assert!(paths.contains(&constant), "{constant}");
        }
    }

    #[test]
    fn a_pgbackrest_that_cannot_page_through_versions_is_refused() {
        for (version, is_accepted) in
            [("2.9-1", false), ("2.59.1-2", false), ("2.60.0-1", true), ("2.100.0-1", true), ("3.0-1", true)]
        {
            let (name, sha256) = (PROGRAM.to_owned(), String::new());
            let package = Package { name, version: version.to_owned(), sha256 };
            assert_eq!(check_version(&[package]).is_ok(), is_accepted, "{version}");
        }
    }
}
