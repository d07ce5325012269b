//! Two teams in two namespaces share a cluster, and both call a role `reports`.

pub(super) mod rotation;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::health::Kind;
use api::names;
use k8s_openapi::api::core::v1::Secret;
use kube::Api;
use kube::api::{DeleteParams, DynamicObject, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::{Value, json};

use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::faults::exec;
use crate::steps::sql;
use crate::wait;
use crate::world::{E2eWorld, merge_patch};

pub(crate) const ROLE: &str = "PostgresRole";
pub(crate) const DATABASE: &str = "PostgresDatabase";
/// Longer than the interval at which the leader tries a refused resource again.
const TIMEOUT: Duration = Duration::from_secs(90);
const READ: &str = "TABLE cards";
const REJECTED: &str = "pg_hba.conf rejects connection";
const ROW: &str = "only for team A";

/// This scenario fails if team B enters the database of team A without being named, if a deleted role logs in, or
/// if team A does not get its role and database back after it has deleted their resources.
pub(crate) async fn share_a_cluster(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("teams").await?;
    let cluster = Cluster::minimal(world, &namespace, &json!({"spec": {"instances": 1}})).await?;
    cluster.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    let teams = Teams::install(world, &cluster).await?;
    let Teams { a, b, .. } = &teams;
    teams.expect_isolation(world).await?;
    teams.expect_refusal(world, b, "reports", REJECTED).await?;
    let secrets = world.api::<Secret>(a);
    ensure!(secrets.get_opt(&names::login_secret("reports")).await?.is_none(), "a refused role has a Secret");

    let grants = json!([{"role": "reports", "access": "read", "namespace": b}]);
    teams.set_grants(world, &grants).await?;
    expect(world, (a, DATABASE, "shop"), Kind::Ready, "True", "").await?;
    ensure!(teams.run_as(world, b, "reports", READ).await? == ROW);

    for keeps_secret in [true, false] {
        for (kind, name) in [(DATABASE, "shop"), (ROLE, "shop")] {
            resources(world, a, kind).delete(name, &DeleteParams::default()).await?;
        }
        if keeps_secret {
            teams.expect_refusal(world, a, "shop", "is not permitted to log in").await?;
        } else {
            secrets.delete(&names::login_secret("shop"), &DeleteParams::default()).await?;
        }
        teams.create(world, (a, ROLE, "shop"), json!({})).await?;
        teams.create(world, (a, DATABASE, "shop"), json!({"owner": "shop"})).await?;
        expect(world, (a, ROLE, "shop"), Kind::Ready, "True", "").await?;
        expect(world, (a, DATABASE, "shop"), Kind::Ready, "True", "").await?;
        ensure!(teams.run_as(world, a, "shop", READ).await? == ROW);
    }
    teams.expect_denied(world).await?;
    teams.expect_refusal(world, b, "reports", REJECTED).await?;
    teams.remove(world).await?;
    world.remove_namespace(&namespace).await
}

pub(super) struct Teams {
    cluster_namespace: String,
    cluster: String,
    a: String,
    b: String,
}

impl Teams {
    /// Team B gets the roles `reports` and `audit`. Then team A makes the database `shop` with one row, asks for
    /// its own role `reports`, and grants rights to that name.
    pub(super) async fn install(world: &E2eWorld, cluster: &Cluster) -> Result<Self> {
        let (a, b) = (world.namespace("team-a").await?, world.namespace("team-b").await?);
        cluster.patch(world, &json!({"spec": {"databaseNamespaces": [a, b]}})).await?;
        let teams =
            Self { cluster_namespace: cluster.namespace.clone(), cluster: cluster.name.clone(), a, b };
        let roles =
            [(teams.b.as_str(), ROLE, "reports"), (&teams.b, ROLE, "audit"), (&teams.a, ROLE, "shop")];
        for role in roles {
            teams.create(world, role, json!({"database": "shop"})).await?;
        }
        teams.create(world, (&teams.a, DATABASE, "shop"), json!({"owner": "shop"})).await?;
        for resource in roles.into_iter().chain([(teams.a.as_str(), DATABASE, "shop")]) {
            expect(world, resource, Kind::Ready, "True", "").await?;
        }
        teams.run_as(world, &teams.a, "shop", &format!("CREATE TABLE cards AS SELECT '{ROW}'")).await?;
        teams.create(world, (&teams.a, ROLE, "reports"), json!({})).await?;
        teams.set_grants(world, &json!([{"role": "reports", "access": "read"}])).await?;
        Ok(teams)
    }

    /// Lets team B's role `audit` read. Returns the state that an upgrade or a restore must keep.
    pub(super) async fn grant_by_namespace(&self, world: &E2eWorld, cluster: &Cluster) -> Result<String> {
        self.set_grants(world, &json!([{"role": "audit", "namespace": self.b, "access": "read"}])).await?;
        expect(world, (&self.a, DATABASE, "shop"), Kind::Ready, "True", "").await?;
        Self::objects(world, cluster).await
    }

    /// After the members' upgrade, the role that the earlier release made goes back to its namespace.
    pub(super) async fn expect_reinstall(&self, world: &E2eWorld, cluster: &Cluster) -> Result<()> {
        const REGISTRY: &str = "SELECT shobj_description('matriarch_resources'::regrole, 'pg_authid')";
        wait::until("the registry has namespaces", TIMEOUT, async || {
            let registry = sql(world, cluster, REGISTRY).await?;
            wait::when(registry.contains(&self.a), || registry.clone())
        })
        .await?;
        let role = (self.a.as_str(), ROLE, "shop");
        resources(world, &self.a, ROLE).delete("shop", &DeleteParams::default()).await?;
        self.create(world, role, json!({})).await?;
        expect(world, role, Kind::Ready, "True", "").await
    }

    /// The roles and the database are the same objects with the same passwords, and still read the row.
    pub(super) async fn expect_kept(&self, world: &E2eWorld, cluster: &Cluster, before: &str) -> Result<()> {
        for (namespace, role) in [(&self.a, "shop"), (&self.b, "audit")] {
            expect(world, (namespace, ROLE, role), Kind::Ready, "True", "").await?;
            // After a restore in place, the role is closed until its resource has been applied again.
            wait::until("the role reads the row", TIMEOUT, async || {
                let read = self.run_as(world, namespace, role, READ).await;
                wait::when(read.as_ref().is_ok_and(|row| row == ROW), || format!("{read:?}"))
            })
            .await?;
        }
        ensure!(
            Self::objects(world, cluster).await? == before,
            "a role, a password or the database has changed"
        );
        Ok(())
    }

    pub(super) async fn expect_former_role_closed(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
        let logs_in =
            sql(world, cluster, "SELECT rolcanlogin FROM pg_roles WHERE rolname = 'former'").await?;
        ensure!(logs_in.trim() == "f", "the restore has revived a dropped role: {logs_in:?}");
        Ok(())
    }

    /// Gives team A's database and its owner `deletionPolicy: Delete`, and adds the role `former` with that policy.
    pub(super) async fn ask_for_drops(&self, world: &E2eWorld) -> Result<()> {
        let policy = json!({"deletionPolicy": "Delete"});
        self.create(world, (&self.a, ROLE, "former"), policy.clone()).await?;
        for (kind, name) in [(DATABASE, "shop"), (ROLE, "shop"), (ROLE, "former")] {
            merge_patch(&resources(world, &self.a, kind), name, &json!({"spec": policy})).await?;
            expect(world, (&self.a, kind, name), Kind::Ready, "True", "").await?;
        }
        Ok(())
    }

    pub(super) async fn drop_former_role(&self, world: &E2eWorld) -> Result<()> {
        let roles = resources(world, &self.a, ROLE);
        roles.delete("former", &DeleteParams::default()).await?;
        let is_gone = async || wait::when(roles.get_opt("former").await?.is_none(), String::new);
        wait::until("the role former is dropped", TIMEOUT, is_gone).await
    }

    pub(super) async fn remove(self, world: &E2eWorld) -> Result<()> {
        world.remove_namespace(&self.a).await?;
        world.remove_namespace(&self.b).await
    }

    async fn objects(world: &E2eWorld, cluster: &Cluster) -> Result<String> {
        const QUERY: &str = "SELECT md5(role::text) FROM pg_authid role WHERE rolname IN ('shop', 'reports', 'audit')
                             UNION SELECT concat(oid, datdba) FROM pg_database WHERE datname = 'shop' ORDER BY 1";
        sql(world, cluster, QUERY).await
    }

    async fn expect_isolation(&self, world: &E2eWorld) -> Result<()> {
        expect(world, (&self.a, DATABASE, "shop"), Kind::Ready, "False", &self.b).await?;
        expect(world, (&self.a, ROLE, "reports"), Kind::Ready, "False", &self.b).await?;
        self.expect_denied(world).await
    }

    async fn expect_denied(&self, world: &E2eWorld) -> Result<()> {
        wait::until("team B may not read the table of team A", TIMEOUT, async || {
            let query = "SELECT has_table_privilege('reports', 'cards', 'SELECT')";
            let may = self.run_as(world, &self.a, "shop", query).await?;
            wait::when(may == "f", || may.clone())
        })
        .await
    }

    async fn expect_refusal(&self, world: &E2eWorld, namespace: &str, role: &str, words: &str) -> Result<()> {
        wait::until(&format!("the login of {role} fails with {words:?}"), TIMEOUT, async || {
            let login =
                self.run_as(world, namespace, role, "SELECT").await.map_err(|error| format!("{error:#}"));
            wait::when(login.as_ref().is_err_and(|error| error.contains(words)), || format!("{login:?}"))
        })
        .await
    }

    async fn set_grants(&self, world: &E2eWorld, grants: &Value) -> Result<()> {
        merge_patch(&resources(world, &self.a, DATABASE), "shop", &json!({"spec": {"grants": grants}}))
            .await?;
        Ok(())
    }

    async fn create(
        &self,
        world: &E2eWorld,
        (namespace, kind, name): Named<'_>,
        mut spec: Value,
    ) -> Result<()> {
        spec["cluster"] = json!({"name": self.cluster, "namespace": self.cluster_namespace});
        let manifest = json!({"apiVersion": "matriarch.dev/v1alpha1", "kind": kind,
            "metadata": {"name": name}, "spec": spec});
        resources(world, namespace, kind)
            .create(&PostParams::default(), &serde_json::from_value(manifest)?)
            .await?;
        Ok(())
    }

    /// Runs a statement with the URI in the role's Secret.
    async fn run_as(&self, world: &E2eWorld, namespace: &str, role: &str, statement: &str) -> Result<String> {
        let secret = world.api::<Secret>(namespace).get(&names::login_secret(role)).await?;
        let uri = secret.data.as_ref().and_then(|data| data.get("uri")).context("the Secret has no uri")?;
        let command = ["psql", str::from_utf8(&uri.0)?, "-XqAtc", statement];
        Ok(exec(world, &self.cluster_namespace, &names::pod(&self.cluster, 0), &command)
            .await?
            .trim()
            .to_owned())
    }
}

/// The namespace, kind and name of a resource.
type Named<'a> = (&'a str, &'a str, &'a str);

pub(crate) fn resources(world: &E2eWorld, namespace: &str, kind: &str) -> Api<DynamicObject> {
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("matriarch.dev", "v1alpha1", kind));
    Api::namespaced_with(world.client.clone(), namespace, &kind)
}

/// Waits for a condition of the resource's current generation whose message contains `words`.
async fn expect(world: &E2eWorld, resource: Named<'_>, type_: Kind, status: &str, words: &str) -> Result<()> {
    let (namespace, kind, name) = resource;
    let what = format!("{type_} of the {kind} {name} is {status} with {words:?}");
    let ((), took) = wait::timed(&what, TIMEOUT, async || {
        let object = resources(world, namespace, kind).get(name).await?;
        let conditions = &object.data["status"]["conditions"];
        let found = conditions.as_array().into_iter().flatten().any(|it| {
            (it["type"] == type_.as_str() && it["status"] == status)
                && it["observedGeneration"].as_i64() == object.metadata.generation
                && it["message"].as_str().is_some_and(|message| message.contains(words))
        });
        wait::when(found, || conditions.to_string())
    })
    .await?;
    world.say(format!("after {:.1} s, {what}", took.as_secs_f64()));
    Ok(())
}
