//! Runs a test program, prints the relevant part of its output, and counts the results.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) passed: u64,
    pub(crate) failed: u64,
    pub(crate) skipped: u64,
    /// The first lines of each failure. They are printed again at the end of the run, where they are easier
    /// to find.
    pub(crate) failures: Vec<String>,
}

impl Counts {
    pub(crate) fn passed() -> Self {
        Self { passed: 1, ..Self::default() }
    }

    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Self { failed: 1, failures: vec![message.into()], ..Self::default() }
    }
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped += other.skipped;
        self.failures.extend(other.failures);
    }
}

impl std::fmt::Display for Counts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} passed, {} failed", self.passed, self.failed)?;
        if self.skipped > 0 {
            write!(f, ", {} skipped", self.skipped)?;
        }
        Ok(())
    }
}

/// Runs a test program. A non-zero exit without a failed test (a compile error, say) counts as a failure.
pub(crate) fn run_tests(mut command: Command) -> Result<Counts> {
    let (reader, writer) = std::io::pipe().context("making a pipe")?;
    command.stdin(Stdio::null()).stdout(writer.try_clone().context("copying a pipe")?).stderr(writer);
    let mut child =
        command.spawn().with_context(|| format!("starting {}", command.get_program().display()))?;
    drop(command); // Closes our copies of the pipe's write end, or the reader would never see EOF.
    let mut counts = Counts::default();
    let mut lines_to_keep = 0;
    for line in BufReader::new(reader).lines() {
        let line = line.context("reading the output of tests")?;
        let more = lines_of_failure(&line);
        match (more, counts.failures.last_mut()) {
            (Some(lines), _) => {
                lines_to_keep = lines;
                counts.failures.push(line.clone());
            }
            (None, Some(failure)) if lines_to_keep > 0 => {
                lines_to_keep -= 1;
                failure.push_str("\n  ");
                failure.push_str(&line);
            }
            _ => {}
        }
        match summary(&line) {
            Some(more) => counts += more,
            None if is_noise(&line) => {}
            None => println!("{line}"),
        }
    }
    let status = child.wait().context("waiting for tests")?;
    if !status.success() && counts.failed == 0 {
        println!("{status}, though no test failed");
        counts += Counts::failed(format!("{status}, though no test failed"));
    }
    Ok(counts)
}

/// Parses the summary line of libtest (`test result: ok. 3 passed; 1 failed; …`) or of our own test programs
/// (`3 passed, 1 failed, 2 skipped`).
fn summary(line: &str) -> Option<Counts> {
    let text = match line.strip_prefix("test result: ") {
        Some(rest) => rest.split_once(". ").map(|(_, numbers)| numbers)?,
        None => line,
    };
    let mut counts = Counts::default();
    let mut words = text.split([';', ',']).map(|part| part.split_whitespace().collect::<Vec<_>>());
    let number = |words: Option<Vec<&str>>, name: &str| match words.as_deref() {
        Some([number, word]) if *word == name => number.parse::<u64>().ok(),
        _ => None,
    };
    counts.passed = number(words.next(), "passed")?;
    counts.failed = number(words.next(), "failed")?;
    if let Some([number, "ignored" | "skipped"]) = words.next().as_deref() {
        counts.skipped = number.parse().ok()?;
    }
    Some(counts)
}

/// If `line` starts the report of a failure, returns how many of the following lines to keep. Recognizes the
/// failure reports of libtest, panics, the end-to-end scenarios and the agent tests.
fn lines_of_failure(line: &str) -> Option<usize> {
    if line.starts_with("test ") && line.ends_with(" FAILED") {
        Some(0)
    } else if line.contains(" panicked at ") {
        Some(4)
    } else if line.starts_with("FAIL ") || line.contains(": FAILED ") {
        Some(12)
    } else {
        None
    }
}

fn is_noise(line: &str) -> bool {
    let line = line.trim();
    line.is_empty()
        || (line.starts_with("test ") && line.ends_with(" ... ok"))
        || (line.starts_with("running ") && line.contains(" test"))
        || ["Running ", "Doc-tests ", "Compiling ", "Checking ", "Fresh ", "Downloaded "]
            .into_iter()
            .any(|word| line.starts_with(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_closing_lines_count() {
        let libtest = "test result: FAILED. 12 passed; 2 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.00s";
        assert_eq!(summary(libtest), Some(Counts { passed: 12, failed: 2, skipped: 1, ..Counts::default() }));
        assert_eq!(summary("18 passed, 0 failed"), Some(Counts { passed: 18, ..Counts::default() }));
        assert_eq!(
            summary("16 passed, 0 failed, 2 skipped"),
            Some(Counts { passed: 16, skipped: 2, ..Counts::default() })
        );
        assert_eq!(summary("the test passed"), None);
    }

    #[test]
    fn failures_are_shown_and_successes_are_not() {
        assert!(is_noise("test a::b ... ok"));
        assert!(!is_noise("test a::b ... FAILED"));
        assert!(!is_noise("error[E0308]: mismatched types"));
    }

    #[test]
    fn a_silent_failure_counts_as_one() {
        let counts = run_tests(Command::new("false")).unwrap();
        assert_eq!((counts.passed, counts.failed, counts.failures.len()), (0, 1, 1));
    }

    #[test]
    fn the_first_lines_of_a_failure_are_kept() {
        let mut program = Command::new("printf");
        program.arg("fine\nclone: FAILED in world 2: it hangs\nbecause\n3 passed, 1 failed\n");
        let counts = run_tests(program).unwrap();
        assert_eq!((counts.passed, counts.failed), (3, 1));
        assert_eq!(counts.failures, ["clone: FAILED in world 2: it hangs\n  because\n  3 passed, 1 failed"]);
    }
}
