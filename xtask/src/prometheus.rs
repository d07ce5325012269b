//! Provides Debian's Prometheus, `promtool` and `postgres_exporter` for the tests of monitoring.

use std::path::PathBuf;

use anyhow::Result;

use crate::cache::Cache;
use crate::packages;

/// The directory of the programs. They come from trixie, because older exporters do not know PostgreSQL 17.
pub(crate) fn programs() -> Result<PathBuf> {
    let cache = Cache::open()?;
    let wanted = ["prometheus", "promtool", "prometheus-postgres-exporter"];
    Ok(packages::of_trixie(&cache, "prometheus", &wanted)?.join("usr/bin"))
}
