//! Checks the workspace's dependencies with `cargo deny` and the rules in `deny.toml`.
//!
//! The checks of licenses, sources and bans need only Cargo.lock. The check of security advisories needs a
//! database on GitHub. If a machine cannot reach that database, the check prints a note and passes.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{command, tools};

const VERSION: &str = "0.19.0";
const FETCH_SECONDS: &str = "120";

pub(super) struct Deny {
    program: PathBuf,
    tree: PathBuf,
}

impl Deny {
    pub(super) fn new(tree: &Path) -> Result<Self> {
        Ok(Self { program: program()?, tree: tree.to_owned() })
    }

    pub(super) fn allowed(&self) -> Result<Vec<String>> {
        self.check(&["bans", "licenses", "sources"])
    }

    /// Lists the dependencies with a security advisory. The list is empty if fetching the database fails.
    pub(super) fn advisories(&self) -> Result<Vec<String>> {
        let mut fetch = Command::new("timeout");
        fetch.arg(FETCH_SECONDS).arg(&self.program).args(["--format=json", "fetch", "db"]);
        let fetched = self.run(&mut fetch)?;
        if fetched.status.success() {
            return self.check(&["--disable-fetch", "advisories"]);
        }
        let reported = findings(&String::from_utf8_lossy(&fetched.stderr));
        let reason =
            reported.into_iter().next().unwrap_or_else(|| format!("no answer within {FETCH_SECONDS} s"));
        println!("advisories were not checked: {reason}");
        Ok(Vec::new())
    }

    fn check(&self, what: &[&str]) -> Result<Vec<String>> {
        let mut check = Command::new(&self.program);
        check.args(["--format=json", "--locked", "check"]).args(what);
        let checked = self.run(&mut check)?;
        if checked.status.success() {
            return Ok(Vec::new());
        }
        let report = String::from_utf8_lossy(&checked.stderr);
        let found = findings(&report);
        ensure!(!found.is_empty(), "cargo deny: {}: {}", checked.status, command::last_lines(&report, 10));
        Ok(found)
    }

    fn run(&self, command: &mut Command) -> Result<Output> {
        command.current_dir(&self.tree).output().context("starting cargo-deny")
    }
}

/// Finds `cargo-deny` in `PATH`, or else installs it into the cache.
fn program() -> Result<PathBuf> {
    if command::is_installed("cargo-deny") {
        return Ok("cargo-deny".into());
    }
    tools::ensure("cargo-deny", VERSION)
}

/// Turns each error of a JSON-lines report into one line with the crate, the message and details.
fn findings(report: &str) -> Vec<String> {
    report.lines().filter_map(|line| finding(&serde_json::from_str(line).ok()?)).collect()
}

fn finding(reported: &Value) -> Option<String> {
    let fields = &reported["fields"];
    let message = fields["message"].as_str()?;
    if fields["level"] == "ERROR" {
        return Some(message.to_owned());
    }
    if fields["severity"] != "error" {
        return None;
    }
    let list = |name: &str| fields[name].as_array().map_or_default(Vec::as_slice);
    let name = &list("graphs").first()?["Krate"];
    let (name, version) = (name["name"].as_str()?, name["version"].as_str()?);
    // A label's `span` is the offending text, such as a license. Skip spans that repeat the crate's name.
    let labels = list("labels").iter().filter_map(|label| label["span"].as_str());
    let labels = labels.filter(|span| !span.starts_with(name));
    let notes = list("notes").iter().filter_map(Value::as_str);
    let notes = notes.filter(|note| note.starts_with("ID: ") || note.starts_with("Solution: "));
    let mut details: Vec<&str> = labels.chain(notes).collect();
    details.dedup();
    Some(format!("{name} {version}: {message} ({})", details.join("; ")))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// A package that depends on `itoa`, its `deny.toml`, and a local database with an advisory about `itoa`.
    /// Git is configured to fetch that database instead of the one on GitHub.
    struct Fixture {
        directory: tempfile::TempDir,
        deny: Deny,
    }

    fn fixture(rules: &str) -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().display().to_string();
        let write = |path: &str, text: &str| {
            let path = directory.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let ours = fs::read_to_string(crate::checkout::root().join("Cargo.lock")).unwrap();
        let itoa = ours.split("[[package]]").find(|package| package.contains("name = \"itoa\"")).unwrap();
        let package = "name = \"own\"\nversion = \"0.1.0\"\n";
        write(
            "tree/Cargo.toml",
            &format!("[package]\n{package}license = \"MIT\"\n[dependencies]\nitoa = \"1\"\n"),
        );
        write("tree/src/lib.rs", "");
        write(
            "tree/Cargo.lock",
            &format!("version = 4\n[[package]]{itoa}[[package]]\n{package}dependencies = [\"itoa\"]\n"),
        );
        write("tree/deny.toml", &format!("[advisories]\ndb-path = \"{root}/fetched\"\n{rules}"));
        write(
            "database/crates/itoa/RUSTSEC-2026-0001.md",
            "```toml\n[advisory]\nid = \"RUSTSEC-2026-0001\"\npackage = \"itoa\"\ndate = \"2026-01-01\"\n\
             [versions]\npatched = []\n```\n\n# Wrong numbers\n\nNow and then.\n",
        );
        let git = |arguments: &[&str]| {
            let mut git = Command::new("git");
            git.args(["-c", "user.name=test", "-c", "user.email=test@rig.test", "-C"]);
            command::output(git.arg(directory.path().join("database")).args(arguments)).unwrap();
        };
        git(&["init", "--quiet"]);
        git(&["add", "."]);
        git(&["commit", "--quiet", "--message", "An advisory"]);
        write(
            "git",
            &format!(
                "[url \"file://{root}/database\"]\ninsteadOf = https://github.com/RustSec/advisory-db\n"
            ),
        );
        let real = program().unwrap().display().to_string();
        // Let install(1) write the wrapper script. If this process wrote the file, a child forked by another
        // test could inherit the open descriptor. Running the script would then fail with `ETXTBSY`.
        let program = directory.path().join("deny");
        let mut install = command::command("install", ["--mode=755", "/dev/stdin"]);
        let script = format!("#!/bin/sh\nGIT_CONFIG_GLOBAL={root}/git exec {real} \"$@\"\n");
        command::feed(install.arg(&program), script.as_bytes()).unwrap();
        let tree = directory.path().join("tree");
        Fixture { directory, deny: Deny { program, tree } }
    }

    #[test]
    #[ignore = "installs cargo-deny: cargo xtask test unit"]
    fn a_dependency_under_another_licence_is_an_offender() {
        let found = fixture("[licenses]\nallow = [\"ISC\", \"MIT\"]\n").deny.allowed().unwrap();
        assert_eq!(found, Vec::<String>::new());
        let found = fixture("[licenses]\nallow = [\"ISC\"]\n").deny.allowed().unwrap();
        assert!(found.len() == 2 && found.iter().any(|it| it.starts_with("itoa 1")), "{found:?}");
        assert!(found.iter().all(|it| it.contains("license") && it.contains("MIT")), "{found:?}");
    }

    #[test]
    #[ignore = "installs cargo-deny: cargo xtask test unit"]
    fn a_dependency_with_an_advisory_is_an_offender() {
        let found = fixture("").deny.advisories().unwrap();
        let [only] = &found[..] else { panic!("{found:?}") };
        assert!(only.starts_with("itoa 1") && only.contains("Wrong numbers"), "{only}");
        assert!(only.contains("RUSTSEC-2026-0001"), "{only}");
    }

    #[test]
    #[ignore = "installs cargo-deny: cargo xtask test unit"]
    fn advisories_out_of_reach_fail_nothing() {
        let fixture = fixture("");
        fs::remove_dir_all(fixture.directory.path().join("database")).unwrap();
        assert_eq!(fixture.deny.advisories().unwrap(), Vec::<String>::new());
    }
}
