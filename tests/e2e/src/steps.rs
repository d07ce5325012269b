//! Steps that many scenarios take as a user would: run SQL, write a Secret, wait for a condition.

use anyhow::{Context, Result};
use api::PostgresCluster;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use crate::cluster::{Cluster, HEAL};
use crate::faults::exec;
use crate::wait;
use crate::world::World;

/// Runs a statement on the leader, as superuser in the application's database.
pub(crate) async fn sql(world: &World, cluster: &Cluster, statement: &str) -> Result<String> {
    sql_on(world, cluster, cluster.look(world).await?.leader().context("nobody leads")?, statement).await
}

/// The same on any member.
pub(crate) async fn sql_on(world: &World, cluster: &Cluster, pod: &str, statement: &str) -> Result<String> {
    let command = ["psql", "--username=postgres", "--dbname=app", "-XqAtc", statement];
    Ok(exec(world, &cluster.namespace, pod, &command).await?.trim().to_owned())
}

/// Connects from a member's pod with the application's Secret, `sslmode=verify-full` and these options of libpq. Returns
/// whether the server is a standby.
pub(crate) async fn connect_verified(world: &World, cluster: &Cluster, options: &str) -> Result<bool> {
    let app = world.api::<Secret>(&cluster.namespace).get(&api::names::app_secret(&cluster.name)).await?;
    let text =
        |key| anyhow::Ok(str::from_utf8(&app.data.as_ref().and_then(|it| it.get(key)).context(key)?.0)?);
    let script =
        r#"printf %s "$1" > /tmp/ca.crt && PGPASSWORD=$2 psql -XAtc 'SELECT pg_is_in_recovery()' "$3""#;
    let options = format!("user=app sslmode=verify-full sslrootcert=/tmp/ca.crt connect_timeout=2 {options}");
    let command = ["sh", "-c", script, "sh", text("ca.crt")?, text("password")?, &options];
    Ok(exec(world, &cluster.namespace, &api::names::pod(&cluster.name, 0), &command).await?.trim() == "t")
}

/// Waits until a condition of the present spec has this status and these words in its message, and prints it.
pub(crate) async fn expect_condition(
    world: &World,
    cluster: &Cluster,
    type_: &str,
    status: &str,
    words: &str,
) -> Result<()> {
    let clusters = world.api::<PostgresCluster>(&cluster.namespace);
    let (message, _) = wait::until(&format!("{type_} is {status} with {words:?}"), HEAL, async || {
        let object = clusters.get(&cluster.name).await?;
        let conditions = object.status.unwrap_or_default().conditions;
        let current = conditions
            .iter()
            .find(|it| it.type_ == type_ && it.observed_generation == object.metadata.generation);
        let found = current.filter(|it| it.status == status && it.message.contains(words));
        Ok(found.map(|it| it.message.clone()).ok_or_else(|| format!("{current:?}")))
    })
    .await?;
    world.say(format!("{type_}={status}: {message}"));
    Ok(())
}

/// Creates a Secret with these texts, or replaces them.
pub(crate) async fn set_secret(world: &World, namespace: &str, name: &str, data: &Value) -> Result<()> {
    let secret =
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data});
    let secrets = world.api::<Secret>(namespace);
    let applied =
        secrets.patch(name, &PatchParams::apply("matriarch-e2e").force(), &Patch::Apply(secret)).await;
    applied.map(drop).with_context(|| format!("write the Secret {name}"))
}
