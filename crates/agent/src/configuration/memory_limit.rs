//! Reads the limits of the container from its cgroup.

use postgres::command::container::ContainerLimits;

/// With cgroup v2 and v1.
const FILES: [&str; 2] = ["/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"];

/// In bytes, and huge if there is no limit. `None` means unknown.
#[allow(clippy::disallowed_methods, reason = "the kernel answers from memory")]
pub(crate) fn read_memory_limit() -> Option<u64> {
    parse(&FILES.iter().find_map(|file| std::fs::read_to_string(file).ok())?)
}

pub(crate) fn read_container_limits() -> ContainerLimits {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    ContainerLimits { processors, memory: read_memory_limit() }
}

fn parse(content: &str) -> Option<u64> {
    match content.trim() {
        "max" => Some(u64::MAX),
        bytes => bytes.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_limit_differs_from_an_unknown_one() {
        assert_eq!(["4096\n", "max\n", ""].map(parse), [Some(4096), Some(u64::MAX), None]);
    }
}
