//! A user with the role `edit` sees and operates a cluster with `kubectl matriarch`.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use api::names;
use api::requests::{Reclone, Request as _, RequestState, Switchover};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret};
use kube::ResourceExt as _;
use serde_json::json;

use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::plugin::PluginUser;
use crate::steps::{leader_time, sql};
use crate::wait;
use crate::world::E2eWorld;

const WHO: &str = "SELECT current_user, current_database(), pg_is_in_recovery()";

/// Fails if `status` or `explain` differ from the cluster, if psql reaches the wrong member, if `switchover` ends
/// before the new leader accepts writes, or if a mistake or a missing right is not named.
pub(crate) async fn see_and_switch(world: &E2eWorld) -> Result<()> {
    // The default class shares the machine's disk, and `status` would report it if that is nearly full.
    let storage = json!({"spec": {"storage": {"storageClass": "sized"}}});
    let cluster = Cluster::minimal(world, &world.namespace("plugin").await?, &storage).await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let leader = &before.leader_pod()?.name;
    let standby = &before.standbys().next().context("there is no standby")?.name;
    let user = PluginUser::new(world, &cluster.namespace, "edit").await?;

    let status = wait::until("status has nothing to report", HEAL_TIMEOUT, async || {
        Ok(Ok(user.json("status").await?))
    })
    .await?;
    ensure!(status["leader"] == *leader && status["members"].as_array().map(Vec::len) == Some(3), "{status}");
    for member in status["members"].as_array().into_iter().flatten() {
        let has_lag = member["lagBytes"].is_u64() == (member["name"] != *leader);
        ensure!(
            has_lag && member["volumeUsedBytes"].as_u64() > Some(0) && member["node"].is_string(),
            "{member}"
        );
    }
    user.expect_words(0, "explain", "takes over, and no acknowledged commit is lost").await?;
    ensure!(user.sql(&[], WHO).await? == "postgres|app|f");
    ensure!(user.sql(&["--read"], WHO).await? == "postgres|app|t");
    user.expect_words(1, "status pgg", "choose one of pg").await?;
    user.expect_words(1, "switchover --to pg-7", "pg-0, pg-1, pg-2").await?;
    user.expect_words(1, "status -A", "you may not list postgresclusters in all namespaces").await?;

    let viewer = PluginUser::new(world, &cluster.namespace, "view").await?;
    viewer.expect_words(0, "status", "you may not get and create pods/portforward").await?;
    viewer.expect_words(1, "switchover", "you may not patch postgresclusters").await?;

    user.expect_words(0, &format!("switchover --to {standby}"), &format!("{standby} is the leader")).await?;
    ensure!(user.sql(&[], WHO).await? == "postgres|app|f");
    let after = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    ensure!(after.leader() == Some(standby), "{after}");
    cluster.patch(world, &Switchover::withdrawal()).await
}

/// Runs the commands that last, and those that need a terminal or this machine's psql.
pub(crate) async fn operate(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("plugin").await?;
    let cluster = Cluster::minimal(world, &namespace, &json!({})).await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let user = PluginUser::new(world, &namespace, "edit").await?;
    let since = Instant::now();
    let status = user.expect(0, &["status"]).await?;
    world.say(format!("status took {:?}:\n{status}", since.elapsed()));

    ensure!(user.sql(&["--role", "app"], WHO).await? == "app|app|f");
    ensure!(user.sql(&["--role", "app", "--read"], WHO).await? == "app|app|t");
    user.expect_words(1, "psql --role ap", "choose one of postgres, app").await?;
    user.expect(2, &["psql", "--role", "app", "--", "-d", "missing"]).await?;
    let offered = user.command("kubectl").args(["__complete", "matriarch", "swi"]).output().await?;
    ensure!(offered.stdout.starts_with(b"switchover\n"), "{offered:?}");

    interrupt_script(world, &cluster, &user).await?;
    watch_in_terminal(world, &cluster, &user).await?;
    follow_a_failover(world, &cluster, &user).await?;
    restart_and_reclone(world, &cluster, &user).await?;

    user.expect_words(0, "stop", "pg is stopped").await?;
    ensure!(cluster.snapshot(world).await?.leader_pod().is_err());
    user.expect_words(1, "psql", "kubectl matriarch start").await?;
    user.expect_words(0, "start", "all members are ready").await?;
    cluster.wait_until_whole(world, 3, Duration::from_secs(10)).await?;
    let forward = user.start(&["forward", "--port", "0"])?;
    forward.wait_for(" leads to ").await?;
    cluster.delete(world).await?;
    forward.wait_for("error: pg was deleted").await?;
    world.remove_namespace(&namespace).await
}

/// After Ctrl-C, the rest of a script must not run in the pod.
async fn interrupt_script(world: &E2eWorld, cluster: &Cluster, user: &PluginUser) -> Result<()> {
    let mut script = user.start(&[
        "psql",
        "--",
        "-c",
        "SELECT 'begun'",
        "-c",
        "SELECT pg_sleep(5)",
        "-c",
        "CREATE TABLE late ()",
    ])?;
    script.wait_for("begun").await?;
    ensure!(script.interrupt().await? == Some(130));
    tokio::time::sleep(Duration::from_secs(6)).await;
    ensure!(sql(world, cluster, "SELECT to_regclass('late') IS NULL").await? == "t", "the script has run on");
    Ok(())
}

/// `top` in tmux shows who blocks whom, and gives the terminal back.
async fn watch_in_terminal(world: &E2eWorld, cluster: &Cluster, user: &PluginUser) -> Result<()> {
    let lock = ["psql", "--", "-c", "SELECT pg_advisory_xact_lock(1), pg_sleep(120)"];
    let _sessions = [user.start(&lock)?, user.start(&lock)?];
    let tmux = async |arguments: &[&str]| {
        let output = user.command("tmux").args(["-u", "-S", "tmux.socket"]).args(arguments).output().await?;
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stdout)?)
    };
    let wait_for = async |words: &[&str]| {
        wait::until(&format!("the screen shows {words:?}"), Duration::from_secs(30), async || {
            let screen = tmux(&["capture-pane", "-p"]).await?;
            Ok(if words.iter().all(|it| screen.contains(it)) { Ok(screen) } else { Err(screen) })
        })
        .await
    };
    // The shell ends by itself, and tmux with it, also if this scenario fails.
    let script = "timeout --foreground 90 kubectl matriarch top; echo \"ended with $?\"; sleep 5";
    tmux(&["new-session", "-d", "-x", "120", "-y", "24", "sh", "-c", script]).await?;
    world.say(wait_for(&["waiting for locks 1", "pg_advisory_xact_lock", "█"]).await?);
    let top = user.json("top").await?;
    let open = top["transactions"].as_array().context("top lists no transactions")?;
    let is_blocked = open.iter().any(|it| open.iter().any(|other| it["blockedBy"] == json!([other["pid"]])));
    ensure!(is_blocked && top["commitsPerSecond"].is_number(), "{top}");
    tmux(&["send-keys", "q"]).await?;
    ensure!(!wait_for(&["ended with 0"]).await?.contains("commits/s"), "top has not restored the screen");
    let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE 'SELECT pg_advisory%'";
    sql(world, cluster, end).await.map(drop)
}

/// `forward` and `logs -f` go on while the leader's pod is replaced. `report` then leaves the logged text out.
async fn follow_a_failover(world: &E2eWorld, cluster: &Cluster, user: &PluginUser) -> Result<()> {
    let (forward, logs) = (user.start(&["forward", "--port", "0"])?, user.start(&["logs", "-f"])?);
    let address = forward.wait_for(" leads to ").await?;
    let uri = format!("postgresql://app@{}/app", address.split(' ').next().unwrap_or_default());
    let secret = world.api::<Secret>(&cluster.namespace).get(&names::app_secret(&cluster.name)).await?;
    let password =
        String::from_utf8(secret.data.unwrap_or_default().remove("password").unwrap_or_default().0)?;
    let expect_primary = async || {
        let output =
            user.command("psql").env("PGPASSWORD", &password).args([&uri, "-XAtc", WHO]).output().await?;
        ensure!(output.stdout == b"app|app|f\n", "{output:?}");
        Ok(())
    };
    expect_primary().await?;
    let old = cluster.leader(world).await?;
    sql(world, cluster, "DO $$BEGIN RAISE LOG 'private-%', 1; END$$").await?;
    logs.wait_for("private-1").await?;
    cluster.delete_pod(world, &old, None).await?;
    forward.wait_for("new connections lead to").await?;
    expect_primary().await?;

    cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    user.expect(0, &["switchover", "--to", &old]).await?;
    sql(world, cluster, "DO $$BEGIN RAISE LOG 'private-%', 2; END$$").await?;
    let followed = logs.wait_for("private-2").await?;
    ensure!(followed.matches("private-1").count() == 1, "{followed}");
    let merged = user.expect_words(0, "logs", "private-2").await?;
    ensure!(merged.lines().is_sorted_by_key(|line| line.split(' ').next()), "{merged}");
    ensure!(["pg-0", "pg-1", "pg-2"].iter().all(|it| merged.contains(&format!("Z {it} "))), "{merged}");

    user.expect(0, &["report", "--file", "report.tar.gz"]).await?;
    let report =
        String::from_utf8(user.command("tar").args(["-xzOf", "report.tar.gz"]).output().await?.stdout)?;
    ensure!(["walsenders", "sqlstate", "matriarch_agent_", "Writable"].iter().all(|it| report.contains(it)));
    ensure!(!report.contains("private-") && !report.contains(&password), "the report gives text away");
    Ok(())
}

async fn restart_and_reclone(world: &E2eWorld, cluster: &Cluster, user: &PluginUser) -> Result<()> {
    cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    let pods = world.api::<Pod>(&cluster.namespace);
    let first = pods.get("pg-0").await?.uid();
    user.expect_words(0, "restart", "all pods of pg are replaced").await?;
    ensure!(pods.get("pg-0").await?.uid() != first, "restart has ended before the pods were replaced");

    let seen = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    let (leader, standby) =
        (&seen.leader_pod()?.name, &seen.standbys().next().context("there is no standby")?.name);
    let claims = world.api::<PersistentVolumeClaim>(&cluster.namespace);
    let claim = async || anyhow::Ok(claims.get(&names::data_claim(leader)).await?.uid());
    let before = claim().await?;
    user.expect_words(1, &format!("reclone {leader} --yes"), "refused").await?;
    user.expect(0, &["switchover", "--to", standby]).await?;
    user.expect_words(1, &format!("reclone {leader}"), "pass --yes").await?;
    ensure!(claim().await? == before);

    // This is the very request that was refused. Ctrl-C must not take it back.
    let mut reclone = user.start(&["reclone", leader, "--yes"])?;
    reclone.wait_for("\n").await?;
    ensure!(reclone.interrupt().await? == Some(130));
    reclone.wait_for("is not cancelled").await?;
    wait::until("the claim is replaced", HEAL_TIMEOUT, async || {
        wait::when(claim().await? != before, String::new)
    })
    .await?;
    // The operator reports the end a moment after the member is ready, and until then the plugin refuses another.
    wait::until("the reclone is done", HEAL_TIMEOUT, async || {
        let seen = cluster.snapshot(world).await?;
        let status = seen.cluster.as_ref().and_then(Reclone::status);
        wait::when(status.is_some_and(|it| it.state == RequestState::Done), || format!("{status:?}"))
    })
    .await?;
    cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    let before = claim().await?;
    user.expect_words(0, &format!("reclone {leader} --yes"), "has a new copy").await?;
    ensure!(claim().await? != before, "reclone has ended before the claim was replaced");
    Ok(())
}

/// Fails if `shadow … until` ends before the shadow shows that moment, or claims to have gone back.
pub(crate) async fn steer_shadow(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("plugin-shadow").await?;
    let change =
        json!({"spec": {"instances": 1, "pools": [{"name": "late", "role": "delayed", "delay": "1h"}]}});
    let cluster = Cluster::minimal(world, &namespace, &change).await?;
    let user = PluginUser::new(world, &namespace, "edit").await?;
    wait::until("the shadow is ready", FORM_TIMEOUT, async || {
        Ok(Ok(user.expect_words(0, "status", "shadow").await?))
    })
    .await?;
    user.expect_words(1, "switchover", "has no standby that could take over").await?;
    cluster.patch(world, &json!({"spec": {"paused": true}})).await?;
    for command in ["restart", "stop", "shadow late hold"] {
        user.expect_words(1, command, "is paused, so nothing was changed").await?;
    }
    cluster.patch(world, &json!({"spec": {"paused": false}})).await?;
    let early = leader_time(world, &cluster).await?;
    sql(world, &cluster, "CREATE TABLE kept AS SELECT 42").await?;
    let moment = sql(world, &cluster, "SELECT clock_timestamp()").await?;
    sql(world, &cluster, "DROP TABLE kept").await?;

    user.expect_words(1, "shadow lat hold", "choose one of late").await?;
    user.expect_words(0, "shadow late hold", "pg--late-0 is held at").await?;
    user.expect(0, &["shadow", "late", "until", &moment]).await?;
    ensure!(crate::steps::sql_on(world, &cluster, "pg--late-0", "TABLE kept").await? == "42");
    user.expect_words(1, &format!("shadow late until {early}"), "cannot go back").await?;
    user.expect_words(0, "status", "held").await?;
    user.expect_words(0, "shadow late resume", "follows the primary again").await?;
    world.remove_namespace(&namespace).await
}
