//! Tests `--run`: the command runs only while its sidecar leads. The command and its children must have ended
//! by the time the sidecar's leadership expires.

use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;

use crate::api::{ListenerMode, MockLeaseApi, MockListener};
use crate::process::{Sidecar, until};

/// A script that starts a child in a new session. Both processes ignore SIGTERM and record their pids.
fn script_ignoring_sigterm(directory: &Path) -> String {
    let pids = directory.join("pids");
    let pids = pids.display();
    format!(
        "trap '' TERM; setsid sh -c \"trap '' TERM; echo \\$\\$ >> {pids}; sleep 1000\" & echo $$ >> {pids}; wait; wait"
    )
}

fn running_pids(directory: &Path) -> Vec<i32> {
    let text = std::fs::read_to_string(directory.join("pids")).unwrap_or_default();
    let pids = text.lines().filter_map(|line| line.parse().ok());
    pids.filter(|pid: &i32| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
    })
    .collect()
}

fn start_leader_with_command(listener: &MockListener, directory: &Path) -> Sidecar {
    let script = script_ignoring_sigterm(directory);
    let one = Sidecar::start(
        listener,
        &["--id=one", "--ttl=3s", "--run-grace=300ms", "--run", "sh", "-c", &script],
    );
    until("the command and its child run", || running_pids(directory).len() == 2);
    one
}

#[test]
fn a_step_down_ends_the_command_and_its_children_before_another_leads() {
    let (api, directory) = (MockLeaseApi::with_free_lease(), tempfile::tempdir().unwrap());
    let one = start_leader_with_command(&api.listen(), directory.path());
    let two = Sidecar::start(&api.listen(), &["--id=two", "--ttl=3s"]);
    one.until_candidates(2);
    assert_eq!(one.post("/step-down?to=two").code, 200, "{}", one.log());
    assert_eq!(running_pids(directory.path()), [0_i32; 0], "the release waits for both");
    two.until_leads();
}

#[test]
fn a_leader_that_is_cut_off_ends_the_command_before_another_leads() {
    let (api, directory) = (MockLeaseApi::with_free_lease(), tempfile::tempdir().unwrap());
    let listener = api.listen();
    let _one = start_leader_with_command(&listener, directory.path());
    let two = Sidecar::start(&api.listen(), &["--id=two", "--ttl=3s"]);
    listener.set(ListenerMode::Silent);
    two.until_leads();
    assert_eq!(running_pids(directory.path()), [0_i32; 0]);
}

#[test]
fn a_frozen_sidecar_does_not_keep_its_command_beyond_the_deadline() {
    let (api, directory) = (MockLeaseApi::with_free_lease(), tempfile::tempdir().unwrap());
    let one = start_leader_with_command(&api.listen(), directory.path());
    let two = Sidecar::start(&api.listen(), &["--id=two", "--ttl=3s"]);
    one.signal(Signal::STOP);
    two.until_leads();
    assert_eq!(running_pids(directory.path()), [0_i32; 0], "the watchdog enforces the deadline on its own");
    one.signal(Signal::CONT);
}

#[test]
fn a_killed_sidecar_takes_its_command_along() {
    let (api, directory) = (MockLeaseApi::with_free_lease(), tempfile::tempdir().unwrap());
    let mut one = start_leader_with_command(&api.listen(), directory.path());
    one.kill();
    until("both have ended", || running_pids(directory.path()).is_empty());
}

#[test]
fn the_sidecar_releases_the_lease_and_exits_with_the_commands_code() {
    let api = MockLeaseApi::with_free_lease();
    let mut one =
        Sidecar::start(&api.listen(), &["--id=one", "--ttl=60s", "--run", "sh", "-c", "sleep 0.5; exit 7"]);
    assert_eq!(one.wait().code(), Some(7), "{}", one.log());
    assert_eq!(api.holder(), None, "{}", one.log());
}

#[test]
fn sigterm_gives_the_command_its_grace() {
    let (api, directory) = (MockLeaseApi::with_free_lease(), tempfile::tempdir().unwrap());
    let file = directory.path().join("ended");
    let script = format!(
        "trap 'sleep 0.3; echo well > {}; exit 0' TERM; echo x > {0}.started; sleep 1000 & wait",
        file.display()
    );
    let mut one = Sidecar::start(
        &api.listen(),
        &["--id=one", "--ttl=30s", "--run-grace=20s", "--run", "sh", "-c", &script],
    );
    until("it runs", || directory.path().join("ended.started").exists());
    std::thread::sleep(Duration::from_millis(100));
    assert!(one.terminate().success(), "{}", one.log());
    assert_eq!(std::fs::read_to_string(file).unwrap(), "well\n");
    assert_eq!(api.holder(), None);
}

fn start_leader_with_obedient_command(listener: &MockListener, directory: &Path, ttl: &str) -> Sidecar {
    let pids = directory.join("pids");
    let script = format!("trap 'exit 0' TERM; echo $$ >> {}; sleep 1000 & wait", pids.display());
    let one = Sidecar::start(listener, &["--id=one", ttl, "--run", "sh", "-c", &script]);
    until("the command runs", || running_pids(directory).len() == 1);
    one
}

#[test]
fn a_shutdown_ends_the_command_without_waiting_for_a_renewal() {
    let (api, directory) = (MockLeaseApi::with_free_lease(), tempfile::tempdir().unwrap());
    let one = start_leader_with_obedient_command(&api.listen(), directory.path(), "--ttl=600s");
    one.signal(Signal::TERM);
    until("the command has ended", || running_pids(directory.path()).is_empty());
}

#[test]
fn a_command_that_was_stopped_during_an_api_outage_starts_again() {
    let (api, directory) = (MockLeaseApi::with_free_lease(), tempfile::tempdir().unwrap());
    let listener = api.listen();
    let _one = start_leader_with_obedient_command(&listener, directory.path(), "--ttl=3s");
    listener.set(ListenerMode::Silent);
    until("the command has ended", || running_pids(directory.path()).is_empty());
    listener.set(ListenerMode::Up);
    until("the command runs again", || running_pids(directory.path()).len() == 1);
}

#[test]
fn orphans_of_a_running_command_do_not_stay_zombies() {
    let (api, directory) = (MockLeaseApi::with_free_lease(), tempfile::tempdir().unwrap());
    let file = directory.path().join("orphan");
    let script = format!("(sleep 0.2 & echo $! > {}); sleep 1000", file.display());
    let _one = Sidecar::start(&api.listen(), &["--id=one", "--ttl=3s", "--run", "sh", "-c", &script]);
    until("the orphan is reaped", || {
        let pid = std::fs::read_to_string(&file).unwrap_or_default();
        !Path::new("/proc").join(pid.trim()).exists()
    });
}
