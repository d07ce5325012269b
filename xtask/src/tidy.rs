//! Checks the project rules that the compiler cannot, such as allowed dependencies and file length. Each rule
//! returns all of its violations, so that one run shows everything.

mod agent_parts;
pub(crate) mod links;
mod unrun_tests;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};
use fs_err::read_to_string;

use crate::{checkout, command, tools};

/// The maximum number of lines of a source file, not counting its tests.
const MAX_LINES: usize = 600;
/// The maximum number of lines of a `main.rs`, which only dispatches and reports.
const MAX_LINES_MAIN: usize = 40;

const CARGO_DENY_VERSION: &str = "0.19.0";

const SOURCES: [&str; 3] = ["crates", "tests", "xtask/src"];
/// Directories whose files are built or downloaded, or belong to git.
const NOT_OURS: [&str; 4] = [".git", "target", "node_modules", "python/packages"];
/// Crates that use no clock, randomness or I/O, with the dependencies that they may have outside tests.
const PURE: [(&str, &[&str]); 2] = [
    ("crates/ha", &["serde", "serde_json", "thiserror"]),
    ("crates/session", &["hex", "memchr", "smallvec", "strum", "thiserror"]),
];
/// Names that a pure crate may use only in tests: clocks, randomness and I/O.
const IMPURE: [&str; 9] = [
    "std::time::Instant",
    "std::time::SystemTime",
    "SystemTime::now",
    "Instant::now",
    "std::net",
    "std::fs",
    "std::thread",
    "std::env",
    "HashMap",
];
/// Crates, with the dependencies that they must not have outside tests. `kube` is not forbidden for `api`,
/// which needs its CRD derive macro.
const FORBIDDEN_DEPENDENCIES: [(&str, &[&str]); 10] = [
    ("crates/backup", &["kube", "k8s-openapi", "kubernetes", "api", "ha", "postgres"]),
    ("crates/postgres", &["kube", "k8s-openapi", "kubernetes"]),
    ("crates/import", &["kube", "k8s-openapi", "kubernetes"]),
    ("crates/kubernetes", &["postgres", "tokio-postgres"]),
    ("crates/api", &["tokio", "kubernetes", "postgres", "ha"]),
    ("crates/pki", &["kube", "tokio", "kubernetes", "postgres", "api"]),
    ("crates/wire", &["kube", "k8s-openapi", "kubernetes", "postgres", "agent", "operator"]),
    ("crates/proxy", &["kube", "k8s-openapi", "kubernetes", "api", "postgres", "agent", "operator"]),
    ("crates/operator", &["agent"]),
    ("crates/plugin", &["agent", "operator", "postgres"]),
];

/// Checks the project's rules for code and dependencies.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Also look for dependencies with a security advisory. Needs the advisory database on GitHub.
    #[arg(long)]
    advisories: bool,
}

pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let mut is_clean = true;
    let tree = checkout::root();
    for (rule, find_offenders) in HOUSE_RULES {
        let offenders = find_offenders(&tree).with_context(|| rule.to_owned())?;
        for offender in &offenders {
            println!("{rule}: {offender}");
        }
        is_clean &= offenders.is_empty();
    }
    let mut check = deny()?;
    check.args(arguments.advisories.then_some("advisories"));
    command::run("cargo deny", check)?;
    Ok(if is_clean { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Checks the dependencies against `deny.toml`.
pub(crate) fn deny() -> Result<Command> {
    let mut deny = Command::new(tools::ensure("cargo-deny", CARGO_DENY_VERSION)?);
    deny.args(["--locked", "check", "--hide-inclusion-graph", "bans", "licenses", "sources"]);
    deny.current_dir(checkout::root());
    Ok(deny)
}

pub(crate) fn clippy() -> Command {
    let mut clippy = checkout::cargo(["clippy", "--workspace", "--locked"]);
    clippy.args(crate::workspace::TARGETS).args(["--", "-D", "warnings"]);
    clippy
}

/// A rule's description, and the function that finds its violations in a checkout.
pub(crate) type HouseRule = (&'static str, fn(&Path) -> Result<Vec<String>>);

pub(crate) const HOUSE_RULES: [HouseRule; 11] = [
    ("a pure crate depends on nothing impure", pure_dependencies),
    ("a pure crate uses no clock and no I/O", pure_sources),
    ("no forbidden dependencies", forbidden_dependencies),
    ("files of at most 600 lines without tests", long_files),
    ("a main.rs of at most 40 lines", long_mains),
    ("every module says what it is for", undocumented),
    ("names without Manager, Helper or Utils", vague_names),
    (
        "at most 15 modules in a folder of agent, import and postgres, and 20 at the agent's top",
        agent_parts::crowded_folders,
    ),
    ("the agent's member and reporting import no feature", agent_parts::upward_imports),
    ("no test that cargo would not run", unrun_tests::find),
    ("every link leads somewhere", links::broken),
];

fn pure_dependencies(tree: &Path) -> Result<Vec<String>> {
    offending_dependencies(tree, &PURE, |allowed, name| !allowed.contains(&name))
}

fn forbidden_dependencies(tree: &Path) -> Result<Vec<String>> {
    offending_dependencies(tree, &FORBIDDEN_DEPENDENCIES, |forbidden, name| forbidden.contains(&name))
}

/// `offends` gets a crate's list from `crates`, and one of its dependencies.
fn offending_dependencies(
    tree: &Path,
    crates: &[(&str, &[&str])],
    offends: impl Fn(&[&str], &str) -> bool,
) -> Result<Vec<String>> {
    let mut offenders = Vec::new();
    for &(directory, list) in crates {
        for name in dependency_names(&read_to_string(tree.join(directory).join("Cargo.toml"))?) {
            if offends(list, &name) {
                offenders.push(format!("{directory} depends on {name}"));
            }
        }
    }
    Ok(offenders)
}

fn pure_sources(tree: &Path) -> Result<Vec<String>> {
    let mut offenders = Vec::new();
    for (directory, _) in PURE {
        for file in sources(&tree.join(directory).join("src"))? {
            let text = read_to_string(&file)?;
            for (number, line) in without_tests(&text).lines().enumerate() {
                let code = line.split("//").next().unwrap_or_default();
                if let Some(word) = IMPURE.into_iter().find(|word| code.contains(word)) {
                    offenders.push(format!("{}:{}: {word}", file.display(), number + 1));
                }
            }
        }
    }
    Ok(offenders)
}

fn long_mains(tree: &Path) -> Result<Vec<String>> {
    check_sources(tree, |file, text| {
        let lines = text.lines().count();
        (file.ends_with("src/main.rs") && lines > MAX_LINES_MAIN).then(|| format!("{lines} lines"))
    })
}

fn long_files(tree: &Path) -> Result<Vec<String>> {
    check_sources(tree, |_, text| {
        let lines = without_tests(text).lines().count();
        (lines > MAX_LINES).then(|| format!("{lines} lines"))
    })
}

fn undocumented(tree: &Path) -> Result<Vec<String>> {
    check_sources(tree, |_, text| (!text.trim_start().starts_with("//!")).then(|| "no `//!`".to_owned()))
}

fn vague_names(tree: &Path) -> Result<Vec<String>> {
    check_sources(tree, |_, text| {
        let mut names = Vec::new();
        for line in text.lines() {
            let mut words = line.split(|c: char| !c.is_alphanumeric() && c != '_');
            while let Some(word) = words.next() {
                if ["struct", "enum", "trait", "mod"].contains(&word)
                    && let Some(name) = words.next()
                    && ["Manager", "Helper", "Utils", "helper", "helpers", "utils", "util"]
                        .into_iter()
                        .any(|empty| name.ends_with(empty))
                    // Allow Kubernetes' own term for the owner of a field.
                    && name != "FieldManager"
                    && !line.trim_start().starts_with("//")
                {
                    names.push(name.to_owned());
                }
            }
        }
        names
    })
}

fn dependency_names(manifest: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut inside = false;
    for line in manifest.lines().map(str::trim) {
        if let Some(table) = line.strip_prefix('[') {
            inside = table == "dependencies]";
            if let Some(name) = table.strip_prefix("dependencies.") {
                names.push(name.trim_end_matches(']').to_owned());
            }
        } else if inside && !line.is_empty() && !line.starts_with('#') {
            let name = line.split(['.', '=', ' ']).next().unwrap_or_default();
            names.push(name.to_owned());
        }
    }
    names
}

fn without_tests(text: &str) -> &str {
    text.split_once("\n#[cfg(test)]\nmod tests {").map_or(text, |(code, _)| code)
}

/// Lists the faults that `find` sees in our source files, except those whose path marks them as tests.
fn check_sources<Faults: IntoIterator<Item = String>>(
    tree: &Path,
    find: impl Fn(&Path, &str) -> Faults,
) -> Result<Vec<String>> {
    let mut offenders = Vec::new();
    for directory in SOURCES {
        for file in sources(&tree.join(directory))? {
            let within = file.strip_prefix(tree).unwrap_or(&file);
            // Skip files in a nested `tests` directory. The crates in the top-level `tests/` are checked.
            let test = within.components().skip(1).any(|part| part.as_os_str() == "tests")
                || within.file_name().is_some_and(|name| name == "tests.rs");
            if !test {
                let faults = find(&file, &read_to_string(&file)?).into_iter();
                offenders.extend(faults.map(|fault| format!("{}: {fault}", file.display())));
            }
        }
    }
    Ok(offenders)
}

fn sources(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut sources = files(directory)?;
    sources.retain(|file| file.extension().is_some_and(|extension| extension == "rs"));
    Ok(sources)
}

/// Our files in and below `directory`, without symbolic links.
pub(crate) fn files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut pending = vec![directory.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs_err::read_dir(directory)? {
            let path = entry?.path();
            if path.is_symlink() || NOT_OURS.into_iter().any(|name| path.ends_with(name)) {
                continue;
            }
            if path.is_dir() {
                pending.push(path);
            } else if path.is_file() {
                files.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn dependencies_are_those_of_the_crate_itself() {
        let manifest = "[package]\nname = \"x\"\n\n[dependencies]\nserde.workspace = true\nkube = { version = \"5\" }\n\
                        # a remark\n\n[dependencies.tokio]\nversion = \"1\"\n\n[dev-dependencies]\nrand.workspace = true\n";
        assert_eq!(dependency_names(manifest), ["serde", "kube", "tokio"]);
    }

    #[test]
    fn tests_do_not_count() {
        assert_eq!(without_tests("a\nb\n#[cfg(test)]\nmod tests {\n}\n"), "a\nb");
        assert_eq!(without_tests("a\nb\n"), "a\nb\n");
    }

    #[test]
    fn each_rule_has_something_that_breaks_it() {
        let tree = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = tree.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write("crates/ha/Cargo.toml", "[dependencies]\ntokio = \"1\"\n");
        write("crates/ha/src/lib.rs", "use std::time::Instant;\nstruct LeaseManager;\n");
        write("crates/session/src/lib.rs", "//! Good.\n");
        write("crates/postgres/src/lib.rs", "//! Good.\n");
        write("crates/postgres/Cargo.toml", "[dependencies]\nkube = \"5\"\n");
        for name in
            ["backup", "import", "kubernetes", "api", "pki", "wire", "operator", "session", "proxy", "plugin"]
        {
            write(&format!("crates/{name}/Cargo.toml"), "[dependencies]\n");
        }
        write("tests/e2e/src/main.rs", &format!("//! Long.\n{}", "\n".repeat(MAX_LINES)));
        write("xtask/src/main.rs", "//! Good.\n");
        for number in 0..16 {
            write(&format!("crates/agent/src/acts/act_{number}.rs"), "//! Good.\nuse crate::sites;\n");
        }
        write("crates/agent/src/member.rs", "//! Greedy.\nuse crate::{clock, sites};\n");
        write("crates/agent/src/reporting.rs", "//! Good, unlike [`crate::sites`].\nuse crate::member;\n");
        write("crates/import/src/lib.rs", "//! Good.\n");
        write("Cargo.toml", "[package]\nname = 'a'\n[lib]\ntest = false\n");
        write("src/lib.rs", "//! Untested.\n#[cfg(test)]\n");
        write("README.md", "[Gone](gone.md)\n");
        for (rule, find_offenders) in HOUSE_RULES {
            assert_eq!(find_offenders(tree.path()).unwrap().len(), 1, "{rule}");
        }
    }
}
