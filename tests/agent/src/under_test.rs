//! Runs the real agent, and reports each of its steps to the test. A step is an action with an outside
//! effect, such as writing a file. The test's answer decides whether the agent continues or is killed.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::Mutex;

use agent::cli::{AgentCli, AgentMode};
use agent::supervisor::control::HEARTBEAT_TIMEOUT;
use clap::Parser as _;
use kubernetes::client::Origin;
use postgres::steps::{self, StepKind};
use rustix::process::{Signal, getpid, kill_process};

/// The environment variable with the path of the socket on which the test listens.
pub const SOCKET: &str = "MATRIARCH_STEPS";
/// The environment variable with a directory. There `strace` lists the files that the agent's main thread uses.
pub const TRACE: &str = "MATRIARCH_TRACE";
/// Where xtask mounts the machine's `/usr` for the backup tests.
const HOST_PROGRAMS: &str = "/tmp/host";
/// The test's answers to a reported step.
pub const CONTINUE: u8 = b'g';
pub const KILL_AGENT: u8 = b'k';
pub const STAY_BUSY: u8 = b'b';

static TEST_CONNECTION: Mutex<Option<UnixStream>> = Mutex::new(None);

pub fn main() -> ExitCode {
    let ended = match AgentCli::parse().mode {
        AgentMode::Run(config) => {
            if let Some(directory) = std::env::var_os(TRACE) {
                let error = with_tracer(Path::new(&directory)).exec();
                panic!("strace does not run: {error}");
            }
            if let Some(socket) = std::env::var_os(SOCKET) {
                let mut test = UnixStream::connect(socket).unwrap();
                writeln!(test, "{}", config.pod_name).unwrap();
                *TEST_CONNECTION.lock().unwrap() = Some(test);
                steps::set_watcher(report_step);
            }
            telemetry::init().unwrap();
            // Use a kubeconfig, because the test lacks permission to create a service account's files.
            agent::cli::run::run(*config, Origin::Infer)
        }
        mode => AgentCli { mode }.run(),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// With `-D`, the agent keeps its process. Without `-f`, only its first thread is traced.
fn with_tracer(directory: &Path) -> Command {
    let libraries = format!("{HOST_PROGRAMS}/lib/{}-linux-gnu", std::env::consts::ARCH);
    let is_loader = |entry: &std::fs::DirEntry| entry.file_name().to_string_lossy().starts_with("ld-linux");
    let mut strace =
        Command::new(std::fs::read_dir(&libraries).unwrap().flatten().find(is_loader).unwrap().path());
    strace.args(["--library-path", &libraries, &format!("{HOST_PROGRAMS}/bin/strace")]);
    strace.args(["-D", "-e", "trace=%file", "-e", "signal=none", "-o"]);
    strace.arg(directory.join(std::process::id().to_string())).env_remove(TRACE);
    strace.arg(std::env::current_exe().unwrap()).args(std::env::args_os().skip(1));
    strace
}

/// Programs that only read. Running one of them is not a step.
const READ_ONLY_PROGRAMS: [&str; 4] = ["pg_config ", "pg_controldata ", "pg_waldump ", "postgres "];
/// Messages with which `pg_rewind` begins a new phase of its work. The agent reports a program's output lines
/// as `<program> says …`. Such a line is a step only if it contains one of these messages.
const PHASE_MESSAGES: [&str; 3] = ["need to copy", "creating backup label", "syncing target data directory"];
/// The agent reports each SQL statement by a short description. A description with one of these prefixes
/// marks a read-only statement. Every other statement counts as a step.
const READ_ONLY_STATEMENTS: [&str; 8] =
    ["ignore ", "count ", "find ", "list ", "look ", "observe ", "read ", "it is "];

fn report_step(kind: StepKind, what: &str) {
    let begins = |words: &[&str]| words.iter().any(|word| what.starts_with(word));
    let is_ignored = match kind {
        StepKind::Program => {
            let part = PHASE_MESSAGES.iter().any(|part| what.contains(part));
            begins(&READ_ONLY_PROGRAMS) || (what.contains(" says ") && !part)
        }
        StepKind::Statement => begins(&READ_ONLY_STATEMENTS),
        StepKind::Supervisor => what == "heartbeat",
        // Kubernetes Events are not steps: they are sent in the background, and nothing waits for them.
        StepKind::Api => what.ends_with(" events"),
        StepKind::File | StepKind::Signal => false,
    };
    if is_ignored {
        return;
    }
    let mut test = TEST_CONNECTION.lock().unwrap();
    let mut answer = [CONTINUE];
    let asked = test.as_mut().is_some_and(|test| {
        writeln!(test, "{kind:?} {what}").is_ok() && test.read_exact(&mut answer).is_ok()
    });
    if asked && answer == [KILL_AGENT] {
        kill_process(getpid(), Signal::KILL).unwrap();
        loop {
            std::thread::park();
        }
    }
    drop(test);
    if answer == [STAY_BUSY] {
        std::thread::sleep(2 * HEARTBEAT_TIMEOUT);
    }
}
