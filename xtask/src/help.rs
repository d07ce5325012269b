//! Answers `--help` for the commands that pass their options on to another program, without building that program.
//! Its options are kept in `xtask/help`.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};

use crate::{checkout, command, workspace};

/// Each command with the program and the arguments that it runs. The first match counts.
const FORWARDED: [(&[&str], &str, &[&str]); 11] = [
    (&["life"], "matriarch-e2e", &["life"]),
    (&["bench", "failover"], "matriarch-e2e", &["failover"]),
    (&["bench", "backup"], "matriarch-e2e", &["backup-speed"]),
    (&["bench", "upgrade"], "matriarch-e2e", &["upgrade-pause"]),
    (&["bench", "overhead"], "matriarch-bench", &["overhead"]),
    (&["bench", "scale"], "matriarch-bench", &["scale"]),
    (&["bench", "proxy"], "matriarch-agent-tests", &["proxy-bench"]),
    (&["sim", "--exhaustive"], "matriarch-model", &[]),
    (&["sim", "--elector"], "matriarch-elector-sim", &[]),
    (&["sim", "--proxy"], "matriarch-proxy-sim", &[]),
    (&["sim"], "matriarch-sim", &[]),
];

/// Writes the files in `xtask/help`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Change nothing, and fail if a file is out of date.
    #[arg(long)]
    check: bool,
}

pub(crate) fn write_texts(arguments: &Arguments) -> Result<ExitCode> {
    for (words, program, first) in FORWARDED {
        let help =
            command::output(workspace::program(program, "dev")?.args(first).arg("--help").env_clear())?;
        let options = help.lines().skip_while(|line| !line.starts_with("Usage:")).skip(1);
        let (path, text) =
            (file(words), options.flat_map(|line| [line.trim_end(), "\n"]).collect::<String>());
        if std::fs::read_to_string(&path).ok().as_ref() != Some(&text) {
            ensure!(!arguments.check, "{} is out of date; run `cargo xtask help-texts`", path.display());
            std::fs::write(&path, text).with_context(|| format!("writing {}", path.display()))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the help that `arguments` ask for, wherever the flag stands.
pub(crate) fn requested(mut xtask: clap::Command, arguments: &[&str]) -> Result<Option<String>> {
    // Other commands pass nothing on, or only to programs that are built already, such as kubectl.
    let may_build = matches!(arguments.first(), Some(&("bench" | "life" | "sim" | "differential" | "fuzz")));
    if !may_build || !arguments.iter().any(|argument| ["--help", "-h"].contains(argument)) {
        return Ok(None);
    }
    xtask.build();
    let named =
        arguments.iter().fold(&xtask, |command, word| command.find_subcommand(word).unwrap_or(command));
    let mut help = named.clone().render_long_help().to_string();
    if let Some((words, ..)) = FORWARDED.iter().find(|(words, ..)| arguments.starts_with(words)) {
        help += &std::fs::read_to_string(file(words)).context("reading the program's options")?;
    }
    Ok(Some(help))
}

fn file(words: &[&str]) -> PathBuf {
    checkout::root().join(format!("xtask/help/{}.txt", words.join("-").replace("---", "-")))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn help_is_answered_also_behind_other_options() {
        let help = |line: &str| {
            requested(crate::task::Xtask::command(), &line.split(' ').collect::<Vec<_>>()).unwrap()
        };
        assert!(help("bench failover --reps 3 --help").unwrap().contains("--faults"));
        assert!(help("sim --proxy -h").unwrap().contains("--every-byte"));
        assert!(help("differential --seed 1 --help").unwrap().contains("--sequences"));
        assert_eq!((help("sim --seeds 1"), help("rig kubectl get --help")), (None, None));
    }
}
