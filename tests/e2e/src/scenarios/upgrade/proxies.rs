//! Follows the session proxies and a side-car of the earlier version through the upgrade.

use std::path::Path;

use anyhow::Result;
use api::PostgresCluster;
use api::agent_revision::AgentRevision;
use api::conditions::types::{PROXY_OUTDATED, PROXY_READY};
use api::names::labels;
use serde_json::json;

use crate::cluster::{Cluster, HEAL_TIMEOUT};
use crate::scenarios::failover::switch_over;
use crate::scenarios::proxy::sidecar;
use crate::steps::expect_condition;
use crate::wait;
use crate::workbench::Workbench;
use crate::world::E2eWorld;

pub(super) struct EarlierProxies<'a> {
    world: &'a E2eWorld,
    cluster: &'a Cluster,
    with_sidecar: Workbench<'a>,
}

impl<'a> EarlierProxies<'a> {
    /// Returns `None` unless the version in `tree` has proxies that are outdated today.
    pub(super) async fn start(
        world: &'a E2eWorld,
        cluster: &'a Cluster,
        tree: &Path,
    ) -> Result<Option<Self>> {
        let has =
            |file, text: &str| std::fs::read_to_string(tree.join(file)).is_ok_and(|it| it.contains(text));
        let as_today = format!("OLDEST_SAFE_PROXY: Self = Self({})", AgentRevision::OLDEST_SAFE_PROXY.0);
        if !has("docs/reference/conditions.md", PROXY_READY)
            || has("crates/api/src/agent_revision.rs", &as_today)
        {
            world.say("the earlier version has no outdated proxies");
            return Ok(None);
        }
        cluster.patch(world, &json!({"spec": {"proxy": {}}})).await?;
        expect_condition(world, cluster, PROXY_READY, "True", "2 of 2").await?;
        Ok(Some(Self { world, cluster, with_sidecar: sidecar::start(world, cluster).await? }))
    }

    /// The operator is new, and the members are not.
    pub(super) async fn expect_reported(&self) -> Result<()> {
        expect_condition(self.world, self.cluster, PROXY_OUTDATED, "True", labels::RESTARTED_AT).await?;
        expect_condition(self.world, self.cluster, PROXY_READY, "True", "2 of 2").await
    }

    /// The members are new. They serve the old side-car, which is reported until its pod is gone.
    pub(super) async fn expect_replaced(&self) -> Result<()> {
        let only_the_sidecar = "as committed; pods with such a side-car include workbench-";
        expect_condition(self.world, self.cluster, PROXY_OUTDATED, "True", only_the_sidecar).await?;
        self.with_sidecar.open_session(sidecar::FOR_WRITES).await?.close().await?;
        self.with_sidecar.delete().await?;
        expect_condition(self.world, self.cluster, PROXY_OUTDATED, "False", "").await
    }

    /// The earlier definitions lack `status.proxies`, and a new agent must still be able to write its status.
    pub(super) async fn expect_status_after_downgrade(&self) -> Result<()> {
        let leader = switch_over(self.world, self.cluster, None).await?.leader_pod()?.name.clone();
        let clusters = self.world.api::<PostgresCluster>(&self.cluster.namespace);
        wait::until("the status names the new leader", HEAL_TIMEOUT, async || {
            let named = clusters.get(&self.cluster.name).await?.status.and_then(|status| status.master);
            wait::when(named.as_ref() == Some(&leader), || format!("{named:?}"))
        })
        .await
    }
}
