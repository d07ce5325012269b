//! Runs other programs without a shell. Long steps show their progress and have a timeout. When a program
//! fails, the error includes the end of its output.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, IsTerminal, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Output, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

/// How many lines of output go into the error when a program fails.
const TAIL_LINES: usize = 40;
/// How often a long step prints its progress when the output is not a terminal.
const PRINT_INTERVAL: Duration = Duration::from_secs(20);
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
/// A step that prints nothing for this long hangs.
const MAX_SILENCE: Duration = Duration::from_secs(3600);

/// Runs a long step. Only the newest line of output is shown, as a sign of progress.
pub(crate) fn run(label: &str, command: Command) -> Result<()> {
    run_until_silent(label, command, MAX_SILENCE)
}

fn run_until_silent(label: &str, mut command: Command, max_silence: Duration) -> Result<()> {
    let mut last_output = Instant::now();
    let mut progress = ProgressLine::new(label);
    let (reader, writer) = std::io::pipe().context("making a pipe")?;
    command.stdin(Stdio::null()).stdout(writer.try_clone().context("copying a pipe")?).stderr(writer);
    let mut child = command.spawn().with_context(|| format!("starting {}", describe(&command)))?;
    drop(command); // Closes our copies of the pipe's write end, so that the reader can see EOF.

    let (sender, lines) = mpsc::channel();
    thread::spawn(move || {
        for line in BufReader::new(reader).split(b'\n').map_while(std::result::Result::ok) {
            if sender.send(String::from_utf8_lossy(&line).trim_end().to_owned()).is_err() {
                break;
            }
        }
    });

    let mut tail = VecDeque::with_capacity(TAIL_LINES);
    let status = loop {
        let received = lines.recv_timeout(REDRAW_INTERVAL);
        let is_quiet = received.is_err();
        match received {
            Ok(line) if line.is_empty() => {}
            Ok(line) => push_to_tail(&mut tail, line),
            Err(mpsc::RecvTimeoutError::Timeout) => {}
            // The output is closed and the program will exit soon. Sleep to avoid a busy loop until then.
            Err(mpsc::RecvTimeoutError::Disconnected) => thread::sleep(Duration::from_millis(20)),
        }
        if is_quiet && let Some(status) = child.try_wait().context("waiting for a program")? {
            break status;
        }
        if !is_quiet {
            last_output = Instant::now();
        } else if last_output.elapsed() > max_silence {
            push_to_tail(&mut tail, format!("killed after {max_silence:?} without output"));
            child.kill().context("ending a program that hangs")?;
        }
        progress.update(tail.back().map_or("", String::as_str));
    };
    for line in lines.try_iter().filter(|line| !line.is_empty()) {
        push_to_tail(&mut tail, line);
    }
    progress.finish(status.success());
    if !status.success() {
        let tail = Vec::from(tail).join("\n  ");
        bail!("{label}: {status}; the end of its output:\n  {tail}");
    }
    Ok(())
}

fn push_to_tail(tail: &mut VecDeque<String>, line: String) {
    if tail.len() == TAIL_LINES {
        tail.pop_front();
    }
    tail.push_back(line);
}

/// Runs a short program and returns its standard output. On failure, the error includes its standard error.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let output =
        command.stdin(Stdio::null()).output().with_context(|| format!("starting {}", describe(command)))?;
    checked_stdout(command, &output)
}

pub(crate) fn succeeds(command: &mut Command) -> Result<bool> {
    let status = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
    Ok(status.with_context(|| format!("starting {}", describe(command)))?.success())
}

pub(crate) fn is_installed(program: &str) -> bool {
    output(&mut command(program, ["--version"])).is_ok()
}

/// Like [`output`], with `input` on standard input.
pub(crate) fn feed(command: &mut Command, input: &[u8]) -> Result<String> {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("starting {}", describe(command)))?;
    if let Some(mut stdin) = child.stdin.take() {
        // Ignore a write error. If the program stops reading early, its standard error says why.
        let _ = stdin.write_all(input);
    }
    let output = child.wait_with_output().with_context(|| format!("waiting for {}", describe(command)))?;
    checked_stdout(command, &output)
}

pub(crate) fn wait_until(
    timeout: Duration,
    interval: Duration,
    failure: &str,
    mut done: impl FnMut() -> Result<bool>,
) -> Result<()> {
    let started = Instant::now();
    while !done()? {
        ensure!(started.elapsed() < timeout, "{failure}");
        thread::sleep(interval);
    }
    Ok(())
}

/// Replaces this process with the command. Returns only if `exec` fails.
pub(crate) fn replace(command: &mut Command) -> Result<ExitCode> {
    let error = command.exec();
    Err(error).with_context(|| format!("starting {}", describe(command)))
}

pub(crate) fn command<I, S>(program: impl AsRef<std::ffi::OsStr>, arguments: I) -> Command
where
    I: IntoIterator<Item = S>,
    S: AsRef<std::ffi::OsStr>,
{
    let mut command = Command::new(program);
    command.args(arguments);
    command
}

fn checked_stdout(command: &Command, output: &Output) -> Result<String> {
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    bail!("{}: {}: {}", describe(command), output.status, last_lines(&stderr, TAIL_LINES))
}

pub(crate) fn last_lines(text: &str, count: usize) -> String {
    let lines: Vec<&str> = text.trim_end().lines().collect();
    lines.get(lines.len().saturating_sub(count)..).unwrap_or_default().join("\n  ")
}

pub(crate) fn describe(command: &Command) -> String {
    let mut words = vec![command.get_program().to_string_lossy().into_owned()];
    words.extend(command.get_args().take(4).map(|word| word.to_string_lossy().into_owned()));
    words.join(" ")
}

/// A process that is killed when this is dropped.
pub(crate) struct Server(pub(crate) Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Shows the progress of a step. Redraws one line on a terminal, and otherwise prints a line periodically.
struct ProgressLine {
    label: String,
    started: Instant,
    drawn: Instant,
    terminal: bool,
}

impl ProgressLine {
    fn new(label: &str) -> Self {
        let now = Instant::now();
        let terminal = std::io::stderr().is_terminal();
        if !terminal {
            eprintln!("… {label}");
        }
        Self { label: label.to_owned(), started: now, drawn: now, terminal }
    }

    fn update(&mut self, newest: &str) {
        let pause = if self.terminal { REDRAW_INTERVAL } else { PRINT_INTERVAL };
        if self.drawn.elapsed() < pause {
            return;
        }
        self.drawn = Instant::now();
        let seconds = self.started.elapsed().as_secs();
        let newest: String = newest.chars().filter(|c| !c.is_control()).take(60).collect();
        if self.terminal {
            eprint!("\r\x1b[K… {} ({seconds} s) {newest}", self.label);
        } else {
            eprintln!("… {} ({seconds} s) {newest}", self.label);
        }
    }

    fn finish(&self, succeeded: bool) {
        let mark = if succeeded { "✓" } else { "✗" };
        let clear = if self.terminal { "\r\x1b[K" } else { "" };
        eprintln!("{clear}{mark} {} ({:.1} s)", self.label, self.started.elapsed().as_secs_f64());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_step_ends_with_its_output() {
        let error = run("listing", command("ls", ["/nowhere-at-all"])).unwrap_err();
        assert!(error.to_string().contains("/nowhere-at-all"), "{error}");
    }

    #[test]
    fn a_step_may_outlast_the_limit_only_while_it_prints() {
        let script = "for line in $(seq 12); do echo line $line; sleep 0.3; done; exec sleep 60";
        let step = command("sh", ["-c", script]);
        let error = run_until_silent("counting", step, Duration::from_secs(3)).unwrap_err();
        assert!(error.to_string().contains("line 12"), "{error}");
    }

    #[test]
    fn a_fed_program_reads_its_input() {
        assert_eq!(feed(&mut Command::new("cat"), b"abc").unwrap(), "abc");
    }

    #[test]
    fn only_the_last_lines_are_kept() {
        assert_eq!(last_lines("a\nb\nc\n", 2), "b\n  c");
    }
}
