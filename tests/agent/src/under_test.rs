//! Runs the real agent, but reports each step to the test, which lets the agent continue or ends it there.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::sync::Mutex;

use agent::cli::{Cli, Mode};
use clap::Parser as _;
use kubernetes::client::Origin;
use postgres::steps::{self, StepKind};
use rustix::process::{Signal, getpid, kill_process};

/// The variable with the socket on which the test listens.
pub const SOCKET: &str = "MATRIARCH_STEPS";
/// The answer that lets the agent continue.
pub const GO_ON: u8 = b'g';
/// The answer that ends the agent.
pub const END: u8 = b'k';

static TEST: Mutex<Option<UnixStream>> = Mutex::new(None);

/// Runs as supervisor or agent.
pub fn main() -> ExitCode {
    let ended = match Cli::parse().mode {
        Mode::Run(config) => {
            if let Some(socket) = std::env::var_os(SOCKET) {
                let mut test = UnixStream::connect(socket).unwrap();
                writeln!(test, "{}", config.pod_name).unwrap();
                *TEST.lock().unwrap() = Some(test);
                steps::set_watcher(watcher);
            }
            telemetry::init().unwrap();
            // Use a kubeconfig, because the test may not write the files of a service account.
            agent::run::run(*config, Origin::Infer)
        }
        mode => Cli { mode }.run(),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Programs that only read.
const READERS: [&str; 3] = ["pg_controldata ", "pg_waldump ", "postgres "];
/// Messages with which a program begins a new phase. Its other output only reports progress.
const PARTS: [&str; 3] = ["need to copy", "creating backup label", "syncing target data directory"];
/// Name prefixes of read-only statements. Every other statement counts as a step.
const QUESTIONS: [&str; 9] =
    ["ask whether ", "count ", "find ", "list ", "look ", "name the probe", "observe ", "read ", "it is "];

fn watcher(kind: StepKind, what: &str) {
    let begins = |words: &[&str]| words.iter().any(|word| what.starts_with(word));
    let nothing = match kind {
        StepKind::Program => {
            let part = PARTS.iter().any(|part| what.contains(part));
            begins(&READERS) || (what.contains(" says ") && !part)
        }
        StepKind::Statement => begins(&QUESTIONS),
        StepKind::Supervisor => what == "heartbeat",
        // Events are not steps: they are sent in the background, and nothing waits for them.
        StepKind::Api => what.ends_with(" events"),
        StepKind::File | StepKind::Signal => false,
    };
    if nothing {
        return;
    }
    let mut test = TEST.lock().unwrap();
    let mut answer = [GO_ON];
    let asked = test.as_mut().is_some_and(|test| {
        writeln!(test, "{kind:?} {what}").is_ok() && test.read_exact(&mut answer).is_ok()
    });
    if asked && answer == [END] {
        kill_process(getpid(), Signal::KILL).unwrap();
        // Do nothing more until the signal takes effect.
        loop {
            std::thread::park();
        }
    }
}
