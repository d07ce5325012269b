//! Compiles programs and tests of this workspace for the host.
//!
//! Every build passes `--workspace`. If only one package were built, cargo would enable different features in
//! the dependencies. It would then recompile the dependencies and our own crates.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::servers::ServerRoot;
use crate::{checkout, command};

/// Unlike `--all-targets`, these leave out the test programs of targets with `test = false`.
pub(crate) const TARGETS: [&str; 4] = ["--lib", "--bins", "--tests", "--examples"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TestProgram {
    /// Tells its tests from those of other programs: the package, and the target if it is an integration test.
    pub(crate) prefix: Option<String>,
    /// The name of the cargo target: a library, a program or an integration test.
    pub(crate) name: String,
    path: PathBuf,
    /// The package's directory, in which cargo starts tests.
    directory: PathBuf,
}

impl TestProgram {
    /// Compiles an ordinary program that has libtest's command line.
    pub(crate) fn standalone(name: &str) -> Result<Self> {
        let path = program(name, "dev")?.get_program().into();
        Ok(Self { prefix: None, name: name.to_owned(), path, directory: checkout::root() })
    }

    /// The command that `cargo test` would run.
    pub(crate) fn command(&self) -> Command {
        self.in_its_directory(Command::new(&self.path))
    }

    /// Like [`Self::command`], but inside the root file system of one major version of PostgreSQL.
    pub(crate) fn command_inside(&self, servers: &ServerRoot) -> Result<Command> {
        let mut runner = servers.runner()?;
        runner.arg(&self.path);
        Ok(self.in_its_directory(runner))
    }

    fn in_its_directory(&self, mut command: Command) -> Command {
        command.current_dir(&self.directory).env("CARGO_MANIFEST_DIR", &self.directory);
        command
    }
}

/// Compiles the test programs that `selection` (arguments of `cargo test`) selects. If it is empty, compiles
/// all of them, and the ordinary programs in the same build.
pub(crate) fn tests(selection: &[&str]) -> Result<Vec<TestProgram>> {
    let arguments: [&[&str]; 2] =
        if selection.is_empty() { [&["build"], &TARGETS] } else { [&["test", "--no-run"], selection] };
    let messages = build(&arguments.concat(), "build the tests")?;
    let mut programs: Vec<_> =
        messages.lines().filter_map(|line| test_program(&serde_json::from_str(line).ok()?)).collect();
    // The order of cargo's messages varies.
    programs.sort_by_key(|program| (program.prefix.clone(), program.name.clone()));
    Ok(programs)
}

/// Compiles one program and returns the command that starts it. `profile` is `dev` or `release`.
pub(crate) fn program(name: &str, profile: &str) -> Result<Command> {
    executable("--bin", name, profile)
}

/// The arguments of a command that has no options of its own. All go to a program, also `--help`.
#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ForwardedArguments {
    /// Passed on to the program. `--help` lists its options.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) arguments: Vec<String>,
}

/// If `arguments` ask for help, replaces this process with `name task --help`. Call it before slow preparations.
pub(crate) fn forward_help(name: &str, task: &str, arguments: &[String]) -> Result<()> {
    if arguments.iter().any(|argument| argument == "--help" || argument == "-h") {
        return command::replace(program(name, "dev")?.args([task, "--help"])).map(drop);
    }
    Ok(())
}

pub(crate) fn example(name: &str) -> Result<Command> {
    executable("--example", name, "dev")
}

fn executable(kind: &str, name: &str, profile: &str) -> Result<Command> {
    let messages = build(&["build", "--profile", profile, kind, name], &format!("build {name}"))?;
    let artifacts = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let path = artifacts
        .filter(|artifact| artifact["target"]["name"] == name)
        .find_map(|artifact| artifact["executable"].as_str().map(PathBuf::from))
        .with_context(|| format!("cargo built no program {name}"))?;
    let mut program = Command::new(path);
    program.current_dir(checkout::root());
    Ok(program)
}

/// Runs cargo twice: first to build with visible progress, then only to get its JSON messages.
pub(crate) fn build(arguments: &[&str], label: &str) -> Result<String> {
    let cargo = || {
        let mut cargo = checkout::cargo(["--locked"]);
        cargo.args(arguments).arg("--workspace");
        cargo
    };
    command::run(label, cargo())?;
    command::output(cargo().arg("--message-format=json"))
}

fn test_program(artifact: &Value) -> Option<TestProgram> {
    if artifact["profile"]["test"] != true {
        return None;
    }
    let manifest = Path::new(artifact["manifest_path"].as_str()?);
    // An ID looks like `path+file:///src/crates/ha#matriarch-ha@0.1.0`. Cargo omits the package's name if
    // the directory has the same name.
    let id = artifact["package_id"].as_str()?.rsplit(['#', '/']).next()?;
    let package = id.split('@').next()?;
    let directory = manifest.parent()?;
    let package = if package.starts_with(|first: char| first.is_ascii_digit()) {
        directory.file_name()?.to_str()?
    } else {
        package
    };
    let (package, name) = (package.trim_start_matches("matriarch-"), artifact["target"]["name"].as_str()?);
    let is_integration = artifact["target"]["kind"][0] == "test";
    Some(TestProgram {
        prefix: Some(if is_integration { format!("{package}::{name}") } else { package.to_owned() }),
        name: name.to_owned(),
        path: artifact["executable"].as_str()?.into(),
        directory: directory.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn artifact(id: &str, kind: &str, test: bool) -> Value {
        json!({
            "reason": "compiler-artifact",
            "package_id": id,
            "manifest_path": "/src/xtask/Cargo.toml",
            "target": {"kind": [kind], "name": "servers"},
            "profile": {"test": test},
            "executable": "/target/debug/deps/servers-1",
        })
    }

    #[test]
    fn test_programs_are_found_by_package_and_name() {
        let of = |id, kind| test_program(&artifact(id, kind, true)).unwrap();
        let found = of("path+file:///src/crates/postgres#matriarch-postgres@0.1.0", "test");
        assert_eq!(found.prefix.as_deref(), Some("postgres::servers"));
        let found = of("path+file:///src/xtask#0.1.0", "bin");
        assert_eq!(found.prefix.as_deref(), Some("xtask"));
        assert_eq!(found.command().get_current_dir(), Some(Path::new("/src/xtask")));
        assert_eq!(test_program(&artifact("path+file:///src/xtask#0.1.0", "bin", false)), None);
    }
}
