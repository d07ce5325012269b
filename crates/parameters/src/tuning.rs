//! Derives memory settings from a container's memory, for `postgres.tuning: auto`.
//!
//! The agent uses these values, and the operator checks memory limits with them. No parameter here is one that a
//! standby must share with its primary, because members may differ in size.

const MIB: u64 = 1 << 20;
/// The part of the huge pages that is left to shared memory other than the buffers, besides an eighth of them.
const OTHER_SHARED_MEMORY: u64 = 64 * MIB;

/// The memory of PostgreSQL's container, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// The limit, or else the request. Kubernetes does not count huge pages in it.
    pub ordinary: u64,
    pub huge_pages: u64,
}

impl Memory {
    /// The derived parameters, each with its value as PostgreSQL reads it.
    #[must_use]
    pub fn parameters(self) -> [(&'static str, String); 3] {
        let total = self.ordinary.saturating_add(self.huge_pages);
        let mut buffers = total / 4;
        if self.huge_pages > 0 {
            let fitting = (self.huge_pages / 8 * 7).saturating_sub(OTHER_SHARED_MEMORY);
            // PostgreSQL falls back to ordinary memory if it gets no huge pages.
            buffers = buffers.min(fitting).min(self.ordinary / 2);
        }
        [
            ("effective_cache_size", (total / 4 * 3).max(MIB)),
            // Each of the three autovacuum workers may take this much.
            ("maintenance_work_mem", (self.ordinary / 16).clamp(4 * MIB, 2048 * MIB)),
            ("shared_buffers", buffers.max(16 * MIB)),
        ]
        .map(|(name, bytes)| (name, format!("{}MB", bytes / MIB)))
    }

    /// The derived parameters that none of the user's replaces. `written` are the names of those.
    pub fn parameters_besides<'a>(
        self,
        written: impl Iterator<Item = &'a String> + Clone,
    ) -> impl Iterator<Item = (String, String)> {
        let is_left = move |name: &str| !written.clone().any(|it| it.eq_ignore_ascii_case(name));
        let left = self.parameters().into_iter().filter(move |(name, _)| is_left(name));
        left.map(|(name, value)| (name.to_owned(), value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn derived(ordinary_mib: u64, huge_mib: u64) -> String {
        let memory = Memory { ordinary: ordinary_mib * MIB, huge_pages: huge_mib * MIB };
        memory.parameters().map(|(_, value)| value).join(" ")
    }

    #[test]
    fn the_values_follow_the_memory_within_their_bounds() {
        assert_eq!(derived(32, 0), "24MB 4MB 16MB");
        assert_eq!(derived(256, 0), "192MB 16MB 64MB");
        assert_eq!(derived(2048, 0), "1536MB 128MB 512MB");
        assert_eq!(derived(65_536, 0), "49152MB 2048MB 16384MB");
    }

    #[test]
    fn the_buffers_fit_both_the_huge_pages_and_the_ordinary_memory() {
        assert_eq!(derived(8192, 4096), "9216MB 512MB 3072MB");
        assert_eq!(derived(8192, 1024), "6912MB 512MB 832MB");
        assert_eq!(derived(1024, 16_384), "13056MB 64MB 512MB");
    }

    #[test]
    fn a_written_parameter_wins_in_any_case() {
        let written = ["Shared_Buffers".to_owned(), "effective_cache_size".to_owned()];
        let left: Vec<_> =
            Memory { ordinary: 1 << 30, huge_pages: 0 }.parameters_besides(written.iter()).collect();
        assert_eq!(left, [("maintenance_work_mem".to_owned(), "64MB".to_owned())]);
    }
}
