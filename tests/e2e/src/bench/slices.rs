//! Imitates a busy Kubernetes cluster by continuously changing an unrelated EndpointSlice.
//!
//! kube-proxy applies changes at most once a second. So the unrelated changes can delay the update of the
//! write Service after a failover (K4).

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{Api, PostParams};
use serde_json::json;

use crate::world::{E2eWorld, merge_patch};

const CHANGE_INTERVAL: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const NAME: &str = "elsewhere";

/// Creates a Service and its EndpointSlice in a new namespace, and returns the namespace's name.
pub(crate) async fn create(world: &E2eWorld) -> Result<String> {
    let namespace = world.namespace("slices").await?;
    let ports = json!([{"name": "any", "port": 5432, "protocol": "TCP"}]);
    let service: Service =
        serde_json::from_value(json!({"metadata": {"name": NAME}, "spec": {"ports": ports}}))?;
    let slice: EndpointSlice = serde_json::from_value(json!({
        "metadata": {"name": NAME, "labels": {"kubernetes.io/service-name": NAME}},
        "addressType": "IPv4", "ports": ports, "endpoints": endpoints(0),
    }))?;
    world.api(&namespace).create(&PostParams::default(), &service).await.context("make a Service")?;
    world.api(&namespace).create(&PostParams::default(), &slice).await.context("make a slice")?;
    Ok(namespace)
}

/// Changes the slice until the future is dropped. Ignores errors, because a fault may stop the API server.
pub(crate) async fn keep_changing(world: &E2eWorld, namespace: &str) -> Infallible {
    let api: Api<EndpointSlice> = world.api(namespace);
    for round in 1..=u64::MAX {
        let change = json!({"endpoints": endpoints(round)});
        let _ = tokio::time::timeout(CALL_TIMEOUT, merge_patch(&api, NAME, &change)).await;
        tokio::time::sleep(CHANGE_INTERVAL).await;
    }
    std::future::pending().await
}

/// Alternates between two unused addresses, so that kube-proxy must change its rules every time.
fn endpoints(round: u64) -> serde_json::Value {
    json!([{"addresses": [format!("192.0.2.{}", 1 + round % 2)], "conditions": {"ready": true}}])
}
