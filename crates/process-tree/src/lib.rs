//! Lists the processes in `/proc` and follows their parents. Fencing depends on this.
//!
//! `procfs_core` only parses. The files are read here, so that a scan opens one file for each process and the
//! kernel's error decides whether a process is gone.

use std::collections::BTreeMap;
use std::{fs, io};

use procfs_core::FromRead as _;
use procfs_core::process::Stat;
use rustix::io::Errno;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProcessStat {
    /// 0 if the parent is outside this PID namespace.
    pub parent: i32,
    /// The start time, in clock ticks since the kernel booted. PID and start time identify a process.
    pub started: u64,
    /// User plus system time, in hundredths of a second.
    pub cpu_ticks: u64,
    /// Whether the process is a zombie.
    pub ended: bool,
    /// Whether a signal such as SIGSTOP has stopped it. A process that a debugger holds does not count.
    pub stopped: bool,
}

impl ProcessStat {
    pub fn read(pid: i32) -> io::Result<Self> {
        Self::parse(&fs::read(format!("/proc/{pid}/stat"))?)
    }

    fn parse(text: &[u8]) -> io::Result<Self> {
        let stat = Stat::from_read(text).or(Err(io::ErrorKind::InvalidData))?;
        Ok(Self {
            parent: stat.ppid,
            started: stat.starttime,
            cpu_ticks: stat.utime + stat.stime,
            ended: matches!(stat.state, 'Z' | 'X' | 'x'),
            stopped: stat.state == 'T',
        })
    }
}

#[derive(Debug, Default)]
pub struct ProcessTree {
    /// By PID, with zombies.
    pub processes: BTreeMap<i32, ProcessStat>,
    /// Why a process that may still exist is missing.
    pub unreadable: Option<io::Error>,
}

impl ProcessTree {
    /// Leaves out processes that end meanwhile. It goes on after an unreadable one, so that the caller can
    /// still kill the others.
    pub fn scan() -> io::Result<Self> {
        let mut tree = Self::default();
        for entry in fs::read_dir("/proc")? {
            let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
            match unless_gone(ProcessStat::read(pid)) {
                Ok(stat) => tree.processes.extend(stat.map(|stat| (pid, stat))),
                Err(error) => tree.unreadable = Some(error),
            }
        }
        Ok(tree)
    }

    /// Like [`Self::scan`], but fails if a process is unreadable.
    pub fn scan_completely() -> io::Result<Self> {
        let mut tree = Self::scan()?;
        tree.unreadable.take().map_or(Ok(tree), Err)
    }

    pub fn parent_of(&self, pid: i32) -> Option<i32> {
        self.processes.get(&pid).map(|process| process.parent)
    }

    /// Yields `pid`, its parent, and so on. The last one is 0, unless an ancestor ended during the scan.
    pub fn lineage(&self, pid: i32) -> impl Iterator<Item = i32> {
        // PIDs that were reused during the scan can form a cycle.
        std::iter::successors(Some(pid), move |at| self.parent_of(*at)).take(self.processes.len() + 1)
    }

    /// Lists parents before their children.
    pub fn descendants(&self, root: i32) -> Vec<(i32, ProcessStat)> {
        let depth = |pid: i32| self.lineage(pid).position(|at| at == root);
        let all = self.processes.iter().map(|(pid, process)| (*pid, *process));
        let mut found: Vec<_> = all.filter(|(pid, _)| *pid != root && depth(*pid).is_some()).collect();
        found.sort_by_key(|(pid, _)| depth(*pid));
        found
    }
}

/// Returns `None` if the process has exited or access is denied. Other errors, such as too many open files,
/// are passed on, because the process may still exist.
pub fn unless_gone<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    let gone = |error: &io::Error| {
        matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied)
            || Errno::from_io_error(error) == Some(Errno::SRCH)
    };
    match read {
        Err(error) if gone(&error) => Ok(None),
        read => read.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &[u8], state: char) -> ProcessStat {
        let fields = format!(") {state} 7 42 42 0 -1 4194304 1 0 0 0 250 50 0 0 20 0 1 0 98765");
        let text = [b"42 (".as_slice(), name, fields.as_bytes(), " 0".repeat(30).as_bytes()].concat();
        ProcessStat::parse(&text).unwrap()
    }

    #[test]
    fn a_name_cannot_forge_fields() {
        let expected =
            ProcessStat { parent: 7, started: 98765, cpu_ticks: 300, ended: false, stopped: false };
        for name in [b"a) T 1 (x".as_slice(), b"a b) Z", b"a\nb", b"\xff", b""] {
            assert_eq!(parse(name, 'S'), expected, "{name:?}");
        }
        assert!(ProcessStat::parse(b"42 (x").is_err());
        assert!(ProcessStat::parse(b"12 (a) S 7").is_err());
    }

    #[test]
    fn zombies_and_stopped_processes_are_recognized() {
        assert!(parse(b"a", 'Z').ended && parse(b"a", 'X').ended && !parse(b"a", 'T').ended);
        assert!(parse(b"a", 'T').stopped);
        assert!(!parse(b"a", 't').stopped, "held by a debugger");
    }

    #[test]
    fn an_unreadable_process_is_not_gone() {
        let read = |error: Errno| unless_gone::<u8>(Err(error.into())).ok();
        assert_eq!([Errno::NOENT, Errno::SRCH, Errno::ACCESS].map(read), [Some(None); 3]);
        assert_eq!([Errno::MFILE, Errno::NOMEM].map(read), [None; 2]);
    }

    #[test]
    fn descendants_follow_their_parents_and_a_cycle_ends() {
        let parents = [(1, 0), (2, 9), (9, 1), (4, 99), (5, 6), (6, 5)];
        let processes = parents.map(|(pid, parent)| (pid, ProcessStat { parent, ..ProcessStat::default() }));
        let tree = ProcessTree { processes: processes.into(), unreadable: None };
        let below = |root| tree.descendants(root).into_iter().map(|(pid, _)| pid).collect::<Vec<_>>();
        assert_eq!(below(1), [9, 2]);
        assert_eq!(below(5), [6]);
    }
}
