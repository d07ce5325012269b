//! Faulty volumes and a restored etcd. In the end, each member must have every row that was acknowledged to a client.

pub(super) mod damage;
pub(super) mod etcd;
pub(super) mod power;
pub(super) mod stalls;

use anyhow::{Context, Result, ensure};
use api::VolumeFault;
use api::health::Kind;
use api::names::paths;
use futures::future::try_join_all;
use serde_json::json;

use super::failover::leader_change;
use crate::client::{ClientOptions, ClientPod, list};
use crate::cluster::{Cluster, FORM_TIMEOUT, HANG_LIMIT, HEAL_TIMEOUT};
use crate::faults::{self, MemberDisk, Victim, exec};
use crate::snapshot::ClusterSnapshot;
use crate::world::{E2eWorld, now};
use crate::{judge, wait};

const MEMBERS: usize = 3;

/// A cluster whose volumes can be hurt, with a client that writes all the time and outlives reboots.
struct DiskTrial<'a> {
    world: &'a E2eWorld,
    cluster: Cluster,
    client: ClientPod,
    before: ClusterSnapshot,
    /// The first leader.
    leader: Victim,
    /// Its standbys, ordered by name. The client runs beside the first.
    standbys: [Victim; 2],
}

impl<'a> DiskTrial<'a> {
    async fn start(world: &'a E2eWorld) -> Result<Box<Self>> {
        let change = json!({"spec": {"storage": {"size": "2Gi", "storageClass": MemberDisk::CLASS}}});
        let cluster = Cluster::minimal(world, &world.namespace("disks").await?, &change).await?;
        let before = cluster.wait_until_whole(world, MEMBERS, FORM_TIMEOUT).await?;
        let leader = Victim::of(&cluster, before.leader_pod()?)?;
        let standby =
            |index| Victim::of(&cluster, before.standbys().nth(index).context("a standby is missing")?);
        let standbys = [standby(0)?, standby(1)?];
        let node = Some(standbys[0].node.clone());
        let options = ClientOptions { node, only_kept: true, returns: true, ..ClientOptions::default() };
        let client = ClientPod::start(world, &cluster, &options).await?;
        Ok(Box::new(Self { world, cluster, client, before, leader, standbys }))
    }

    fn members(&self) -> [&Victim; MEMBERS] {
        [&self.leader, &self.standbys[0], &self.standbys[1]]
    }

    async fn exec(&self, member: &Victim, command: &[&str]) -> Result<String> {
        exec(self.world, &member.namespace, &member.pod, command).await
    }

    async fn sql(&self, member: &Victim, statement: &str) -> Result<String> {
        crate::steps::sql_on(self.world, &self.cluster, &member.pod, statement).await
    }

    async fn wait_for_answer(&self, member: &Victim, query: &str, expected: &str) -> Result<()> {
        wait::until(&format!("{query} is {expected} on {}", member.pod), HEAL_TIMEOUT, async || {
            let answer = self.sql(member, query).await?;
            wait::when(answer == expected, || answer.clone())
        })
        .await
    }

    /// Waits until some more rows are acknowledged, which a fault could lose.
    async fn wait_for_rows(&self) -> Result<()> {
        let since = now();
        wait::until("more rows are acknowledged", HEAL_TIMEOUT, async || {
            let logs = self.client.summary(self.world, Some(since)).await?;
            wait::when(logs.iter().any(|log| log.ok_begun >= 100), || list(&logs))
        })
        .await
    }

    /// Returns a text for each member that changes when the member is cloned.
    async fn identify_copies(&self) -> Result<Vec<String>> {
        let file = format!("{}/PG_VERSION", paths::PGDATA);
        let command = ["stat", "--format=%i %w", &file];
        try_join_all(self.members().map(|member| self.exec(member, &command))).await
    }

    /// Waits until the member's status has this fault, and the condition names the member. Returns its message.
    async fn expect_fault(&self, member: &Victim, fault: VolumeFault) -> Result<String> {
        let is_reported = |seen: &ClusterSnapshot| {
            seen.member_status(&member.pod).and_then(|it| it.volume_fault) == Some(fault)
                && seen
                    .condition(Kind::VolumeFaulty)
                    .is_some_and(|it| it.status == "True" && it.message.contains(&member.pod))
        };
        let what = format!("{} is reported as {fault:?}", member.pod);
        let seen = self.cluster.wait_until(self.world, &what, HANG_LIMIT, is_reported).await?;
        ensure!(!is_healthy(&seen), "{what}, but the cluster as healthy: {seen}");
        let message = &seen.condition(Kind::VolumeFaulty).context("the condition is missing")?.message;
        self.world.say(message);
        Ok(message.clone())
    }

    async fn cut_all_power(&self) -> Result<()> {
        let nodes = self.world.nodes().await?;
        try_join_all(nodes.iter().map(|node| faults::cut_power(self.world, node))).await.map(drop)
    }

    /// Ends the faults, and waits until the cluster takes writes and is healthy.
    async fn heal(&self) -> Result<ClusterSnapshot> {
        let Self { world, cluster, client, .. } = self;
        faults::end_all(world).await?;
        self.wait_for_rows().await?;
        judge::wait_for_one_primary(world, cluster, client, MEMBERS, HEAL_TIMEOUT).await?;
        cluster.wait_until_cleared(world, Kind::VolumeFaulty).await?;
        cluster.wait_until(world, "the cluster is healthy", HEAL_TIMEOUT, is_healthy).await
    }

    async fn finish(self: Box<Self>) -> Result<()> {
        self.world.say(leader_change(&self.before, &self.heal().await?));
        self.client.finish_on_every_member(self.world, &self.cluster).await
    }
}

fn is_healthy(seen: &ClusterSnapshot) -> bool {
    seen.status().is_some_and(|status| status.operator.phase == Some(api::Phase::Healthy))
}
