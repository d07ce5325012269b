//! Finds, signals and waits for the processes of test servers.

use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::{TIMEOUT, wait_until};

pub(crate) fn send_signal(pid: i32, signal: Signal) {
    let _ = kill_process(Pid::from_raw(pid).unwrap(), signal);
}

/// Whether the process exists and is not a zombie.
pub(crate) fn is_alive(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(')')
        .is_some_and(|(_, rest)| !matches!(rest.trim_start().chars().next(), Some('Z' | 'X')))
}

pub(crate) async fn wait_gone(pid: i32, timeout: Duration) {
    let start = Instant::now();
    while is_alive(pid) {
        assert!(start.elapsed() < timeout, "{pid} does not end within {timeout:?}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

pub(super) fn children(parent: u32) -> Vec<i32> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc").unwrap().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|n| n.parse().ok()) else { continue };
        let Ok(stat) = std::fs::read_to_string(entry.path().join("stat")) else { continue };
        let rest = stat.rsplit_once(')').map_or_default(|(_, r)| r.to_owned());
        if rest.split_whitespace().nth(1) == Some(parent.to_string().as_str()) {
            found.push(pid);
        }
    }
    found
}

/// Waits for a child of `parent` whose command line contains `words`, and returns its pid.
pub(crate) async fn wait_for_child(parent: u32, words: &str) -> i32 {
    let start = Instant::now();
    loop {
        let matches = |pid: &i32| {
            let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            String::from_utf8_lossy(&command).contains(words)
        };
        if let Some(found) = children(parent).into_iter().find(matches) {
            return found;
        }
        assert!(start.elapsed() < TIMEOUT, "no {words}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Waits until no command line contains the path `data`. The children of a killed program may still use it.
pub(crate) async fn wait_until_unused(data: &Path) {
    let data = data.to_str().unwrap().as_bytes();
    let uses_it = |entry: std::fs::DirEntry| {
        let command = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
        command.windows(data.len()).any(|part| part == data)
    };
    let is_unused = async || !std::fs::read_dir("/proc").unwrap().flatten().any(uses_it);
    wait_until("no process uses the data directory", is_unused).await;
}
