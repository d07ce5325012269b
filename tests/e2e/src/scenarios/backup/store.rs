//! The object stores of a scenario: each is a pod with an empty bucket, a Service and a Secret of the same name.

use anyhow::{Context, Result};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use crate::cluster::{FORM, merge};
use crate::steps::set_secret;
use crate::wait;
use crate::world::World;

/// The S3 server.
const STORE: &str = "s3";
/// Its access key and secret key.
pub(super) const CREDENTIALS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "matriarch"), ("AWS_SECRET_ACCESS_KEY", "only-for-tests")];
/// The Secret with the key of the backups.
pub(super) const KEY: &str = "backup-key";

/// `spec.backup` with the S3 server.
pub(super) fn backup() -> Value {
    json!({"repositories": [s3()]})
}

/// A repository on the S3 server.
pub(super) fn s3() -> Value {
    json!({
        "name": "main",
        "encryptionSecret": KEY,
        "s3": {
            "bucket": "backups", "endpoint": format!("{STORE}:7070"), "prefix": "clusters", "pathStyle": true,
            "credentialsSecret": STORE, "caSecret": STORE,
        },
    })
}

/// The node of the store.
pub(super) async fn node(world: &World, namespace: &str) -> Result<String> {
    let pod = world.api::<Pod>(namespace).get(STORE).await.context("look for the store")?;
    pod.spec.and_then(|spec| spec.node_name).context("the store has no node")
}

/// Makes the store unreachable by its name, or reachable again.
pub(super) async fn set_reachable(world: &World, namespace: &str, reachable: bool) -> Result<()> {
    let selector = if reachable { STORE } else { "nothing" };
    let patch = json!({"spec": {"selector": {"app": selector}}});
    let services = world.api::<Service>(namespace);
    let patched = services.patch(STORE, &PatchParams::default(), &Patch::Merge(patch)).await;
    patched.context("change the Service of the store").map(drop)
}

/// Starts the S3 server, and makes the Secrets for its clients. Returns the certificate of its authority.
pub(super) async fn start(world: &World, namespace: &str) -> Result<String> {
    set_secret(world, namespace, KEY, &json!({"passphrase": "also-only-for-tests"})).await?;
    let [(_, access), (_, secret)] = CREDENTIALS;
    let container = json!({
        "args": ["--quiet", "--port", ":7070", "--cert", "/tls/tls.crt", "--key", "/tls/tls.key", "posix", "/data"],
        "env": [{"name": "ROOT_ACCESS_KEY", "value": access}, {"name": "ROOT_SECRET_KEY", "value": secret}],
    });
    start_server(world, namespace, STORE, CREDENTIALS.into_iter().collect(), container).await
}

/// Starts the image of this name, and waits until it listens on port 7070. Its Secret gets `secret` and a new
/// certificate, and is mounted as `/tls`. Returns the certificate of the authority.
pub(super) async fn start_server(
    world: &World,
    namespace: &str,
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
        // The S3 server takes each directory below /data for a bucket.
        "volumeMounts": [
            {"name": "data", "mountPath": "/data"},
            {"name": "bucket", "mountPath": "/data/backups"},
            {"name": "tls", "mountPath": "/tls", "readOnly": true},
        ],
    });
    merge(&mut container, &common);
    let pod: Pod = serde_json::from_value(json!({
        "metadata": {"name": name, "labels": {"app": name}},
        "spec": {
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "securityContext": {
                "runAsNonRoot": true, "runAsUser": 999, "runAsGroup": 999, "fsGroup": 999,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "containers": [container],
            "volumes": [
                {"name": "data", "emptyDir": {}}, {"name": "bucket", "emptyDir": {}},
                {"name": "tls", "secret": {"secretName": name}},
            ],
        },
    }))?;
    let pods = world.api::<Pod>(namespace);
    let listens = async || {
        // A new namespace refuses pods until it has its ServiceAccount.
        let pod = match pods.get_opt(name).await? {
            Some(pod) => pod,
            None => pods.create(&PostParams::default(), &pod).await?,
        };
        let containers = pod.status.unwrap_or_default().container_statuses.unwrap_or_default();
        wait::when(containers.iter().any(|it| it.ready), || format!("{containers:?}"))
    };
    Box::pin(wait::until(&format!("the store {name} listens"), FORM, listens)).await?;
    Ok(authority.certificate_pem().to_owned())
}
