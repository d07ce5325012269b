//! Provides the image, the charts and the plugin of an earlier git revision, for the upgrade test and the benchmarks.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::Architecture;
use super::archive::{self, Config};
use super::pgbackrest::{self, PgbackrestBundle};
use super::product::UID;
use crate::cache::{self, Cache, Key};
use crate::release::PLUGIN;
use crate::{checkout, command, rig, servers};

pub(crate) const REFERENCE: &str = "rig.test/matriarch:earlier";
const PROGRAMS: [&str; 3] = ["agent", "operator", "proxy"];

/// The commits of all releases, oldest first.
pub(crate) const RELEASES: [&str; 6] =
    ["9e8ea5b", "27d33116", "6d29694f", "ac912a30", "3f0a8875", "7c5386fe"];

/// Loads the image of a git revision into the rig, in place of any other's. Returns the directory with its sources.
pub(crate) fn load(revision: &str, profile: &str) -> Result<PathBuf> {
    let cache = Cache::open()?;
    let tree = ensure(&cache, revision, profile)?;
    // pgBackRest follows the checkout, so it is no part of the revision's cached build.
    let scratch = tempfile::tempdir_in(cache.root()).context("making a directory for the image")?;
    let (root, image) = (scratch.path().join("root"), scratch.path().join("image.tar"));
    servers::unpack_layer(&tree.join("image.tar"), &root)?;
    let bundle = pgbackrest::ensure(&cache, Architecture::HOST)?;
    write_image(&cache, &image, &root.join("usr/local/bin"), Some(&bundle))?;
    rig::load_images(&cache, &[image])?;
    Ok(tree)
}

/// Packs those of [`PROGRAMS`] that the directory `binaries` has.
fn write_image(
    cache: &Cache,
    image: &Path,
    binaries: &Path,
    bundle: Option<&PgbackrestBundle>,
) -> Result<()> {
    let config = Config { user: format!("{UID}:{UID}"), ..Config::default() };
    archive::write_with_layer(cache, REFERENCE, Architecture::HOST, &config, image, |tar| {
        for directory in ["usr/", "usr/local/", "usr/local/bin/"] {
            tar.directory(directory, 0o755)?;
        }
        let programs = PROGRAMS.map(|name| format!("matriarch-{name}"));
        for program in programs.iter().filter(|program| binaries.join(program).exists()) {
            tar.program(&format!("usr/local/bin/{program}"), &binaries.join(program))?;
        }
        bundle.map_or(Ok(()), |bundle| bundle.add_to(tar))
    })
}

/// Builds a git revision, and returns the directory with its sources and its image.
pub(crate) fn ensure(cache: &Cache, revision: &str, profile: &str) -> Result<PathBuf> {
    let commit = resolve(revision)?;
    cache.ensure("images", "earlier", &Key::new("earlier 3").with(&commit).with(profile), "", |tree| {
        let select = |build: &mut Command| {
            // The first releases have no proxy.
            let programs = PROGRAMS.iter().filter(|name| tree.join("crates").join(name).exists());
            let programs: Vec<_> = programs.map(|name| format!("matriarch-{name}")).collect();
            build.args(programs.iter().flat_map(|program| ["--package", program, "--bin", program]));
            if profile != "dev" {
                // As in the checkout's build, because the selection determines the dependencies' features.
                build.args(["--package", "matriarch-elector", "--package", "matriarch-client"]);
            }
        };
        let pack = |binaries: &Path| write_image(cache, &tree.join("image.tar"), binaries, None);
        build_commit(cache, commit.trim(), tree, profile, select, pack)
    })
}

/// Builds the kubectl plugin of a git revision, and returns the program.
pub(crate) fn ensure_plugin(cache: &Cache, revision: &str, profile: &str) -> Result<PathBuf> {
    let commit = resolve(revision)?;
    let key = Key::new("earlier plugin 1").with(&commit).with(profile);
    cache.ensure("images", "earlier-plugin", &key, "", |program| {
        let scratch = tempfile::tempdir_in(cache.root()).context("making a directory for the sources")?;
        let select = |build: &mut Command| {
            build.args(["--package", PLUGIN, "--bin", PLUGIN]);
        };
        let copy = |binaries: &Path| {
            fs_err::copy(binaries.join(PLUGIN), program).map(drop).context("keeping the plugin")
        };
        build_commit(cache, commit.trim(), &scratch.path().join("tree"), profile, select, copy)
    })
}

fn resolve(revision: &str) -> Result<String> {
    let commit = format!("{revision}^{{commit}}");
    checkout::git(&checkout::root(), &["rev-parse", "--verify", "--end-of-options", &commit])
}

/// Unpacks a commit into the new directory `tree`, and builds the packages that `select` adds to cargo's arguments.
/// `keep` gets the directory of the programs, before another build can replace them.
fn build_commit(
    cache: &Cache,
    commit: &str,
    tree: &Path,
    profile: &str,
    select: impl FnOnce(&mut Command),
    keep: impl FnOnce(&Path) -> Result<()>,
) -> Result<()> {
    // Revisions share compiled dependencies here, one revision at a time. Our own crates are compiled again,
    // because `--touch` makes their sources newer than any earlier build.
    let target = checkout::target_directory()?.join("earlier");
    let _lock = cache::lock_aloud(&target.join("revision.lock"), "the build of another revision")?;
    let scratch = tempfile::tempdir_in(cache.root()).context("making a directory for the build")?;
    let source = scratch.path().join("source.tar");
    checkout::git(&checkout::root(), &["archive", "--output", &source.to_string_lossy(), commit])?;
    fs_err::create_dir(tree)?;
    command::output(command::command("tar", ["--touch", "-xf"]).arg(&source).current_dir(tree))?;
    let mut build =
        checkout::cargo(["build", "--locked", "--config=profile.dev.debug=false", "--target-dir"]);
    build.arg(&target).current_dir(tree).env("CARGO_INCREMENTAL", "0").args(["--profile", profile]);
    select(&mut build);
    Architecture::HOST.make_static(&mut build)?;
    command::run(&format!("build the revision {commit:.8}"), build)?;
    let output = if profile == "dev" { "debug" } else { profile };
    keep(&target.join(Architecture::HOST.rust_target()).join(output))
}
