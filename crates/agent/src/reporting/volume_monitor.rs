//! Measures the member's volume, and warns before it is full.
//!
//! The monitor runs in its own task, because a hanging disk must not delay the main loop.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::health::Reason;
use postgres::command::stall::pause_after;
use postgres::files::volume::{VolumeSpace, VolumeUsage};

use super::space_need::SpaceNeed;
use crate::member::findings::SharedFindings;
use crate::server::local_server::LocalServer;

const MEASURE_INTERVAL: Duration = Duration::from_secs(10);
/// For a volume that grows by itself, where every second counts while the last fifth fills.
const GROWTH_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) fn start(server: Arc<LocalServer>, findings: SharedFindings) {
    tokio::spawn(async move {
        let (mut warned, mut need) = (None, SpaceNeed::default());
        loop {
            // Read before the measurement, so that a new size is never judged by the old file system.
            let growing_size = server.growing_size();
            server.keep_reserve().await;
            let began = Instant::now();
            server.volume.measure(&server.layout).await;
            if let Some(space) = server.volume.space() {
                warned = update_warning(&server, &findings, space, warned).await;
                let outgrown = match growing_size {
                    Some(size) => need.outgrown(&server, size, space).await,
                    None => None,
                };
                let restore_bytes =
                    Some(server.volume.expected_bytes()).filter(|bytes| *bytes > 0 && outgrown.is_some());
                if outgrown != findings.get().outgrown {
                    tracing::info!(outgrown, "the member's need for a larger volume has changed");
                }
                findings.update(|findings| {
                    findings.outgrown = outgrown;
                    findings.restore_bytes = restore_bytes;
                });
            }
            let used_bytes = need.used_bytes(&server).await;
            findings.update(|findings| findings.used_bytes = used_bytes);
            let least = growing_size.map_or(MEASURE_INTERVAL, |_| GROWTH_INTERVAL);
            tokio::time::sleep(pause_after(began.elapsed(), least..=least * 6)).await;
        }
    });
}

/// Sets the warning when little space is left, and removes it when there is enough again. Returns the free
/// bytes that the warning shows, or `None` without a warning. `warned` is the result of the previous call.
///
/// Each change of the warning's text sends an Event. So the text changes only when the free space has halved
/// or doubled.
async fn update_warning(
    server: &LocalServer,
    findings: &SharedFindings,
    space: VolumeSpace,
    warned: Option<u64>,
) -> Option<u64> {
    let reserve = server.retention().map_or(0, postgres::settings::WalRetention::reserve);
    if !is_short(space, reserve, warned.is_some()) {
        findings.set(Reason::VolumeNearlyFull, None);
        return None;
    }
    if let Some(then) = warned
        && (then / 2..=then.saturating_mul(2)).contains(&space.free)
    {
        return warned;
    }
    let usage = VolumeUsage::of(&server.layout).await;
    let usage = usage.inspect_err(|error| {
        tracing::warn!(error = telemetry::report(error), "the usage of the volume could not be measured");
    });
    let text = warning(space, usage.ok(), &server.size_field());
    findings.set(Reason::VolumeNearlyFull, Some(text));
    Some(space.free)
}

/// Whether the free space is below a tenth of the volume, or below `reserve` (the WAL between two
/// checkpoints). While a warning is shown, the threshold is 25% higher, so that the warning does not flap as
/// the WAL grows and shrinks.
fn is_short(space: VolumeSpace, reserve: u64, warned: bool) -> bool {
    let least = (space.size / 10).max(reserve);
    space.free < if warned { least.saturating_add(least / 4) } else { least }
}

fn warning(space: VolumeSpace, usage: Option<VolumeUsage>, size_field: &str) -> String {
    let mut text = format!("{} of the volume's {} are left", Bytes(space.free), Bytes(space.size));
    if let Some(usage) = usage {
        let _ = write!(text, "; data takes {}, WAL {}", Bytes(usage.data), Bytes(usage.wal));
        if usage.temporary >> 20 > 0 {
            let _ =
                write!(text, ", temporary files of queries and logical decoding {}", Bytes(usage.temporary));
        }
        if usage.diverged > 0 {
            let _ = write!(text, ", and diverged WAL that is kept for you {}", Bytes(usage.diverged));
        }
    }
    let is_temporary = usage.is_some_and(|usage| usage.temporary > space.size / 10);
    let or_limit = if is_temporary { ", or limit queries with temp_file_limit" } else { "" };
    let _ = write!(text, ". Raise {size_field}{or_limit}: PostgreSQL stops when its volume is full");
    let others =
        usage.map(|it| space.size.saturating_sub(space.free + it.data + it.temporary + it.wal + it.diverged));
    if let Some(others) = others.filter(|others| *others > space.size / 2).map(Bytes) {
        let _ = write!(
            text,
            ". Other files take {others}; if the volume is a directory on the node's disk, make room there instead"
        );
    }
    text
}

struct Bytes(u64);

impl std::fmt::Display for Bytes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mib = self.0 >> 20;
        if mib < 10 * 1024 { write!(f, "{mib} MiB") } else { write!(f, "{} GiB", mib / 1024) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    #[test]
    fn a_warning_comes_at_a_tenth_or_a_checkpoints_worth_and_does_not_flicker() {
        let short = |size, free, reserve, warned| is_short(VolumeSpace { size, free }, reserve, warned);
        assert!(!short(100 * GIB, 11 * GIB, GIB, false));
        assert!(short(100 * GIB, 9 * GIB, GIB, false));
        assert!(short(100 * GIB, 11 * GIB, GIB, true));
        assert!(!short(100 * GIB, 13 * GIB, GIB, true));
        assert!(short(GIB, 105 * MIB, 110 * MIB, false), "more than a tenth, but less than the reserve");
    }

    #[test]
    fn a_warning_says_what_takes_the_space_and_what_to_do() {
        let space = VolumeSpace { size: GIB, free: 80 * MIB };
        let usage = VolumeUsage { data: 700 * MIB, temporary: 0, wal: 200 * MIB, diverged: 0 };
        assert_eq!(
            warning(space, Some(usage), "spec.storage.size"),
            "80 MiB of the volume's 1024 MiB are left; data takes 700 MiB, WAL 200 MiB. \
             Raise spec.storage.size: PostgreSQL stops when its volume is full"
        );
        let kept = warning(space, Some(VolumeUsage { diverged: 44 * MIB, ..usage }), "it");
        assert!(kept.contains("WAL 200 MiB, and diverged WAL that is kept for you 44 MiB. Raise"), "{kept}");
        let sorts = warning(space, Some(VolumeUsage { temporary: 300 * MIB, ..usage }), "it");
        assert!(
            sorts.contains("decoding 300 MiB. Raise it, or limit queries with temp_file_limit"),
            "{sorts}"
        );
    }

    #[test]
    fn a_warning_names_other_files_that_fill_the_disk() {
        let usage = VolumeUsage { data: 30 * MIB, temporary: 0, wal: 20 * MIB, diverged: 0 };
        let text = warning(VolumeSpace { size: 251 * GIB, free: 22 * GIB }, Some(usage), "it");
        assert!(text.contains("Other files take 228 GiB; if the volume is a directory"), "{text}");
    }
}
