//! The subcommands `check` and `summary`. `check` compares the test client's logs with the database.
//! `summary` summarizes one log and needs no database.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};

use super::connect::ConnectOptions;
use super::duration;
use crate::journal::{Journal, JsonLinesFile, WriterLog};
use crate::observer::observation::Observations;
use crate::report::Logs;
use crate::report::summary::summarize;

/// Compares logs with the database.
#[derive(Args)]
pub(crate) struct CheckArguments {
    #[command(flatten)]
    connect: ConnectOptions,
    /// A log to check; may be repeated.
    #[arg(long)]
    expect: Vec<PathBuf>,
    /// A directory of logs to check; may be repeated.
    #[arg(long)]
    log_dir: Vec<PathBuf>,
    /// How much the clocks of different machines may differ.
    #[arg(long, default_value = "1s", value_parser = duration)]
    skew: Duration,
    /// The format of the report.
    #[arg(long, value_enum, default_value = "json")]
    format: Format,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// One line of JSON, for programs.
    Json,
    /// Plain text, for people.
    Text,
}

/// Prints a summary of one log.
#[derive(Args)]
pub(crate) struct SummaryArguments {
    /// The path of the log.
    log: PathBuf,
}

impl CheckArguments {
    /// Exits with 1 if a guarantee is violated, and with 2 if the check cannot run.
    pub(super) async fn run(self) -> Result<ExitCode> {
        match self.judge().await {
            Ok(true) => Ok(ExitCode::SUCCESS),
            Ok(false) => Ok(ExitCode::FAILURE),
            Err(error) => {
                eprintln!("error: {error:#}");
                Ok(ExitCode::from(2))
            }
        }
    }

    /// Returns whether every guarantee held.
    async fn judge(&self) -> Result<bool> {
        let mut paths = self.expect.clone();
        for directory in &self.log_dir {
            paths.extend(logs_in(directory)?);
        }
        anyhow::ensure!(!paths.is_empty(), "no logs: give --log-dir or --expect");
        let report = gather(&paths, self.skew)?.judge(&self.connect.connector()?).await?;
        match self.format {
            Format::Json => println!("{}", serde_json::to_string(&report)?),
            Format::Text => println!("{report}"),
        }
        Ok(report.clean)
    }
}

/// Reads the logs of writers, readers and observers.
pub(crate) fn gather(paths: &[PathBuf], skew: Duration) -> Result<Logs> {
    let (mut journals, mut observed) = (Vec::new(), Vec::new());
    for path in paths {
        let lines = JsonLinesFile::read(path)?;
        match lines.first() {
            // An empty log hides no writes, because a writer logs a header line before its first attempt.
            None => eprintln!("{} is empty", path.display()),
            Some(head) if Observations::is_header(head) => observed.push(Observations::read(path)?),
            Some(_) => journals.push(with_end_time(Journal::read(path)?)),
        }
    }
    Ok(Logs::new(journals, observed, u64::try_from(skew.as_micros()).context("--skew")?))
}

pub(crate) fn logs_in(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(directory).with_context(|| format!("list {}", directory.display()))?;
    let paths = entries.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>();
    let mut paths = paths.with_context(|| format!("list {}", directory.display()))?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "jsonl"));
    paths.sort();
    Ok(paths)
}

pub(crate) fn with_end_time(log: WriterLog) -> (WriterLog, u64) {
    let until = log.attempts.last().map_or(0, |last| last.ended);
    (log, until)
}

impl SummaryArguments {
    pub(super) fn run(self) -> Result<ExitCode> {
        let (log, until) = with_end_time(Journal::read(&self.log)?);
        println!("{}", serde_json::to_string(&summarize(&log.identity, &log.attempts, 0, until))?);
        Ok(ExitCode::SUCCESS)
    }
}
