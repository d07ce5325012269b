//! Creates the objects of benchmarked systems that have no operator.

use anyhow::{Context, Result};
use api::names;
use jiff::Timestamp;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, PostParams};
use pki::{Authority, Leaf};
use serde::Deserialize as _;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::world::E2eWorld;

pub(super) fn manifests(yaml: &str) -> Result<Vec<Value>> {
    serde_yaml::Deserializer::from_str(yaml)
        .map(|document| Value::deserialize(document).context("read the manifests"))
        .collect()
}

/// Builds two Secrets:
/// - The servers' passwords, and a certificate that is valid for every host name that clients use.
/// - The application's credentials, in the same format as Matriarch's application Secret.
pub(super) fn secrets(cluster: &Cluster) -> Result<[Value; 2]> {
    let password = || format!("{:032x}", rand::random::<u128>());
    let now = Timestamp::now();
    let authority = Authority::create(&cluster.name, now).context("make an authority")?;
    let hosts = vec![cluster.write_host(), cluster.read_host(), cluster.member_host("*")];
    let issued = authority.issue(&Leaf::server(hosts), now).context("make a certificate")?;
    let app = password();
    let uri = format!(
        "postgresql://app:{app}@{}:5432/app?sslmode=require&connect_timeout=2\
         &keepalives=1&keepalives_idle=2&keepalives_interval=1&keepalives_count=3&tcp_user_timeout=2500",
        cluster.write_host()
    );
    let secret = |name: &str, data: Value| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data});
    Ok([
        secret(
            &cluster.name,
            json!({
                "superuser-password": password(), "replication-password": password(),
                "tls.crt": issued.certificate_pem(), "tls.key": issued.key_pem(),
            }),
        ),
        secret(
            &names::app_secret(&cluster.name),
            json!({"libpq-uri": uri, "password": app, "ca.crt": authority.certificate_pem()}),
        ),
    ])
}

pub(super) async fn create_one(world: &E2eWorld, namespace: &str, object: Value) -> Result<()> {
    let object: DynamicObject = serde_json::from_value(object).context("read an object")?;
    let types = object.types.as_ref().context("an object without a kind")?;
    let kind = GroupVersionKind::try_from(types).context("read an object's kind")?;
    let api: Api<DynamicObject> =
        Api::namespaced_with(world.client.clone(), namespace, &ApiResource::from_gvk(&kind));
    api.create(&PostParams::default(), &object).await.with_context(|| {
        format!("create {} {}", kind.kind, object.metadata.name.as_deref().unwrap_or("-"))
    })?;
    Ok(())
}
