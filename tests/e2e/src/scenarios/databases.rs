//! Creates and drops a role and a database through PostgresRole and PostgresDatabase resources.

use std::fmt::Debug;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::databases::ObjectStatus;
use api::health::Kind;
use api::names::labels;
use api::{PostgresDatabase, PostgresRole};
use kube::api::{Api, DeleteParams, PostParams};
use kube::core::NamespaceResourceScope;
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::client::{ClientOptions, ClientPod};
use crate::cluster::{FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::faults::exec;
use crate::wait;
use crate::world::{E2eWorld, merge_patch};

/// A file in `examples/`. It defines a role and a database for the cluster in `minimal.yaml`.
pub(super) const EXAMPLE: &str = "databases.yaml";
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// This scenario fails if:
/// - the operator lacks RBAC permissions for PostgresRole or PostgresDatabase,
/// - the role cannot log in with its Secret, or does not own its database, or
/// - a finalizer is never removed, or is removed before PostgreSQL has dropped the role or database.
pub(crate) async fn from_resources(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let path = world.tree.join("examples").join(EXAMPLE);
    let text = std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    let mut documents = serde_yaml::Deserializer::from_str(&text);
    let role = PostgresRole::deserialize(documents.next().context("the role")?)?;
    let database = PostgresDatabase::deserialize(documents.next().context("the database")?)?;
    let (roles, databases) = (world.api(&cluster.namespace), world.api(&cluster.namespace));
    create_and_wait(world, &roles, &role, |role| role.status.as_ref()).await?;
    create_and_wait(world, &databases, &database, |database| database.status.as_ref()).await?;

    let secret = roles.get(&role.name_any()).await?.status.and_then(|status| status.secret);
    let secret = secret.context("the role has no Secret")?;
    let options = ClientOptions { secret: Some(secret), ..ClientOptions::default() };
    ClientPod::start(world, &cluster, &options).await?.finish(world, &cluster).await?;

    drop_and_wait(&databases, &database.name_any()).await?;
    drop_and_wait(&roles, &role.name_any()).await?;
    let leader = cluster.leader(world).await?;
    let left = "select datname from pg_database where datname = 'shop' union all select rolname from pg_roles where rolname = 'shop'";
    let command =
        ["psql", "--username=postgres", "--no-psqlrc", "--tuples-only", "--no-align", "--command", left];
    let left = exec(world, &cluster.namespace, &leader, &command).await?;
    ensure!(left.trim().is_empty(), "the resources have gone, and this is in PostgreSQL still: {left}");
    Ok(())
}

pub(super) async fn create_and_wait<K>(
    world: &E2eWorld,
    objects: &Api<K>,
    object: &K,
    status: impl Fn(&K) -> Option<&ObjectStatus>,
) -> Result<()>
where
    K: Resource<Scope = NamespaceResourceScope> + Clone + Debug + Serialize + DeserializeOwned,
{
    let name = object.name_any();
    objects.create(&PostParams::default(), object).await.with_context(|| format!("create {name}"))?;
    let ((), took) = wait::timed(&format!("{name} is in PostgreSQL"), READY_TIMEOUT, async || {
        let seen = objects.get(&name).await?;
        let conditions = status(&seen).map_or_default(|status| status.conditions.clone());
        let ready = conditions.iter().any(|it| it.type_ == Kind::Ready && it.status == "True");
        wait::when(ready, || format!("{conditions:?}"))
    })
    .await?;
    world.say(format!("{name} was made within {:.1} s", took.as_secs_f64()));
    Ok(())
}

async fn drop_and_wait<K>(objects: &Api<K>, name: &str) -> Result<()>
where
    K: Resource<Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
{
    let change = json!({"spec": {"deletionPolicy": "Delete"}});
    merge_patch(objects, name, &change)
        .await
        .with_context(|| format!("set the deletion policy of {name}"))?;
    wait::until(&format!("{name} waits for its drop"), HEAL_TIMEOUT, async || {
        let seen = objects.get(name).await?;
        let noted = seen.finalizers().iter().any(|there| there == labels::DROP);
        wait::when(noted, || format!("{:?}", seen.finalizers()))
    })
    .await?;
    objects.delete(name, &DeleteParams::default()).await.with_context(|| format!("delete {name}"))?;
    wait::until(&format!("{name} is dropped"), HEAL_TIMEOUT, async || {
        let left = objects.get_opt(name).await?;
        wait::when(left.is_none(), || format!("{left:?}"))
    })
    .await
}
