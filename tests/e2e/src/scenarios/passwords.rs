//! Pastes the blocks about the superuser and passwords from `docs/access.md` and `docs/operations.md`.

use anyhow::{Context, Result, ensure};
use api::names;
use k8s_openapi::api::core::v1::Secret;
use serde_json::json;

use super::failover::switch_over;
use crate::cluster::{Cluster, FORM_TIMEOUT, HANG_LIMIT};
use crate::steps::connect_verified;
use crate::wait;
use crate::walkthrough::ManualWalkthrough;
use crate::world::E2eWorld;

const PAGES: [&str; 2] =
    [include_str!("../../../../docs/access.md"), include_str!("../../../../docs/operations.md")];
const CHOSEN: &str = "chosen-by-the-reader";

/// Fails if the superuser's psql reaches a standby, or if a block leaves another password than it promises.
pub(crate) async fn follow_manual(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("passwords-manual").await?;
    let cluster = Cluster::minimal(
        world,
        &namespace,
        &json!({"spec": {"instances": 2, "durability": {"whenShort": "block"}}}),
    )
    .await?;
    cluster.wait_until_whole(world, 2, FORM_TIMEOUT).await?;
    if cluster.leader(world).await? == names::pod(&cluster.name, 0) {
        switch_over(world, &cluster, None).await?;
    }
    let mut manual = ManualWalkthrough::new(world, &PAGES).await?;
    let typed = r#"exec <<< "SELECT 'standby: ' || pg_is_in_recovery();""#;
    let answer = manual.run_after(typed, &namespace, "psql -U postgres").await?;
    ensure!(answer.contains("standby: false"), "psql has not reached the leader: {answer}");

    manual.run_after(&format!("echo {CHOSEN} > new-password"), &namespace, "cat new-password").await?;
    ensure!(working_password(world, &cluster).await? == CHOSEN, "the chosen password was replaced");
    manual.run(&namespace, "delete secret pg-app").await?;
    ensure!(working_password(world, &cluster).await? != CHOSEN, "no random password was made");
    world.remove_namespace(&namespace).await
}

/// Waits until the application's Secret logs in, and returns its password.
async fn working_password(world: &E2eWorld, cluster: &Cluster) -> Result<String> {
    let host = format!("host={}", cluster.write_host());
    let login = async || connect_verified(world, cluster, &host).await.map(Ok);
    wait::until("the Secret logs in", HANG_LIMIT, login).await?;
    let secret = world.api::<Secret>(&cluster.namespace).get(&names::app_secret(&cluster.name)).await?;
    let password = secret.data.unwrap_or_default().remove("password").context("there is no password")?;
    Ok(String::from_utf8(password.0)?)
}
