//! Runs every command of `docs/tutorial.md` unchanged, and checks what its text promises.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret};
use kube::ResourceExt;
use kube::api::{ListParams, LogParams};

use crate::cluster::HEAL_TIMEOUT;
use crate::faults::exec;
use crate::wait;
use crate::walkthrough::ManualWalkthrough;
use crate::world::E2eWorld;

const PAGE: &str = include_str!("../../../../../docs/tutorial.md");

pub(crate) async fn follow_tutorial(world: &E2eWorld) -> Result<()> {
    let home = world.namespace("tutorial").await?;
    let mut tutorial = ManualWalkthrough::new(world, &[PAGE]).await?;
    let first = master_in(&tutorial.run(&home, "condition=BackupHealthy").await?)?;
    tutorial.run(&home, "name: shop").await?;
    let before_failover = confirmed_orders(world, &home).await?;
    let second = master_in(&tutorial.run(&home, "role=master").await?)?;
    ensure!(first != second, "{first} is still the master");

    let before_mistake = confirmed_orders(world, &home).await?;
    ensure!(before_mistake.len() > before_failover.len(), "the shop has not gone on after the failover");
    tutorial.run(&home, "DROP TABLE").await?;
    tutorial.run(&home, "condition=Restored").await?;
    let before_copy = shop_log(world, &home).await?.matches("confirmed ").count();
    tutorial.run(&home, "pg_dump").await?;
    let query = ["psql", "--username=postgres", "--dbname=app", "-Atc", "SELECT id FROM orders"];
    let rows = exec(world, &home, &second, &query).await?;
    let lost: Vec<_> = before_mistake.iter().filter(|id| !rows.lines().any(|row| row == *id)).collect();
    ensure!(lost.is_empty(), "the confirmed orders {lost:?} are missing");
    let log = shop_log(world, &home).await?;
    ensure!(log.matches("confirmed ").count() > before_copy, "the shop has not gone on: {log}");

    tutorial.run(&home, "delete pvc").await?;
    ensure!(tutorial.unread.is_empty(), "no step runs these blocks: {:?}", tutorial.unread);
    let (claims, secrets) = (world.api::<PersistentVolumeClaim>(&home), world.api::<Secret>(&home));
    wait::until("the cleanup has left nothing", HEAL_TIMEOUT, async || {
        let all = ListParams::default();
        let mut left: Vec<_> = claims.list(&all).await?.iter().map(ResourceExt::name_any).collect();
        left.extend(secrets.list(&all).await?.iter().map(ResourceExt::name_any));
        Ok(if left.is_empty() { Ok(()) } else { Err(left.join(", ")) })
    })
    .await?;
    world.remove_namespace(&home).await
}

/// Finds the pod with the role `master` in the output of `kubectl get pods -L role`.
fn master_in(output: &str) -> Result<String> {
    let masters = output.lines().filter(|line| line.trim_end().ends_with(" master"));
    let names: Vec<_> = masters.filter_map(|line| line.split_whitespace().next()).collect();
    ensure!(names.len() == 1, "not exactly one master: {output}");
    Ok(names.concat())
}

async fn shop_log(world: &E2eWorld, namespace: &str) -> Result<String> {
    Ok(world.api::<Pod>(namespace).logs("shop", &LogParams::default()).await?)
}

async fn confirmed_orders(world: &E2eWorld, namespace: &str) -> Result<BTreeSet<String>> {
    let log = shop_log(world, namespace).await?;
    let orders: BTreeSet<_> =
        log.lines().filter_map(|line| line.strip_prefix("confirmed ")).map(str::to_owned).collect();
    ensure!(!orders.is_empty(), "the shop has confirmed no order: {log}");
    Ok(orders)
}
