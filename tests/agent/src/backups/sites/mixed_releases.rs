//! The sites are upgraded one after the other, so the last release and this one must work as a pair.

use anyhow::{Result, ensure};

use super::fixture::Sites;
use super::switchover::count_restores;
use crate::member::LocalMember;

/// East runs the release. Each site reads the other's notices and reports, in both roles.
pub(super) async fn switch_over_and_back(sites: &Sites) -> Result<()> {
    sites.east.members.iter().for_each(LocalMember::use_released_agent);
    sites.start().await?;
    for active in [&sites.west, &sites.east] {
        sites.wait_for_writes().await?;
        sites.switch_over().await?;
        sites.wait_until_current().await?;
        ensure!(!active.is_standby(), "{} has not taken over", active.name);
        ensure!(active.record().unwrap().data_loss.is_none(), "{} reports a loss", active.name);
    }
    let runs_release = sites.both().map(|site| site.members[0].program("released-agent").is_some());
    ensure!(runs_release == [true, false], "the sites do not run different releases");
    ensure!(sites.both().map(count_restores) == [0, 1], "a copy was replaced");
    sites.verify_rows().await
}
