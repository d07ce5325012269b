//! Installs the application stacks that the programs in `tests/applications` and `tests/debezium` use.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::cache::{Cache, Key};
use crate::{checkout, command, images, packages};

const PACKAGES: [&str; 9] = [
    "php-cli",
    "php-pgsql",
    "python3-django",
    "python3-psycopg2",
    "python3-pyflakes",
    "python3-sqlalchemy",
    "ruby",
    "ruby-activerecord",
    "ruby-pg",
];
const MANIFESTS: [&str; 4] = ["dependencies.sha256", "package-lock.json", "package.json", "pom.xml"];

/// Returns the directory with the libraries that Debian lacks: Sequelize and a current Hibernate.
pub(super) fn install(cache: &Cache) -> Result<PathBuf> {
    packages::install(&PACKAGES)?;
    packages::provide("npm", "npm")?;
    packages::provide("javac", "default-jdk-headless")?;
    build_in_cache(cache, "stacks", "tests/applications", &MANIFESTS, |home| {
        let mut npm = command::command("npm", ["ci", "--ignore-scripts"]);
        npm.current_dir(home);
        command::run("fetch Sequelize", npm)?;
        images::drivers::fetch_jars(home)
    })
}

/// Returns the directory with the compiled consumer and its libraries.
pub(super) fn install_debezium(cache: &Cache) -> Result<PathBuf> {
    const FILES: [&str; 3] = ["Consumer.java", "dependencies.sha256", "pom.xml"];
    packages::provide("javac", "default-jdk-headless")?;
    build_in_cache(cache, "debezium", "tests/debezium", &FILES, |home| {
        images::drivers::fetch_jars(home)?;
        let mut compile =
            command::command("javac", ["-Xlint:all,-path", "-Werror", "--class-path", "*", "Consumer.java"]);
        compile.current_dir(home);
        command::run("build the consumer for Debezium", compile)
    })
}

/// Runs `build` on copies of the `files` in the checkout's directory `source`, unless the result is cached.
fn build_in_cache(
    cache: &Cache,
    name: &str,
    source: &str,
    files: &[&str],
    build: fn(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let source = checkout::root().join(source);
    let mut key = Key::new(&format!("{name} 1"));
    for file in files {
        key = key.with(fs::read(source.join(file))?);
    }
    cache.ensure("tools", name, &key, "", |home| {
        fs::create_dir(home)?;
        for file in files {
            fs::copy(source.join(file), home.join(file))?;
        }
        build(home)
    })
}
