//! Logical replication from and into a cluster, through ten changes of leader under load.
//!
//! The scenario fails if a consumer misses a commit, gets one that a failover takes back (S9), or does not go on
//! by itself, and if the cluster's subscription confirms a row that the next leader lacks (S10).

mod debezium;
mod feeds;
pub(crate) mod upgrades;

use anyhow::{Context, Result, ensure};
use api::health::Kind;
use api::requests::{Reclone, Request as _, RequestReason};
use api::{PostgresCluster, names};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde_json::json;

use super::failover::{leader_change, switch_over, wait_for_next_epoch};
use super::requests::wait_for_reason;
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::faults::{self, Fault};
use crate::snapshot::ClusterSnapshot;
use crate::steps::sql_on;
use crate::wait;
use crate::walkthrough::ManualWalkthrough;
use crate::workbench::Workbench;
use crate::world::E2eWorld;
use feeds::Feeds;

const PAGE: &str = include_str!("../../../../docs/logical-replication.md");
const SLOTS: [&str; 2] = ["debezium", "orders"];
/// Inserts into the table `$2` until the job gets any input.
const LOAD: &str = r#"echo "INSERT INTO $2 DEFAULT VALUES" > "$JOB.sql"; until [ -s "$JOB.in" ]; do
    pgbench --no-vacuum --client=2 --rate=30 --time=5 --file="$JOB.sql" "$1" > /dev/null || sleep 0.2; done"#;

#[derive(Debug, Clone, Copy)]
enum LeaderChange {
    By(Fault),
    ToConsumersNode,
    ToNewClone,
    RollingUpdate,
}

const CHANGES: [LeaderChange; 10] = [
    LeaderChange::By(Fault::Postmaster),
    LeaderChange::By(Fault::Delete),
    LeaderChange::ToConsumersNode,
    // The first leader is cut off together with its writers and consumers. The second vanishes for them.
    LeaderChange::By(Fault::NodeNetwork),
    LeaderChange::By(Fault::NodeNetwork),
    LeaderChange::ToNewClone,
    LeaderChange::By(Fault::Container),
    LeaderChange::RollingUpdate,
    LeaderChange::By(Fault::DeleteByForce),
    LeaderChange::By(Fault::Postmaster),
];

pub(crate) async fn follow_manual(world: &E2eWorld) -> Result<()> {
    let mut manual = ManualWalkthrough::new(world, &[PAGE]).await?;
    let mut change = manual.yaml("logicalReplication")?;
    // The cluster gets the field while it runs. The partner has it from the start, and a default proxy.
    let (cluster, enable) = (world.new_cluster().await?, change.clone());
    change["spec"]["instances"] = json!(1);
    change["spec"]["proxy"] = json!({"default": true});
    let partner = Cluster::minimal(world, &world.namespace("partner").await?, &change).await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    cluster.patch(world, &enable).await?;
    wait_for_level_logical(world, &cluster).await?;
    let seen = partner.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    let node = seen.leader_pod()?.node.clone().context("the partner has no node")?;

    let feeds = Box::pin(Feeds::start(world, &mut manual, &cluster, &partner, &node)).await?;
    let outcome = Box::pin(change_leaders_under_load(world, &cluster, &partner, &feeds, &node)).await;
    outcome.inspect_err(|_| world.say(format!("Debezium's log:\n{}", feeds.debezium.end_of_log())))?;

    let are_active =
        |it: &PostgresCluster| it.logical_slots().iter().filter(|slot| slot.active).count() == SLOTS.len();
    cluster
        .wait_until(world, "active slots", HEAL_TIMEOUT, |seen| seen.cluster.as_ref().is_some_and(are_active))
        .await?;
    let status = manual.run(&cluster.namespace, "matriarch status").await?;
    ensure!(SLOTS.iter().all(|slot| status.contains(slot)), "the plugin does not show all slots: {status}");
    world.say(status);
    ensure!(manual.unread.is_empty(), "blocks of the page were not run: {:?}", manual.unread);
    feeds.compare().await
}

async fn wait_for_level_logical(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    for member in [0, 1, 2].map(|ordinal| names::pod(&cluster.name, ordinal)) {
        wait::until(&format!("{member} has restarted"), HEAL_TIMEOUT, async || {
            let level = sql_on(world, cluster, &member, "SHOW wal_level").await?;
            wait::when(level == "logical", || level.clone())
        })
        .await?;
    }
    cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await.map(drop)
}

async fn change_leaders_under_load(
    world: &E2eWorld,
    cluster: &Cluster,
    partner: &Cluster,
    feeds: &Feeds<'_>,
    node: &str,
) -> Result<()> {
    let shop = Workbench::start(world, cluster, Some(node)).await?;
    let billing = Workbench::start(world, partner, Some(node)).await?;
    // The partner's proxy may be on a node that is cut off.
    let direct =
        billing.uri("libpq-uri").await?.replace(&names::proxy(&partner.name), &partner.write_service);
    feeds.wait_for_first_copies().await?;
    let loads = [
        shop.spawn(LOAD, &[&shop.uri("libpq-uri").await?, "orders"]).await?,
        billing.spawn(LOAD, &[&direct, "invoices"]).await?,
    ];

    let (mut before, mut changed) = (wait_until_protected(world, cluster).await?, 0);
    // A member may win again after a fault. Switchovers make up for that.
    for change in CHANGES.into_iter().chain([LeaderChange::By(Fault::Switchover); 10]) {
        Box::pin(change.cause(world, cluster, &before, feeds, node))
            .await
            .with_context(|| format!("{change:?}"))?;
        let after = wait_until_protected(world, cluster).await?;
        let seconds = cluster.applied.elapsed().as_secs();
        world.say(format!("at {seconds} s, {change:?}: {}", leader_change(&before, &after)));
        feeds.wait_until_current().await?;
        changed += usize::from(after.leader() != before.leader());
        before = after;
        if changed == CHANGES.len() {
            break;
        }
    }
    ensure!(changed == CHANGES.len(), "the leader has changed only {changed} times");
    for load in &loads {
        load.send("stop").await?;
        load.wait_until_ended().await?;
    }
    Ok(())
}

impl LeaderChange {
    async fn cause(
        self,
        world: &E2eWorld,
        cluster: &Cluster,
        before: &ClusterSnapshot,
        feeds: &Feeds<'_>,
        node: &str,
    ) -> Result<()> {
        let leader = before.leader_pod()?;
        let is_beside_consumers = leader.node.as_deref() == Some(node);
        match self {
            Self::By(fault) => {
                fault.inject(world, cluster, leader).await?;
                wait_for_next_epoch(world, cluster, before).await?;
                if fault.cuts_off() && !is_beside_consumers {
                    // Nobody resets the old connections while the node is away.
                    feeds.wait_until_current().await?;
                }
                faults::end_all(world).await
            }
            Self::ToConsumersNode if is_beside_consumers => Ok(()),
            Self::ToConsumersNode => {
                let member = before.standbys().find(|it| it.node.as_deref() == Some(node));
                let member = member.context("no member is on the consumers' node")?;
                switch_over(world, cluster, Some(member.name.clone())).await.map(drop)
            }
            Self::ToNewClone => {
                let member = before.standbys().next().context("there is no standby")?.name.clone();
                let claims = world.api::<PersistentVolumeClaim>(&cluster.namespace);
                let claim_uid = claims.get(&names::data_claim(&member)).await?.uid().context("no UID")?;
                cluster.patch(world, &Reclone { member: member.clone(), claim_uid }.patch()).await?;
                wait_for_reason::<Reclone>(world, cluster, RequestReason::Completed).await?;
                switch_over(world, cluster, Some(member)).await.map(drop)
            }
            Self::RollingUpdate => {
                world
                    .rig(&["kubectl", "-n", &cluster.namespace, "rollout", "restart", "statefulset/pg"])
                    .await?;
                let is_replaced = |seen: &ClusterSnapshot| {
                    seen.members.iter().all(|now| before.members.iter().all(|old| old.uid != now.uid))
                };
                cluster.wait_until(world, "every pod is replaced", HEAL_TIMEOUT, is_replaced).await.map(drop)
            }
        }
    }
}

/// Waits until the cluster is whole, and its status shows both slots as ready on both standbys.
async fn wait_until_protected(world: &E2eWorld, cluster: &Cluster) -> Result<ClusterSnapshot> {
    let problem = |seen: &ClusterSnapshot| {
        let slots = seen.cluster.as_ref().map_or_default(PostgresCluster::logical_slots);
        let condition = seen.condition(Kind::LogicalSlotsProtected);
        let are_ready = slots.iter().map(|slot| slot.name.as_str()).eq(SLOTS)
            && slots.iter().all(|slot| {
                slot.database.as_deref() == Some("app")
                    && seen.standbys().all(|it| slot.ready_members.contains(&it.name))
            });
        let is_protected = are_ready && condition.is_some_and(|it| it.status == "True");
        seen.deficiency(3).or_else(|| (!is_protected).then(|| format!("{slots:?}, {condition:?}")))
    };
    cluster.wait_while(world, "the slots are protected", HEAL_TIMEOUT, problem).await
}
