//! Provides Debian's Prometheus, `promtool` and `postgres_exporter` for the tests of monitoring.

use std::path::PathBuf;

use anyhow::Result;

use crate::cache::{Cache, Key};
use crate::images::Architecture;
use crate::packages;

/// The directory of the programs. They come from trixie, because older exporters do not know PostgreSQL 17.
pub(crate) fn programs() -> Result<PathBuf> {
    let cache = Cache::open()?;
    let wanted = ["prometheus", "promtool", "prometheus-postgres-exporter"];
    let root = cache.ensure("tools", "prometheus", &Key::new("trixie 1"), "", |root| {
        packages::extract(&cache, "trixie", Architecture::HOST.name(), &wanted, root)
    })?;
    Ok(root.join("usr/bin"))
}
