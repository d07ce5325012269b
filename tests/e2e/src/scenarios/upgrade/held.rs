//! Upgrades from a release whose agent the operator no longer supports. What that release has stored must open whole.

use std::time::Duration;

use anyhow::{Result, ensure};
use api::health::Kind;
use api::{AgentRevision, Phase, names};
use kube::api::PostParams;
use serde_json::json;

use super::{CURRENT, EARLIER, Operator, start_times, wait_for_agents, wait_for_work_mem};
use crate::cluster::{Cluster, HEAL_TIMEOUT};
use crate::faults::{Fault, exec};
use crate::scenarios::backup::{
    archive_all, begin_copy, ensure_rows, expect_rows, request_backup, store, wait_for_backup,
};
use crate::scenarios::failover::run_fault_on;
use crate::scenarios::teams::{ROLE, resources};
use crate::snapshot::ClusterSnapshot;
use crate::steps::{expect_condition, read_secret, sql};
use crate::wait;
use crate::world::E2eWorld;

const INSTANCES: usize = 2;
/// The name of the managed role, and of its PostgresRole in the original cluster.
const READER: &str = "reader";
const READ: &str = "SELECT string_agg(a::text, ',' ORDER BY a) FROM kept";
/// The value of `work_mem` that is set while the cluster is held.
const EDITED: &str = "5MB";
/// Several times as long as an edit needs from the operator to PostgreSQL.
const EDIT_DELAY: Duration = Duration::from_secs(5);

/// What the earlier release has stored. The first release has neither PostgresRoles nor backups.
struct Stored {
    cluster: Cluster,
    /// The URI of `app`, and that of the managed role, with the passwords that the earlier release has made.
    app: String,
    reader: Option<String>,
    backup: Option<String>,
}

/// Fails if the operator changes a held cluster or leaves it held after a stop, or if a row, a password or the backup
/// is lost. Row 1 is in the backup, rows 2 and 3 are in the earlier agent's WAL, and row 4 in the current one's.
pub(super) async fn stop_and_start(world: &E2eWorld, operator: &Operator, namespace: &str) -> Result<()> {
    let stored = Box::pin(Stored::create(world, operator, namespace)).await?;
    let cluster = &stored.cluster;
    Box::pin(expect_hold(world, operator, &stored)).await?;

    cluster.patch(world, &json!({"spec": {"instances": 0}})).await?;
    let is_stopped = |seen: &ClusterSnapshot| {
        seen.pods().next().is_none()
            && seen.status().is_some_and(|it| it.operator.phase == Some(Phase::Stopped))
    };
    cluster.wait_until(world, "the cluster is stopped", HEAL_TIMEOUT, is_stopped).await?;
    cluster.patch(world, &json!({"spec": {"instances": INSTANCES}})).await?;
    wait_for_agents(world, cluster, INSTANCES, CURRENT).await?;
    let is_current = |seen: &ClusterSnapshot| {
        let pinned = seen.status().and_then(|status| status.operator.pinned.as_ref());
        pinned.is_some_and(|pinned| pinned.oldest_agent == AgentRevision::CURRENT)
    };
    let before = cluster.wait_until(world, "the status has the revision", HEAL_TIMEOUT, is_current).await?;
    cluster.wait_until_cleared(world, Kind::AgentOutdated).await?;
    wait_for_work_mem(world, cluster, EDITED).await?;
    stored.expect_logins(world, "1,2,3").await?;

    Box::pin(run_fault_on(world, cluster, Fault::Delete, INSTANCES)).await?;
    let leader = cluster.leader(world).await?;
    ensure!(Some(leader.as_str()) != before.leader(), "{leader} still leads");
    sql(world, cluster, "INSERT INTO kept VALUES (4)").await?;
    stored.expect_logins(world, "1,2,3,4").await?;

    if let Some(backup) = &stored.backup {
        archive_all(world, cluster).await?;
        let from_backup = json!({"bootstrap": {"restore": {"backup": backup}}});
        let copy = begin_copy(world, cluster, "copy", &from_backup).await?;
        expect_rows(world, &copy, "1,2,3,4").await?;
        world.say(format!("the backup {backup} is restored"));
        // The restore has closed the role. Only the restored role, and no new one, has the right to read.
        let reader = declare_reader(world, &copy, "reader-of-copy").await?;
        wait_for_rows(world, &copy, &reader, "1,2,3,4").await?;
    }
    Ok(())
}

/// Upgrades the operator. The cluster goes on serving, and takes no edit.
async fn expect_hold(world: &E2eWorld, operator: &Operator, stored: &Stored) -> Result<()> {
    let cluster = &stored.cluster;
    let (before, started) = (cluster.snapshot(world).await?, start_times(world, cluster).await?);
    operator.install_current(world, &json!({})).await?;
    cluster.set_parameter(world, "work_mem", EDITED).await?;
    // The condition is of the current generation, so the operator has seen the edit.
    expect_condition(world, cluster, Kind::AgentOutdated, "True", "instances: 0").await?;
    tokio::time::sleep(EDIT_DELAY).await;
    ensure!(sql(world, cluster, "SHOW work_mem").await? != EDITED, "a held cluster has taken an edit");
    run_as(world, cluster, &stored.app, "INSERT INTO kept VALUES (3)").await?;
    stored.expect_logins(world, "1,2,3").await?;
    cluster.snapshot(world).await?.ensure_untouched_since(&before)?;
    ensure!(start_times(world, cluster).await? == started, "the upgrade has restarted PostgreSQL");
    Ok(())
}

impl Stored {
    async fn create(world: &E2eWorld, operator: &Operator, namespace: &str) -> Result<Self> {
        let has = |kinds: &str| operator.earlier_tree.join(format!("crds/{kinds}.yaml")).exists();
        let (has_roles, has_backups) = (has("postgresroles"), has("postgresbackups"));
        tokio::try_join!(operator.install_earlier(world), store::start(world, namespace))?;
        // These releases store their default of `whenShort`, which a start with two members needs today.
        let spec = json!({"instances": INSTANCES, "backup": has_backups.then(store::backup)});
        let cluster = Cluster::minimal(world, namespace, &json!({"spec": spec})).await?;
        wait_for_agents(world, &cluster, INSTANCES, EARLIER).await?;

        let app = read_secret(world, namespace, &names::app_secret(&cluster.name), "uri").await?;
        sql(world, &cluster, "CREATE TABLE kept AS SELECT 1 AS a; GRANT SELECT, INSERT ON kept TO app")
            .await?;
        let (mut reader, mut backup) = (None, None);
        if has_roles {
            reader = Some(declare_reader(world, &cluster, READER).await?);
            sql(world, &cluster, &format!("GRANT SELECT ON kept TO {READER}")).await?;
        }
        if has_backups {
            wait_for_backup(world, &cluster).await?;
            backup = Some(request_backup(world, &cluster, "before-upgrade").await?.name);
        }
        sql(world, &cluster, "INSERT INTO kept VALUES (2)").await?;
        if has_backups {
            archive_all(world, &cluster).await?;
        }
        let stored = Self { cluster, app, reader, backup };
        stored.expect_logins(world, "1,2").await?;
        Ok(stored)
    }

    /// Each role logs in through the write Service with its old password, and reads `rows`.
    async fn expect_logins(&self, world: &E2eWorld, rows: &str) -> Result<()> {
        ensure_rows(world, &self.cluster, rows).await?;
        for uri in std::iter::once(&self.app).chain(&self.reader) {
            wait_for_rows(world, &self.cluster, uri, rows).await?;
        }
        Ok(())
    }
}

/// Creates a PostgresRole of this name for [`READER`]. Returns the URI in its Secret, once that logs in.
async fn declare_reader(world: &E2eWorld, cluster: &Cluster, name: &str) -> Result<String> {
    let role = json!({"apiVersion": "matriarch.dev/v1alpha1", "kind": ROLE, "metadata": {"name": name},
        "spec": {"cluster": {"name": cluster.name}, "name": READER, "database": "app"}});
    let roles = resources(world, &cluster.namespace, ROLE);
    roles.create(&PostParams::default(), &serde_json::from_value(role)?).await?;
    wait::until(&format!("{name} logs in"), HEAL_TIMEOUT, async || {
        let uri = read_secret(world, &cluster.namespace, &names::login_secret(name), "uri").await?;
        run_as(world, cluster, &uri, "SELECT 1").await?;
        Ok(Ok(uri))
    })
    .await
}

/// A node needs a moment to route a Service to a new primary.
async fn wait_for_rows(world: &E2eWorld, cluster: &Cluster, uri: &str, expected: &str) -> Result<()> {
    wait::until(&format!("a login reads {expected}"), HEAL_TIMEOUT, async || {
        let answer = run_as(world, cluster, uri, READ).await?;
        wait::when(answer == expected, || answer.clone())
    })
    .await
}

async fn run_as(world: &E2eWorld, cluster: &Cluster, uri: &str, statement: &str) -> Result<String> {
    let command = ["psql", uri, "-XqAtc", statement];
    Ok(exec(world, &cluster.namespace, &names::pod(&cluster.name, 0), &command).await?.trim().to_owned())
}
