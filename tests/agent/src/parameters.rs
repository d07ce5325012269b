//! Tests that members keep working parameters to go back to.

use anyhow::{Result, ensure};
use api::names::NEW_IMAGE_VARIABLE;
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

/// A new pod does not know of the refusal, and its closed gate hides the line from PostgreSQL.
pub(crate) async fn wrong_hba_line_stays_refused(cluster: &TestCluster) -> Result<()> {
    let leader = cluster.member("pg-0");
    leader.start();
    wait_until_proven(leader, "max_connections", "30").await?;
    change_postgres(cluster, &json!({"hba": ["hostssl all all 127.0.0.5 scram-sha-256"]}));
    wait_for_refusal(cluster, leader, "pg_hba.conf").await?;
    leader.kill();
    change_postgres(cluster, &json!({}));
    leader.start();
    wait_for_writes(cluster).await?;
    wait_for_refusal(cluster, leader, "pg_hba.conf").await?;

    // A new volume has no lines to go back to, so it needs the correction.
    let standby = cluster.member("pg-1");
    standby.start_with(&[(NEW_IMAGE_VARIABLE, "new".to_owned())]);
    wait_for_status(cluster, standby, |status| status["parametersRefused"].is_string()).await?;
    change_postgres(cluster, &json!({"hba": []}));
    crate::collations::wait_until_open(standby).await?;
    wait_until_proven(standby, "max_connections", "30").await?;

    let missing_library = json!({"hba": [], "parameters": {"session_preload_libraries": "auto_explian"}});
    for (mistake, words) in
        [(json!({"hba": ["hostssl all all all scram"]}), "pg_hba.conf"), (missing_library, "auto_explian")]
    {
        change_and_kill(cluster, standby, &mistake).await?;
        std::fs::remove_file(standby.layout.state_directory().join("collations.json"))?;
        standby.start_with(&[(NEW_IMAGE_VARIABLE, "newer".to_owned())]);
        wait_for_refusal(cluster, standby, words).await?;
        crate::collations::wait_until_open(standby).await?;
    }
    Ok(())
}

/// PostgreSQL takes any value for a library's parameter until it has loaded the library.
pub(crate) async fn wrong_value_of_new_library_is_refused(cluster: &TestCluster) -> Result<()> {
    const TRACK: &str = "pg_stat_statements.track";
    let member = cluster.member("pg-0");
    member.start();
    wait_until_proven(member, "max_connections", "30").await?;
    let libraries = ["pg_stat_statements"];
    let edit = json!({"sharedPreloadLibraries": libraries, "parameters": {TRACK: "everything"}});
    change_and_kill(cluster, member, &edit).await?;
    member.start();
    wait_for_writes(cluster).await?;
    wait_for_refusal(cluster, member, TRACK).await?;
    set_parameter(cluster, TRACK, "all");
    wait_until_proven(member, TRACK, "all").await?;

    // Without the library a wrong value is even proven, so no earlier values are better.
    change_and_kill(cluster, member, &json!({"sharedPreloadLibraries": []})).await?;
    member.start();
    wait_for_writes(cluster).await?;
    set_parameter(cluster, TRACK, "most");
    wait_until_proven(member, TRACK, "most").await?;
    change_and_kill(cluster, member, &json!({"sharedPreloadLibraries": libraries})).await?;
    member.start();
    wait_for_writes(cluster).await?;
    wait_for_refusal(cluster, member, TRACK).await?;
    set_parameter(cluster, TRACK, "top");
    wait_until_proven(member, TRACK, "top").await
}

/// PostgreSQL replaces this value at each start, and then takes the file for changed.
pub(crate) async fn automatic_value_needs_no_restart(cluster: &TestCluster) -> Result<()> {
    let member = cluster.member("pg-0");
    set_parameter(cluster, "transaction_buffers", "0");
    member.start();
    for (parameters, is_pending) in [
        (json!({}), false),
        (json!({"transaction_buffers": "64"}), true),
        (json!({"transaction_buffers": "0"}), false),
        // PostgreSQL keeps the flag of a parameter that is added and removed again.
        (json!({"max_files_per_process": "500"}), true),
        (json!({"max_files_per_process": null}), false),
    ] {
        let generation = change_postgres(cluster, &json!({"parameters": parameters}));
        wait_for_status(cluster, member, |status| {
            status["observedGeneration"] == generation && status["pendingRestart"] == is_pending
        })
        .await?;
    }
    Ok(())
}

/// A member starts with the settings that it has kept, so it must see the change first.
async fn change_and_kill(cluster: &TestCluster, member: &LocalMember, patch: &Value) -> Result<()> {
    let generation = change_postgres(cluster, patch);
    wait_for_status(cluster, member, |status| status["observedGeneration"] == generation).await?;
    member.kill();
    // Another generation tells the next pod's reports from this one's.
    change_postgres(cluster, &json!({}));
    Ok(())
}

async fn wait_for_writes(cluster: &TestCluster) -> Result<()> {
    // One acknowledgement of the previous server may still be on its way.
    let earlier = cluster.writer.acknowledged() + 1;
    until("writes", || {
        (cluster.writer.acknowledged() > earlier).then_some(()).ok_or_else(|| cluster.status().to_string())
    })
    .await
}

fn set_parameter(cluster: &TestCluster, name: &str, value: &str) -> Value {
    change_postgres(cluster, &json!({"parameters": {name: value}}))
}

/// Returns the new generation of the settings.
fn change_postgres(cluster: &TestCluster, patch: &Value) -> Value {
    let generation = json!(cluster.settings().generation + 1);
    cluster.change_settings(&json!({"generation": generation, "postgres": patch}));
    generation
}

async fn wait_for_refusal(cluster: &TestCluster, member: &LocalMember, words: &str) -> Result<()> {
    let generation = json!(cluster.settings().generation);
    wait_for_status(cluster, member, |status| {
        status["parametersRefused"].to_string().contains(words) && status["observedGeneration"] == generation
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
