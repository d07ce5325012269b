//! Holds the last measured size and free space of the member's volume.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use postgres::Layout;
use postgres::files::durable::DurableError;
use postgres::files::volume::{VolumeSpace, wal_bytes};

/// The sizes, in bytes, from which the agent derives its limits on how much WAL PostgreSQL keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VolumeSizes {
    pub(crate) size: u64,
    /// Free space plus the space that WAL takes.
    pub(crate) room: u64,
}

impl VolumeSizes {
    /// Keeps each value of `known` unless the new value differs from it by over 10%. Every change affects
    /// the WAL limits, and so requires a reload of PostgreSQL.
    fn without_small_changes(self, known: Self) -> Self {
        let steady = |now: u64, known: u64| if now.abs_diff(known) > known / 10 { now } else { known };
        Self { size: steady(self.size, known.size), room: steady(self.room, known.room) }
    }
}

#[derive(Debug, Default)]
pub(crate) struct MeasuredVolume {
    known: Mutex<Option<(VolumeSpace, VolumeSizes)>>,
    expected: AtomicU64,
}

/// While this exists, the volume counts as holding data that has not arrived yet.
pub(crate) struct ExpectedData<'a>(&'a AtomicU64);

impl Drop for ExpectedData<'_> {
    fn drop(&mut self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

impl MeasuredVolume {
    /// Takes the whole volume for room until [`Self::measure`] has run. Adding up the WAL files can take longer
    /// than the supervisor waits for a restarted agent.
    pub(crate) async fn measure_first(layout: &Layout) -> Self {
        let volume = Self::default();
        if let Ok(space) = VolumeSpace::measure(layout).await {
            volume.store(space, space.size.saturating_sub(space.free));
        }
        volume
    }

    /// Returns the sizes, ignoring small changes. `None` until a measurement has succeeded.
    pub(crate) fn sizes(&self) -> Option<VolumeSizes> {
        self.get().map(|(_, volume)| volume)
    }

    pub(crate) fn space(&self) -> Option<VolumeSpace> {
        self.get().map(|(space, _)| space)
    }

    pub(crate) fn expect_data(&self, bytes: u64) -> ExpectedData<'_> {
        self.expected.store(bytes, Ordering::Relaxed);
        ExpectedData(&self.expected)
    }

    pub(crate) fn expected_bytes(&self) -> u64 {
        self.expected.load(Ordering::Relaxed)
    }

    fn get(&self) -> Option<(VolumeSpace, VolumeSizes)> {
        *self.known.lock()
    }

    /// After an error, the last values stay.
    #[allow(clippy::disallowed_methods, reason = "on another thread")]
    pub(crate) async fn measure(&self, layout: &Layout) {
        let layout = layout.clone();
        let measured =
            move || Ok::<_, DurableError>((VolumeSpace::of(layout.volume())?, wal_bytes(&layout)?));
        match postgres::files::off_thread::run(measured).await {
            Ok((space, wal)) => self.store(space, wal),
            Err(error) => tracing::warn!(
                error = telemetry::report(&error),
                "the free space of the volume could not be measured"
            ),
        }
    }

    fn store(&self, space: VolumeSpace, wal: u64) {
        let volume = VolumeSizes { size: space.size, room: space.free.saturating_add(wal) };
        let mut known = self.known.lock();
        *known = Some((space, known.map_or(volume, |(_, known)| volume.without_small_changes(known))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_that_grows_is_noticed_and_small_changes_are_not() {
        let volume = MeasuredVolume::default();
        for (size, free, known) in [
            (1000, 400, (1000, 500)),
            (990, 440, (1000, 500)),
            (1000, 460, (1000, 560)),
            (2000, 1400, (2000, 1500)),
            (2000, 0, (2000, 100)),
        ] {
            volume.store(VolumeSpace { size, free }, 100);
            assert_eq!(volume.sizes(), Some(VolumeSizes { size: known.0, room: known.1 }));
        }
    }
}
