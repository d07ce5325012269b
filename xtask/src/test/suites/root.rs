//! Adds the test suites of the drivers and of PostgreSQL to the root file system of the image that has PostgreSQL, Python and the drivers.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::cache::{Cache, Key};
use crate::images::{DEFAULT_MAJOR, debian, drivers, wheels};
use crate::servers::ServerRoot;
use crate::{checkout, command, golang, packages};

/// The packages of pgx that talk to a server.
const GO_PACKAGES: [&str; 5] = [".", "./pgconn", "./pgtype", "./pgxpool", "./stdlib"];

pub(in crate::test) fn ensure(cache: &Cache) -> Result<ServerRoot> {
    packages::ensure_installed()?;
    // The name of the archive also covers the versions of pgx and asyncpg.
    let archive = drivers::ensure(cache)?;
    let key = Key::new("suites 2").with(archive.as_os_str().as_encoded_bytes());
    let key = key.with(super::read("wheels.txt")?).with(super::read("sources.txt")?);
    let root = cache.ensure("suites", "root", &key, "", |root| {
        crate::servers::unpack(DEFAULT_MAJOR, &archive, root)?;
        let (lists, home) = (checkout::root().join("tests/suites"), root.join("opt/suites"));
        wheels::install(
            "fetch what the Python suites need",
            &lists.join("wheels.txt"),
            &home.join("packages"),
        )?;
        add_python_tests(&lists.join("sources.txt"), &home)?;
        add_pgx(&home.join("pgx"))?;
        command::output(
            Command::new("cp").arg("-R").arg(regression_tests(cache)?).arg(home.join("postgres")),
        )?;
        command::output(command::command("chmod", ["-R", "u+w,a+rX"]).arg(&home)).map(drop)
    })?;
    Ok(ServerRoot { major: DEFAULT_MAJOR, root })
}

/// Returns the directory with the compiled regression tests of the default version.
pub(crate) fn regression_tests(cache: &Cache) -> Result<PathBuf> {
    let image = debian::of_major(DEFAULT_MAJOR)?.ensure(cache)?;
    let key = Key::new("regression tests 1").with(image.as_os_str().as_encoded_bytes());
    cache.ensure("suites", "postgres", &key, "", |target| {
        add_postgres(target)?;
        command::output(command::command("chmod", ["-R", "a+rX"]).arg(target)).map(drop)
    })
}

/// Takes only the folder `tests` of each source package, so that the tests import the compiled wheel.
fn add_python_tests(requirements: &Path, home: &Path) -> Result<()> {
    // pip reads a source package's metadata, for which psycopg2 runs `pg_config`.
    packages::provide("pg_config", "libpq-dev")?;
    let downloads = tempfile::tempdir().context("making a directory for source packages")?;
    let mut download =
        command::command("python3", ["-m", "pip", "download", "--no-deps", "--require-hashes"]);
    download.args(["--no-binary=asyncpg,psycopg2", "--dest"]).arg(downloads.path());
    download.arg("--requirement").arg(requirements);
    command::run("fetch the sources of asyncpg and psycopg2", download)?;
    for entry in fs::read_dir(downloads.path()).context("listing the source packages")? {
        let entry = entry.context("listing the source packages")?;
        let target = home.join(entry.file_name().to_string_lossy().split('-').next().unwrap_or_default());
        fs_err::create_dir(&target)?;
        let mut tar = command::command("tar", ["--extract", "--strip-components=1", "--wildcards", "--file"]);
        command::output(tar.arg(entry.path()).arg("--directory").arg(target).arg("*/tests"))?;
    }
    Ok(())
}

/// Copies the module in the version of `tests/drivers`, for the files that its tests read, and compiles the tests.
fn add_pgx(target: &Path) -> Result<()> {
    let compiler = golang::compiler(&Cache::open()?)?;
    let go = |directory: &Path| golang::go(&compiler, directory, "readonly");
    let mut download = go(&checkout::root().join("tests/drivers/go"));
    let answer = command::output(download.args(["mod", "download", "-json", "github.com/jackc/pgx/v5"]))?;
    let answer: serde_json::Value =
        serde_json::from_str(&answer).context("reading what go mod download says")?;
    let module = Path::new(answer["Dir"].as_str().context("go mod download names no directory")?);
    command::output(Command::new("cp").arg("-R").arg(module).arg(target))?;
    let mut build = go(module);
    build.args(["test", "-c", "-vet=off", "-trimpath", "-o"]).arg(target.join("programs/")).args(GO_PACKAGES);
    command::run("build the tests of pgx", build)
}

/// Takes the regression tests and `libpq_pipeline` from Debian's source package, and compiles what they need.
fn add_postgres(target: &Path) -> Result<()> {
    for program in ["bison", "flex", "make", "bzip2"] {
        packages::provide(program, program)?;
    }
    let source = tempfile::tempdir().context("making a directory for PostgreSQL's source")?;
    let archive = debian::of_major(DEFAULT_MAJOR)?.download_source(source.path())?;
    let steps: [&[&str]; 5] = [
        &["tar", "--extract", "--strip-components=1", "--file", &archive.to_string_lossy()],
        &["sh", "configure", "--without-icu", "--without-readline", "--without-zlib", "CFLAGS=-O0"],
        &["make", "--directory=src/test/regress"],
        &["make", "--directory=src/interfaces/libpq"],
        &["make", "--directory=src/test/modules/libpq_pipeline"],
    ];
    for (program, arguments) in steps.iter().filter_map(|step| step.split_first()) {
        let mut step = Command::new(program);
        step.args(arguments).current_dir(&source);
        command::run(&format!("prepare the tests of PostgreSQL: {program}"), step)?;
    }
    command::output(Command::new("cp").arg("-RL").arg(source.path().join("src/test/regress")).arg(target))?;
    let pipeline = source.path().join("src/test/modules/libpq_pipeline/libpq_pipeline");
    fs::copy(pipeline, target.join("libpq_pipeline")).map(drop).context("copying libpq_pipeline")
}
