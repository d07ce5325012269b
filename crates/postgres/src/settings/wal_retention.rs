//! Limits how much of its volume the write-ahead log takes.
//!
//! PostgreSQL's defaults can fill a small volume: they keep unlimited WAL for an absent standby, and allow
//! 1 GB of WAL between checkpoints. So this module derives defaults for four parameters from the size of the
//! volume and of the data. All four take effect with a reload, so the data and the volume can grow without a
//! restart. Also tested by `tests/servers/slots.rs`.

use crate::wal::SegmentSize;

const MIB: u64 = 1 << 20;

/// PostgreSQL's default for `max_wal_size`. A higher value would make crash recovery take longer.
const MAX_WAL_SIZE_CAP: u64 = 1024 * MIB;
/// A tuned member accepts a longer crash recovery for fewer checkpoints.
const TUNED_MAX_WAL_SIZE_CAP: u64 = 4096 * MIB;

/// How much WAL PostgreSQL keeps, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WalRetention {
    max_wal_size: u64,
    min_wal_size: u64,
    wal_keep_size: u64,
    max_slot_wal_keep_size: u64,
    reserve: u64,
}

impl WalRetention {
    /// Computes the limits for a volume of `size` bytes, of which `room` bytes are not taken by data. The WAL
    /// between two checkpoints may take a tenth of the volume, but at most a quarter of `room`. The WAL for
    /// absent standbys may take a fifth of the volume, but at most half of `room`. `pg_wal` exceeds the sum
    /// of both limits only while checkpoints fall behind the writes.
    pub fn of_volume(size: u64, room: u64, segment: SegmentSize) -> Self {
        Self::within(MAX_WAL_SIZE_CAP, size, room, segment)
    }

    /// Like [`Self::of_volume`], for `postgres.tuning: auto`.
    pub fn of_tuned_volume(size: u64, room: u64, segment: SegmentSize) -> Self {
        Self::within(TUNED_MAX_WAL_SIZE_CAP, size, room, segment)
    }

    fn within(cap: u64, size: u64, room: u64, segment: SegmentSize) -> Self {
        // PostgreSQL needs at least two segments to start.
        let least = 2 * segment.bytes();
        let max_wal_size = (size / 10).min(room / 4).min(cap).max(least);
        Self {
            max_wal_size,
            min_wal_size: (max_wal_size / 4).max(least),
            // A rewind needs the WAL since the last checkpoint that both servers share (P22). Without this
            // setting, a former primary would remove that WAL at its shutdown checkpoint.
            wal_keep_size: max_wal_size,
            max_slot_wal_keep_size: (size / 5).min(room / 2).max(max_wal_size),
            reserve: max_wal_size.saturating_add(least),
        }
    }

    /// How much WAL may be written before old WAL is removed: `max_wal_size` plus two segments.
    pub fn reserve(self) -> u64 {
        self.reserve
    }

    /// How much WAL may be kept for absent standbys. The agent also uses it to limit unarchived WAL.
    pub fn limit_for_absent_members(self) -> u64 {
        self.max_slot_wal_keep_size
    }

    pub fn parameters(self) -> [(&'static str, String); 4] {
        [
            ("max_wal_size", self.max_wal_size),
            ("min_wal_size", self.min_wal_size),
            ("wal_keep_size", self.wal_keep_size),
            ("max_slot_wal_keep_size", self.max_slot_wal_keep_size),
        ]
        .map(|(name, bytes)| (name, format!("{}MB", bytes / MIB)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1024 * MIB;

    fn of(size: u64, room: u64, segment_mib: u64) -> [u64; 4] {
        let retention = WalRetention::of_volume(size, room, SegmentSize::new(segment_mib * MIB).unwrap());
        retention.parameters().map(|(_, value)| value.strip_suffix("MB").unwrap().parse().unwrap())
    }

    #[test]
    fn wal_limits_grow_with_the_volume() {
        // max_wal_size, min_wal_size, wal_keep_size, max_slot_wal_keep_size in MB
        for (size, segment, expected) in [
            (GIB / 4, 4, [25, 8, 25, 51]),
            (GIB, 1, [102, 25, 102, 204]),
            (GIB, 4, [102, 25, 102, 204]),
            (GIB, 16, [102, 32, 102, 204]),
            (GIB, 32, [102, 64, 102, 204]),
            (10 * GIB, 4, [1024, 256, 1024, 2048]),
            (100 * GIB, 4, [1024, 256, 1024, 20_480]),
            (1024 * GIB, 4, [1024, 256, 1024, 209_715]),
            (1024 * GIB, 16, [1024, 256, 1024, 209_715]),
        ] {
            assert_eq!(of(size, size, segment), expected, "{} MiB, segments of {segment} MiB", size / MIB);
        }
    }

    #[test]
    fn tuning_raises_only_the_cap() {
        let segment = SegmentSize::new(4 * MIB).unwrap();
        let tuned = |size| WalRetention::of_tuned_volume(size, size, segment);
        assert_eq!(tuned(10 * GIB), WalRetention::of_volume(10 * GIB, 10 * GIB, segment));
        assert_eq!(
            tuned(100 * GIB).parameters().map(|(_, value)| value),
            ["4096MB", "1024MB", "4096MB", "20480MB"]
        );
    }

    #[test]
    fn wal_limits_shrink_with_the_free_space() {
        for (size, room, expected) in [
            (GIB, GIB / 2, [102, 25, 102, 204]),
            (GIB, 200 * MIB, [50, 12, 50, 100]),
            (GIB, 20 * MIB, [8, 8, 8, 10]),
            (GIB, 0, [8, 8, 8, 8]),
            (1024 * GIB, 50 * GIB, [1024, 256, 1024, 25_600]),
            (1024 * GIB, 2 * GIB, [512, 128, 512, 1024]),
        ] {
            assert_eq!(of(size, room, 4), expected, "{} MiB left of {} MiB", room / MIB, size / MIB);
        }
    }

    #[test]
    fn limits_are_valid_for_every_segment_size_and_leave_a_quarter_of_the_room() {
        for size in (8..=45).map(|power| 1_u64 << power) {
            for room in [size, size / 2, size / 10, size / 50] {
                for segment in (0..=10).map(|power| 1 << power) {
                    let [max, min, keep, slots] = of(size, room, segment);
                    let holds = min >= 2 * segment && max >= min && keep >= max && slots >= keep;
                    assert!(holds, "{room} of {size}, {segment}");
                }
                if room >= 32 * MIB {
                    let [max, _, _, slots] = of(size, room, 4);
                    assert!(max + slots <= room / MIB * 3 / 4, "{room} of {size}");
                }
            }
        }
    }
}
