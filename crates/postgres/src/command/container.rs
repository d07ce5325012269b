//! Chooses how many processes work at once in a container.

use serde::{Deserialize, Serialize};

/// More would mostly wait for the volume.
const MOST_PROCESSES: usize = 8;

/// What a container may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerLimits {
    pub processors: usize,
    /// In bytes. `None` means unknown, and then only the processors count.
    pub memory: Option<u64>,
}

impl ContainerLimits {
    /// One for each processor, as far as the memory has `bytes_each` for them, but at least one.
    pub fn processes(self, bytes_each: u64) -> usize {
        let fitting = self.memory.and_then(|limit| usize::try_from(limit.checked_div(bytes_each)?).ok());
        self.processors.min(fitting.unwrap_or(usize::MAX)).clamp(1, MOST_PROCESSES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_uses_the_processors_that_its_memory_allows() {
        for (processors, mebibytes, expected) in
            [(4, None, 4), (64, None, 8), (64, Some(384), 3), (4, Some(64), 1)]
        {
            let limits = ContainerLimits { processors, memory: mebibytes.map(|it: u64| it << 20) };
            assert_eq!(limits.processes(128 << 20), expected);
        }
    }
}
