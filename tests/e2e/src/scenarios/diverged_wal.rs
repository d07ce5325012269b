//! A leader crashes with WAL that its standby lacks: once without a commit in it, and once with one.

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::plugin::PluginUser;
use crate::steps::sql;
use crate::wait;
use crate::world::E2eWorld;

/// Fails if WAL without a commit stays, if WAL with one goes unasked, or if the plugin cannot discard it.
pub(crate) async fn only_commits_need_a_person(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("diverged").await?;
    let spec = json!({"spec": {"instances": 2, "durability": {"whenShort": "block"}, "storage": {"storageClass": "sized"},
        "postgres": {"parameters": {"autovacuum": "off"}}}});
    let cluster = Cluster::minimal(world, &namespace, &spec).await?;
    cluster.wait_until_whole(world, 2, FORM_TIMEOUT).await?;
    let user = PluginUser::new(world, &namespace, "edit").await?;
    user.sql(&[], "CREATE TABLE t (x int)").await?;

    let former = crash_after(world, &cluster, &user, "SELECT pg_sleep(0.5)").await?;
    user.expect_words(0, &format!("logs --tail=-1 --member {former}"), "without a commit was removed")
        .await?;
    user.expect_words(0, &format!("diverged-wal {former}"), "keeps no diverged WAL").await?;
    wait_for_status(&user, 0, "Healthy").await?;

    let show = format!("diverged-wal {}", crash_after(world, &cluster, &user, "COMMIT").await?);
    wait_for_status(&user, 3, "kubectl matriarch diverged-wal").await?;
    user.expect_words(1, &format!("{show} --discard"), "pass --yes").await?;
    world.say(user.expect_words(0, &show, "  1, from 20").await?);
    user.expect_words(0, &format!("{show} --discard --yes"), "pg_waldump").await?;
    user.expect_words(0, &show, "keeps no diverged WAL").await?;
    wait_for_status(&user, 0, "Healthy").await?;
    cluster.delete(world).await?;
    world.remove_namespace(&namespace).await
}

/// Kills the primary after a transaction that the standby does not receive. Returns the member, once it is back.
async fn crash_after(world: &E2eWorld, cluster: &Cluster, user: &PluginUser, last: &str) -> Result<String> {
    let leader = cluster.leader(world).await?;
    let sender = sql(world, cluster, "SELECT pid FROM pg_stat_replication").await?;
    let script = [
        &format!(r"\! kill -STOP {sender}"),
        "SET synchronous_commit = local; BEGIN; INSERT INTO t SELECT generate_series(1, 20000)",
        last,
        &format!(r"\! kill -KILL $(head -1 {}/postmaster.pid) {sender}", api::names::paths::PGDATA),
    ];
    let mut psql = user.command("kubectl");
    let output =
        psql.args(["matriarch", "psql", "--"]).args(script.map(|it| ["-c", it]).concat()).output().await?;
    wait::until("another member leads", HEAL_TIMEOUT, async || {
        ensure!(cluster.leader(world).await? != leader, "{leader} still leads after {output:?}");
        Ok(Ok(()))
    })
    .await?;
    cluster.wait_until_whole(world, 2, HEAL_TIMEOUT).await?;
    Ok(leader)
}

async fn wait_for_status(user: &PluginUser, code: i32, words: &str) -> Result<String> {
    wait::until(words, HEAL_TIMEOUT, async || Ok(Ok(user.expect_words(code, "status", words).await?))).await
}
