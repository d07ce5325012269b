//! Steps that many scenarios take as a user would: run SQL, write a Secret, wait for a condition.

use anyhow::{Context, Result};
use api::PostgresCluster;
use api::health::Kind;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, DeleteParams, Patch, PatchParams};
use serde_json::{Value, json};

use crate::cluster::{Cluster, HEAL_TIMEOUT, merge};
use crate::faults::exec;
use crate::wait;
use crate::world::E2eWorld;

/// Runs a statement on the leader, as superuser in the application's database.
pub(crate) async fn sql(world: &E2eWorld, cluster: &Cluster, statement: &str) -> Result<String> {
    sql_on(world, cluster, &cluster.leader(world).await?, statement).await
}

/// Runs a statement on this member, as superuser in the application's database.
pub(crate) async fn sql_on(
    world: &E2eWorld,
    cluster: &Cluster,
    pod: &str,
    statement: &str,
) -> Result<String> {
    let command = ["psql", "--username=postgres", "--dbname=app", "-XqAtc", statement];
    Ok(exec(world, &cluster.namespace, pod, &command).await?.trim().to_owned())
}

/// The most memory that the agent of this member has had resident.
pub(crate) async fn peak_of_agent_kib(world: &E2eWorld, namespace: &str, pod: &str) -> Result<u64> {
    // Only the arguments identify the agent: its process is named `exe`, and `matriarch-agent` is the supervisor.
    let peaks = r#"for p in /proc/[0-9]*; do
        [ "$(tr '\0' ' ' < $p/cmdline)" = 'matriarch-agent run ' ] && grep VmHWM $p/status
    done 2>/dev/null; true"#;
    let peaks = exec(world, namespace, pod, &["sh", "-c", peaks]).await?;
    peaks.split_whitespace().filter_map(|word| word.parse::<u64>().ok()).max().context("no agent runs")
}

/// The time on the leader's clock, in RFC 3339.
pub(crate) async fn leader_time(world: &E2eWorld, cluster: &Cluster) -> Result<String> {
    let format = r#"'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'"#;
    sql(world, cluster, &format!("SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', {format})")).await
}

/// Connects to PostgreSQL from the first member's pod. Uses the application's Secret, `sslmode=verify-full`
/// and the libpq `options`. Returns whether the server that answers is a standby.
pub(crate) async fn connect_verified(world: &E2eWorld, cluster: &Cluster, options: &str) -> Result<bool> {
    let app = world.api::<Secret>(&cluster.namespace).get(&api::names::app_secret(&cluster.name)).await?;
    let text =
        |key| anyhow::Ok(str::from_utf8(&app.data.as_ref().and_then(|it| it.get(key)).context(key)?.0)?);
    let script =
        r#"printf %s "$1" > /tmp/ca.crt && PGPASSWORD=$2 psql -XAtc 'SELECT pg_is_in_recovery()' "$3""#;
    let options = format!("user=app sslmode=verify-full sslrootcert=/tmp/ca.crt connect_timeout=2 {options}");
    let command = ["sh", "-c", script, "sh", text("ca.crt")?, text("password")?, &options];
    Ok(exec(world, &cluster.namespace, &api::names::pod(&cluster.name, 0), &command).await?.trim() == "t")
}

/// Waits until the condition `type_` has `status` and a message that contains `words`. The condition must
/// refer to the cluster's current `metadata.generation`. Prints the message.
pub(crate) async fn expect_condition(
    world: &E2eWorld,
    cluster: &Cluster,
    type_: Kind,
    status: &str,
    words: &str,
) -> Result<()> {
    let clusters = world.api::<PostgresCluster>(&cluster.namespace);
    let message = wait::until(&format!("{type_} is {status} with {words:?}"), HEAL_TIMEOUT, async || {
        let object = clusters.get(&cluster.name).await?;
        let conditions = object.status.unwrap_or_default().operator.conditions;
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

pub(crate) async fn set_secret(world: &E2eWorld, namespace: &str, name: &str, data: &Value) -> Result<()> {
    let secret =
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data});
    let secrets = world.api::<Secret>(namespace);
    let applied =
        secrets.patch(name, &PatchParams::apply("matriarch-e2e").force(), &Patch::Apply(secret)).await;
    applied.map(drop).with_context(|| format!("write the Secret {name}"))
}

pub(crate) async fn read_secret(world: &E2eWorld, namespace: &str, name: &str, key: &str) -> Result<String> {
    let mut data = world.api::<Secret>(namespace).get(name).await?.data.unwrap_or_default();
    let bytes = data.remove(key).with_context(|| format!("{name} has no {key}"))?;
    String::from_utf8(bytes.0).with_context(|| format!("{key} of {name}"))
}

pub(crate) async fn delete_if_present<K>(api: &Api<K>, name: &str) -> Result<()>
where
    K: Clone + serde::de::DeserializeOwned + std::fmt::Debug,
{
    match api.delete(name, &DeleteParams::default()).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        deleted => deleted.map(drop).with_context(|| format!("delete {name}")),
    }
}

/// Adds pod-level defaults that satisfy the `restricted` Pod Security profile and run the pod as the
/// PostgreSQL user. Fields of `spec` take precedence.
pub(crate) fn restricted_pod_spec(spec: &Value) -> Value {
    let mut restricted = json!({
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "securityContext": {
            "runAsNonRoot": true, "runAsUser": 999, "runAsGroup": 999, "fsGroup": 999,
            "seccompProfile": {"type": "RuntimeDefault"},
        },
    });
    merge(&mut restricted, spec);
    restricted
}
