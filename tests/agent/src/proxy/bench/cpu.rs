//! Reads the CPU time of processes, in the kernel too.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result};

const TICK: Duration = Duration::from_millis(10);

pub(super) fn of_process(pid: u32) -> Result<Duration> {
    let of_thread = |thread: std::io::Result<fs::DirEntry>| {
        let counters = fs::read_to_string(thread?.path().join("schedstat"))?;
        Ok(Duration::from_nanos(counters.split(' ').next().context("no counter")?.parse()?))
    };
    fs::read_dir(format!("/proc/{pid}/task"))?.map(of_thread).sum()
}

/// Of all servers in this namespace, with their processes that have exited.
pub(super) fn of_postgres() -> Result<Duration> {
    let of_server = |pid: u32| {
        let status = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // These fields are `cutime` and `cstime`.
        let children = status.split_once(" (postgres) ")?.1.split(' ').skip(13).take(2);
        let ticks: u32 = children.filter_map(|ticks| ticks.parse::<u32>().ok()).sum();
        Some(of_process(pid).ok()? + TICK * ticks)
    };
    let pids = fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    Ok(pids.filter_map(of_server).sum())
}
