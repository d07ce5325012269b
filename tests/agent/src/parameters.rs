//! Tests that members keep working parameters to go back to.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tokio_postgres::{Config, NoTls};

use crate::member::LocalMember;
use crate::test_cluster::{TestCluster, until};

pub(crate) async fn missing_library_is_refused(cluster: &TestCluster) -> Result<()> {
    let member = cluster.member("pg-0");
    member.start();
    cluster.wait_for_roles("the leader", "pg-0", None).await?;
    set_parameter(cluster, "session_preload_libraries", "auto_explain");
    wait_until_proven(member, "session_preload_libraries", "auto_explain").await?;

    set_parameter(cluster, "session_preload_libraries", "auto_explian");
    wait_for_refusal(cluster, member, "auto_explian").await?;
    // A stopped server cannot try the value, so it starts with it.
    member.kill();
    set_parameter(cluster, "session_preload_libraries", "auto_exlpain");
    member.start();
    wait_for_refusal(cluster, member, "auto_exlpain").await
}

pub(crate) async fn overridden_value_is_not_proven(cluster: &TestCluster) -> Result<()> {
    cluster.start_both().await?;
    let standby = cluster.member("pg-1");
    wait_until_proven(standby, "max_connections", "30").await?;
    let generation = set_parameter(cluster, "max_connections", "2");
    wait_for_status(cluster, standby, |status| status["observedGeneration"] == generation).await?;
    ensure!(proven(standby, "max_connections") == "30", "no server has run with the proven value");
    Ok(())
}

/// Returns the new generation of the settings.
fn set_parameter(cluster: &TestCluster, name: &str, value: &str) -> Value {
    let generation = json!(cluster.settings().generation + 1);
    cluster.change_settings(&json!({"generation": generation, "postgres": {"parameters": {name: value}}}));
    generation
}

async fn wait_for_refusal(cluster: &TestCluster, member: &LocalMember, library: &str) -> Result<()> {
    let generation = json!(cluster.settings().generation);
    wait_for_status(cluster, member, |status| {
        status["parametersRefused"].to_string().contains(library)
            && status["observedGeneration"] == generation
    })
    .await?;
    let mut client = Config::new();
    client.host_path(member.layout.socket_directory()).port(member.layout.port()).user("postgres");
    Ok(client.connect(NoTls).await.map(drop)?)
}

async fn wait_for_status(
    cluster: &TestCluster,
    member: &LocalMember,
    holds: impl Fn(&Value) -> bool,
) -> Result<()> {
    until("the member's status", || {
        let status = cluster.status();
        let mut members = status["members"].as_array().into_iter().flatten();
        members
            .any(|it| it["name"] == member.name && holds(it))
            .then_some(())
            .ok_or_else(|| status.to_string())
    })
    .await
}

fn proven(member: &LocalMember, name: &str) -> Value {
    let file = std::fs::read(member.layout.state_directory().join("kept/parameters.proved.json"));
    serde_json::from_slice::<Value>(&file.unwrap_or_default()).unwrap_or_default()["parameters"][name].clone()
}

async fn wait_until_proven(member: &LocalMember, name: &str, value: &str) -> Result<()> {
    until("the proven value", || {
        let found = proven(member, name);
        (found == value).then_some(()).ok_or_else(|| found.to_string())
    })
    .await
}
