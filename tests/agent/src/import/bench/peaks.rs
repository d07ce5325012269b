//! Samples the memory and the disk that a copy takes. The benchmark has its own PID namespace.

use std::fs;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(250);

/// In bytes.
#[derive(Clone, Copy, Default)]
pub(super) struct Peaks {
    /// The memory of the supervisor, the agent and all client programs.
    pub(super) clients: u64,
    pub(super) server: u64,
    /// All files but WAL.
    pub(super) disk: u64,
    pub(super) wal: u64,
}

impl Peaks {
    pub(super) fn max(self, other: Self) -> Self {
        Self {
            clients: self.clients.max(other.clients),
            server: self.server.max(other.server),
            disk: self.disk.max(other.disk),
            wal: self.wal.max(other.wal),
        }
    }

    fn sample(target: &Path) -> Self {
        let mut sample = Self::default();
        sample.add_files(target);
        let entries = fs::read_dir("/proc").unwrap().flatten();
        let pids = entries.filter_map(|it| it.file_name().to_str()?.parse::<u32>().ok());
        for pid in pids.filter(|pid| ![1, std::process::id()].contains(pid)) {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            let field =
                |name: &str| status.lines().find_map(|it| it.strip_prefix(name)?.split_whitespace().next());
            let bytes = field("RssAnon:").map_or(0, |it| it.parse::<u64>().unwrap() << 10);
            if field("Name:") != Some("postgres") {
                sample.clients += bytes;
            } else if fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|it| it.starts_with(target)) {
                sample.server += bytes;
            }
        }
        sample
    }

    fn add_files(&mut self, directory: &Path) {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(it) if it.is_dir() => self.add_files(&entry.path()),
                Ok(it) if directory.ends_with("pg_wal") => self.wal += it.len(),
                Ok(it) => self.disk += it.len(),
                Err(_) => {}
            }
        }
    }
}

pub(super) struct PeakSampler {
    running: mpsc::Sender<()>,
    thread: JoinHandle<Peaks>,
}

impl PeakSampler {
    /// `target` holds the new server's data and the files of the copying program.
    pub(super) fn start(target: &Path) -> Self {
        let ((running, ended), target) = (mpsc::channel(), target.to_owned());
        let thread = std::thread::spawn(move || {
            let mut peaks = Peaks::default();
            while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                peaks = peaks.max(Peaks::sample(&target));
            }
            Peaks { disk: peaks.disk.saturating_sub(Peaks::sample(&target).disk), ..peaks }
        });
        Self { running, thread }
    }

    /// `disk` counts only what has been freed again.
    pub(super) fn finish(self) -> Peaks {
        drop(self.running);
        self.thread.join().unwrap()
    }
}
