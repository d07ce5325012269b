//! The commands that change something. Each writes its request, and then follows the operation to its end.

pub(crate) mod backup;
mod directories;
pub(crate) mod diverged_wal;
mod follow;
mod import;
mod in_place;
mod refusals;
pub(crate) mod requests;
pub(crate) mod restore;
pub(crate) mod shadow;
pub(crate) mod site;
pub(crate) mod stop;
pub(crate) mod upgrade;

use anyhow::{Result, ensure};
use api::PostgresCluster;
use kube::ResourceExt as _;

/// A request for a stopped or paused cluster would wait, and then run when nobody expects it any more.
fn ensure_operated(cluster: &PostgresCluster) -> Result<()> {
    let name = cluster.name_any();
    ensure!(cluster.spec.instances > 0, "{name} is stopped; start it with `kubectl matriarch start {name}`");
    ensure_not_paused(cluster)
}

fn ensure_not_paused(cluster: &PostgresCluster) -> Result<()> {
    ensure!(
        !cluster.spec.paused,
        "{} is paused, so nothing was changed; unset spec.paused first",
        cluster.name_any()
    );
    Ok(())
}
