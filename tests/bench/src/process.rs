//! Reads the memory, CPU time, children and log of a process.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

/// Linux reports CPU times in hundredths of a second, regardless of the kernel's tick rate.
const TICK: Duration = Duration::from_millis(10);

/// Memory of a process in KiB.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ProcessMemory {
    pub(crate) resident: u64,
    pub(crate) peak: u64,
}

pub(crate) fn memory(pid: u32) -> Result<ProcessMemory> {
    Ok(ProcessMemory { resident: status(pid, "VmRSS")?, peak: status(pid, "VmHWM")? })
}

/// Resident memory that is not file-backed, in KiB.
pub(crate) fn anonymous(pid: u32) -> Result<u64> {
    status(pid, "RssAnon")
}

fn status(pid: u32, field: &str) -> Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status"))
        .with_context(|| format!("read the memory of process {pid}"))?;
    let line = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    let number = line.and_then(|rest| rest.split_whitespace().next()?.parse().ok());
    number.with_context(|| format!("process {pid} has no {field}"))
}

pub(crate) fn children(pid: u32) -> Result<Vec<u32>> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))
        .with_context(|| format!("read the children of process {pid}"))?;
    Ok(text.split_whitespace().filter_map(|word| word.parse().ok()).collect())
}

/// The process's `argv[0]`.
pub(crate) fn name(pid: u32) -> Option<String> {
    let text = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let name = text.split(|byte| *byte == 0).next()?;
    Some(String::from_utf8_lossy(name).into_owned())
}

/// The user and system CPU time of all threads of a process.
pub(crate) fn cpu_time(pid: u32) -> Result<Duration> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat"))
        .with_context(|| format!("read the computing time of process {pid}"))?;
    ticks(&text).and_then(|ticks| TICK.checked_mul(ticks)).context("a line of times that has none")
}

/// Sums the fields `utime` and `stime` of `/proc/<pid>/stat`. Fields are counted from the last `)`, which
/// ends the process name, because that name may contain spaces and parentheses.
fn ticks(stat: &str) -> Option<u32> {
    let (_, rest) = stat.rsplit_once(')')?;
    let mut times = rest.split_whitespace().skip(11).map(|field| field.parse::<u32>().ok());
    times.next()??.checked_add(times.next()??)
}

pub(crate) fn last_log_lines(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines.get(lines.len().saturating_sub(20)..).unwrap_or_default().join("\n")
}

/// CPU usage as a fraction of one core: 0.01 is one percent.
pub(crate) fn cores(cpu_time: Duration, during: Duration) -> f64 {
    cpu_time.as_secs_f64() / during.as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_is_there() {
        let own = std::process::id();
        let memory = memory(own).unwrap();
        assert!(memory.resident > 0 && memory.peak >= memory.resident);
        assert!(cpu_time(own).unwrap() < Duration::from_secs(3600));
        assert!(super::memory(u32::MAX).is_err() && cpu_time(u32::MAX).is_err());
    }

    #[test]
    fn a_name_with_parentheses_is_no_field() {
        assert_eq!(ticks("7 (a) b) S 1 1 1 0 -1 4 5 6 7 8 12 30 0 0 20"), Some(42));
    }

    #[test]
    fn a_tenth_of_a_core() {
        assert!((cores(Duration::from_secs(6), Duration::from_secs(60)) - 0.1).abs() < 1e-9);
    }
}
