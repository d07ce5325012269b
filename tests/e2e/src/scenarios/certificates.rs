//! The certificate authority is replaced while clients write (K10).
//!
//! Fails if the clients' Secret never holds both authorities, or if the old authority is never removed. Also
//! fails if a login or a write fails, the leader changes or PostgreSQL restarts during the replacement.

use std::time::Duration;

use anyhow::{Result, ensure};
use api::health;
use api::names::{self, labels};
use serde_json::json;

use crate::client::{ClientOptions, ClientPod, ensure_none_failed};
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::faults::Fault;
use crate::judge;
use crate::scenarios::control::start_times;
use crate::scenarios::failover;
use crate::steps::read_secret;
use crate::wait;
use crate::world::{E2eWorld, now};

/// Replacing the authority is slow on purpose: clients get two minutes to load the new CA certificate.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(420);

/// Requests a new authority by annotating the cluster. A failover afterwards shows that the members trust
/// each other.
pub(crate) async fn authority_replaced(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    Box::pin(replace_authority(world, &cluster)).await
}

pub(super) async fn replace_authority(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    let instances = cluster.electable(world).await?;
    let before = cluster.wait_until_whole(world, instances, FORM_TIMEOUT).await?;
    let client =
        ClientPod::start(world, cluster, &ClientOptions { is_calm: true, ..ClientOptions::default() })
            .await?;
    let began = start_times(world, cluster, &client).await?;
    let old = authority(world, cluster).await?;
    let since = now();
    let request = format!("{}", world.next_number());
    cluster.patch(world, &json!({"metadata": {"annotations": {labels::ROTATE_CA: request}}})).await?;
    let mut both = false;
    let (new, took) =
        wait::timed("one new authority, and nobody trusts the old one", ROTATION_TIMEOUT, async || {
            let current = authority(world, cluster).await?;
            let trusted = trusted(world, cluster).await?;
            both |= certificates(&trusted) == 2;
            let seen = cluster.snapshot(world).await?;
            let condition = seen.condition(health::Kind::CertificatesValid);
            let valid = condition.is_some_and(|it| it.status == "True" && it.reason == health::Reason::Valid);
            let done = current != old && trusted.trim() == current.trim() && valid;
            Ok(if done {
                Ok(current)
            } else {
                Err(format!("{} trusted, {condition:?}", certificates(&trusted)))
            })
        })
        .await?;
    ensure!(both, "the clients' Secret never held both authorities");
    ensure!(certificates(&new) == 1, "the new authority is {} certificates", certificates(&new));
    world.say(format!("the authority was replaced within {:.0} s", took.as_secs_f64()));
    let after = judge::wait_for_one_primary(world, cluster, &client, instances, HEAL_TIMEOUT).await?;
    after.ensure_same_leader(&before)?;
    ensure!(start_times(world, cluster, &client).await? == began, "PostgreSQL was restarted");
    client.report_gap(world, "gap all the while", since, Duration::from_secs(1)).await?;
    let logs = client.summary(world, Some(since)).await?;
    ensure_none_failed(&logs)?;
    client.finish(world, cluster).await?;
    failover::run_fault_on(world, cluster, Fault::Postmaster, instances).await
}

/// Returns the certificate of the authority that currently signs.
async fn authority(world: &E2eWorld, cluster: &Cluster) -> Result<String> {
    read_secret(world, &cluster.namespace, &names::ca_secret(&cluster.name), "ca.crt").await
}

/// Returns the bundle of authorities that clients trust.
async fn trusted(world: &E2eWorld, cluster: &Cluster) -> Result<String> {
    read_secret(world, &cluster.namespace, &names::app_secret(&cluster.name), "ca.crt").await
}

fn certificates(pem: &str) -> usize {
    pem.matches("-----BEGIN CERTIFICATE-----").count()
}
