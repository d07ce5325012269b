//! Tests that clients can reach the cluster at every address and supported name, and verify its certificate.

use anyhow::{Context, Result};
use api::health::Kind;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Service};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::faults::{Fault, exec};
use crate::scenarios::failover::{run_fault_on, wait_for_next_epoch};
use crate::steps::{connect_verified, expect_condition, set_secret, sql};
use crate::wait;
use crate::world::E2eWorld;

/// Connects to every address of both Services. Detects a listener or EndpointSlice that covers only one IP
/// family, and a server certificate whose host names lack the DNS domain of the Kubernetes cluster.
pub(crate) async fn reach_services(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    cluster.patch(world, &json!({"spec": {"services": {"ipFamilyPolicy": "PreferDualStack"}}})).await?;
    expect_condition(world, &cluster, Kind::SpecValid, "True", "").await?;
    reach_each_address(world, &cluster).await?;
    run_fault_on(world, &cluster, Fault::Delete, 3).await?;
    reach_each_address(world, &cluster).await?;

    // Forward the port as `kubectl port-forward` does, and send PostgreSQL's SSLRequest.
    let leader = cluster.snapshot(world).await?.leader_pod()?.name.clone();
    let mut forwarded = world.api::<Pod>(&cluster.namespace).portforward(&leader, &[5432]).await?;
    let mut stream = forwarded.take_stream(5432).context("no stream")?;
    stream.write_all(&[0, 0, 0, 8, 4, 210, 22, 47]).await?;
    anyhow::ensure!(stream.read_u8().await? == b'S', "PostgreSQL offers no TLS on a forwarded port");
    cluster.patch(world, &json!({"spec": {"services": {"ipFamilyPolicy": "SingleStack"}}})).await
}

async fn reach_each_address(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    let own_name = exec(world, &cluster.namespace, "pg-0", &["hostname", "--fqdn"]).await?;
    let domain = own_name.trim().strip_prefix("pg-0.pg-pods.").context("the pod has no domain")?;
    for (name, is_standby) in [(&cluster.write_service, false), (&cluster.read_service, true)] {
        let service = world.api::<Service>(&cluster.namespace).get(name).await?;
        for address in service.spec.and_then(|spec| spec.cluster_ips).context("the Service has no address")? {
            let options = format!("host={name}.{domain} hostaddr={address}");
            wait_for_role(world, cluster, &options, is_standby).await?;
            world.say(options);
        }
    }
    Ok(())
}

async fn wait_for_role(world: &E2eWorld, cluster: &Cluster, options: &str, is_standby: bool) -> Result<()> {
    let connect = async || {
        let has_role = connect_verified(world, cluster, options).await? == is_standby;
        wait::when(has_role, || "the other role".to_owned())
    };
    wait::until(options, HEAL_TIMEOUT, connect).await
}

/// Uses a server certificate that resembles one from a public CA. The certificate contains no member's host
/// name, and its root certificate is in a separate Secret.
pub(crate) async fn use_foreign_certificate(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("tls").await?;
    let tls = json!({"secret": {"name": "mine"}, "caSecret": {"name": "root"}});
    let change = json!({"spec": {"instances": 2, "durability": {"whenShort": "block"}, "tls": tls}});
    let cluster = Cluster::minimal(world, &namespace, &change).await?;
    cluster.wait_until_whole(world, 2, FORM_TIMEOUT).await?;
    expect_condition(world, &cluster, Kind::CertificatesValid, "False", "there is no Secret").await?;
    let service = world.api::<Service>(&namespace).get(&cluster.write_service).await?;
    let address = service.spec.and_then(|spec| spec.cluster_ip).context("the Service has no address")?;

    // Each round installs a new certificate and root. The first round also adds a member, to test cloning.
    for (name, host) in [("db.example.test", "db.example.test"), ("*.other.test", "db.other.test")] {
        let authority = pki::Authority::create(host, Timestamp::now())?;
        let issued = authority.issue(&pki::Leaf::server(vec![name.to_owned()]), Timestamp::now())?;
        set_secret(world, &namespace, "root", &json!({"ca.crt": authority.certificate_pem()})).await?;
        let pair = json!({"tls.crt": issued.certificate_pem(), "tls.key": issued.key_pem()});
        set_secret(world, &namespace, "mine", &pair).await?;
        cluster.patch(world, &json!({"spec": {"instances": 3}})).await?;
        wait_for_role(world, &cluster, &format!("host={host} hostaddr={address}"), false).await?;
        let before = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
        Fault::Postmaster.inject(world, &cluster, before.leader_pod()?).await?;
        wait_for_next_epoch(world, &cluster, &before).await?;
        cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
        sql(world, &cluster, "SELECT pg_logical_emit_message(true, '', '')").await?;
    }
    cluster.patch(world, &json!({"spec": {"tls": null}})).await?;
    wait_for_role(world, &cluster, &format!("host={}", cluster.write_host()), false).await?;
    run_fault_on(world, &cluster, Fault::Delete, 3).await?;
    world.remove_namespace(&namespace).await
}
