//! Measures whether processes make progress, using the kernel's counters.
//!
//! A server answers no queries during recovery or its shutdown checkpoint, so CPU time serves as the measure
//! of progress. CPU time grows even if the server mostly waits for flushes, and stops growing if the server
//! hangs. The I/O byte count is only for display, because it cannot tell a long flush from a hang. See also
//! `tests/servers/slow.rs`.

use std::path::Path;

use process_tree::ProcessStat;

use crate::command::procfs;

/// Counters that grow while the processes work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ProcessWork {
    /// CPU time in nanoseconds. Counts only main threads, since PostgreSQL is single-threaded.
    pub run_time: u64,
    /// Bytes read and written; 0 if the kernel does not count them.
    pub bytes: u64,
}

impl ProcessWork {
    /// The work of one process; `None` if it has ended.
    pub fn of_process(pid: i32) -> Option<Self> {
        let directory = Path::new("/proc").join(pid.to_string());
        let read = |name: &str| std::fs::read_to_string(directory.join(name)).ok();
        let precise = read("schedstat").and_then(|text| text.split_whitespace().next()?.parse().ok());
        let run_time = precise.or_else(|| Some(ProcessStat::read(pid).ok()?.cpu_ticks * 10_000_000))?;
        Some(Self { run_time, bytes: read("io").map_or(0, |text| bytes(&text)) })
    }

    /// The work of a process and its descendants.
    pub fn of_program(pid: i32) -> Option<Self> {
        let own = Self::of_process(pid)?;
        Some(Self::sum(procfs::descendants(pid).ok()?).plus(own))
    }

    /// The work of the startup process and the checkpointer, or of the postmaster if neither exists yet.
    ///
    /// Client backends are left out, because they can use CPU time while the server hangs: a query may
    /// compute forever, and even a rejected connection starts a backend.
    pub fn of_server(postmaster: i32) -> Option<Self> {
        let children = procfs::children(postmaster, "").ok()?;
        let workers: Vec<i32> =
            children.iter().filter(|child| child.recovers_or_checkpoints()).map(|child| child.pid).collect();
        if workers.is_empty() { Self::of_process(postmaster) } else { Some(Self::sum(workers)) }
    }

    /// The work of the client backend with the pid `session`, of its descendants and of its parallel workers.
    pub fn of_session(postmaster: i32, session: i32) -> Option<Self> {
        let own = Self::of_program(session)?;
        let children = procfs::children(postmaster, "").ok()?;
        let workers = children.iter().filter(|child| child.works_for(session)).map(|child| child.pid);
        Some(Self::sum(workers.collect()).plus(own))
    }

    pub fn sum(processes: Vec<i32>) -> Self {
        processes.into_iter().filter_map(Self::of_process).fold(Self::default(), Self::plus)
    }

    fn plus(self, other: Self) -> Self {
        Self { run_time: self.run_time + other.run_time, bytes: self.bytes + other.bytes }
    }
}

fn bytes(io: &str) -> u64 {
    let counted = io.lines().filter_map(|line| line.split_once(": "));
    let moved = counted.filter(|(name, _)| matches!(*name, "rchar" | "wchar"));
    moved.filter_map(|(_, count)| count.trim().parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_counters_are_read() {
        assert_eq!(bytes("rchar: 100\nwchar: 20\nsyscr: 3\nread_bytes: 4096\n"), 120);
    }

    #[test]
    fn counters_grow_only_while_a_process_runs() {
        let copy = ["if=/dev/zero", "of=/dev/null"];
        let mut child = std::process::Command::new("dd").args(copy).spawn().unwrap();
        let pid = i32::try_from(child.id()).unwrap();
        let measure = || ProcessWork::of_program(pid).unwrap();
        let first = measure();
        let has_grown = |now: ProcessWork| now.run_time > first.run_time && now.bytes > first.bytes;
        while !has_grown(measure()) {}
        let process = rustix::process::Pid::from_child(&child);
        rustix::process::kill_process(process, rustix::process::Signal::STOP).unwrap();
        let is_constant = || {
            let work = measure();
            (0..100).all(|_| measure() == work)
        };
        // The signal is delivered asynchronously.
        while !is_constant() {}
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(ProcessWork::of_process(pid), None, "gone");
    }
}
