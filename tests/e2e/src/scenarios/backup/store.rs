//! Starts object stores for the backup scenarios. Each is a pod with an empty bucket, plus a Service and a
//! Secret of the same name.

use anyhow::{Context, Result};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use crate::cluster::{FORM_TIMEOUT, merge};
use crate::steps::{restricted_pod_spec, set_secret};
use crate::wait;
use crate::world::E2eWorld;

const S3_SERVER: &str = "s3";
pub(crate) const CREDENTIALS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "matriarch"), ("AWS_SECRET_ACCESS_KEY", "only-for-tests")];
/// The name of the Secret with the encryption key of the backups.
pub(crate) const KEY: &str = "backup-key";

pub(crate) fn backup() -> Value {
    json!({"repositories": [s3()]})
}

pub(crate) fn s3() -> Value {
    json!({
        "name": "main",
        "encryptionSecret": KEY,
        "s3": {
            "bucket": "backups", "endpoint": format!("{S3_SERVER}:7070"), "prefix": "clusters",
            "pathStyle": true, "credentialsSecret": S3_SERVER, "caSecret": S3_SERVER,
        },
    })
}

pub(crate) async fn node(world: &E2eWorld, namespace: &str) -> Result<String> {
    let pod = world.api::<Pod>(namespace).get(S3_SERVER).await.context("look for the store")?;
    pod.spec.and_then(|spec| spec.node_name).context("the store has no node")
}

pub(crate) async fn set_reachable(world: &E2eWorld, namespace: &str, reachable: bool) -> Result<()> {
    let selector = if reachable { S3_SERVER } else { "nothing" };
    let patch = json!({"spec": {"selector": {"app": selector}}});
    let services = world.api::<Service>(namespace);
    let patched = services.patch(S3_SERVER, &PatchParams::default(), &Patch::Merge(patch)).await;
    patched.context("change the Service of the store").map(drop)
}

/// Starts the S3 server, and creates the Secrets for its clients. Returns the server's CA certificate.
pub(crate) async fn start(world: &E2eWorld, namespace: &str) -> Result<String> {
    start_on(world, namespace, None).await
}

/// Like [`start`], on a chosen node.
pub(crate) async fn start_on(world: &E2eWorld, namespace: &str, node: Option<&str>) -> Result<String> {
    set_secret(world, namespace, KEY, &json!({"passphrase": "also-only-for-tests"})).await?;
    let [(_, access), (_, secret)] = CREDENTIALS;
    let container = json!({
        "args": ["--quiet", "--port", ":7070", "--cert", "/tls/tls.crt", "--key", "/tls/tls.key", "posix", "/data"],
        "env": [{"name": "ROOT_ACCESS_KEY", "value": access}, {"name": "ROOT_SECRET_KEY", "value": secret}],
    });
    start_server_on(world, namespace, node, S3_SERVER, CREDENTIALS.into_iter().collect(), container).await
}

/// Starts a pod with the image `rig.test/<name>`, and waits until it listens on port 7070. The pod mounts a
/// Secret at `/tls`, which holds the entries of `secret` and a new certificate. Returns the CA certificate.
pub(crate) async fn start_server(
    world: &E2eWorld,
    namespace: &str,
    name: &str,
    secret: Value,
    container: Value,
) -> Result<String> {
    start_server_on(world, namespace, None, name, secret, container).await
}

async fn start_server_on(
    world: &E2eWorld,
    namespace: &str,
    node: Option<&str>,
    name: &str,
    mut secret: Value,
    mut container: Value,
) -> Result<String> {
    let now = Timestamp::now();
    let authority = pki::Authority::create(name, now)?;
    let hosts = vec![name.to_owned(), format!("{name}.{namespace}.svc"), "localhost".to_owned()];
    let server = authority.issue(&pki::Leaf::server(hosts), now)?;
    let tls = json!({
        "ca.crt": authority.certificate_pem(), "tls.crt": server.certificate_pem(), "tls.key": server.key_pem(),
    });
    merge(&mut secret, &tls);
    set_secret(world, namespace, name, &secret).await?;
    let service: Service = serde_json::from_value(json!({
        "metadata": {"name": name}, "spec": {"selector": {"app": name}, "ports": [{"port": 7070}]},
    }))?;
    world.api(namespace).create(&PostParams::default(), &service).await.context("create the Service")?;
    let common = json!({
        "name": name, "image": format!("rig.test/{name}:1"),
        "readinessProbe": {"tcpSocket": {"port": 7070}, "periodSeconds": 1, "failureThreshold": 60},
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
        // The S3 server treats each directory below /data as a bucket.
        "volumeMounts": [
            {"name": "data", "mountPath": "/data"},
            {"name": "bucket", "mountPath": "/data/backups"},
            {"name": "tls", "mountPath": "/tls", "readOnly": true},
        ],
    });
    merge(&mut container, &common);
    let pod: Pod = serde_json::from_value(json!({
        "metadata": {"name": name, "labels": {"app": name}},
        "spec": restricted_pod_spec(&json!({
            "nodeName": node,
            "containers": [container],
            "volumes": [
                {"name": "data", "emptyDir": {}}, {"name": "bucket", "emptyDir": {}},
                {"name": "tls", "secret": {"secretName": name}},
            ],
        })),
    }))?;
    let pods = world.api::<Pod>(namespace);
    pods.create(&PostParams::default(), &pod).await.with_context(|| format!("create the store {name}"))?;
    let listens = async || {
        let pod = pods.get(name).await?;
        let containers = pod.status.unwrap_or_default().container_statuses.unwrap_or_default();
        wait::when(containers.iter().any(|it| it.ready), || format!("{containers:?}"))
    };
    Box::pin(wait::until(&format!("the store {name} listens"), FORM_TIMEOUT, listens)).await?;
    Ok(authority.certificate_pem().to_owned())
}

/// Runs a command in the network namespace of the store's pod. What it changes there ends with the pod.
pub(crate) async fn run_beside(world: &E2eWorld, namespace: &str, command: &str) -> Result<()> {
    let pod = world.api::<Pod>(namespace).get(S3_SERVER).await?;
    let address = pod.status.and_then(|status| status.pod_ip).context("the store has no address")?;
    world.shell_beside(&node(world, namespace).await?, &address, command).await.map(drop)
}
