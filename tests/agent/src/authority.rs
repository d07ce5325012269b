//! A member that was down while the certificate authority was replaced recovers by itself, and no private key is on a
//! data volume.
//!
//! Fails if an agent keeps using its old certificates, if the server does not reload new ones, or if a key is copied
//! beside PGDATA.

use std::path::Path;

use api::names;
use serde_json::json;

use crate::corrections::{change, until};
use crate::objects;
use crate::passwords::leads;
use crate::test_cluster::TestCluster;

/// The network of this cluster on the loopback.
const NETWORK: u8 = 223;

/// Runs this cluster; returns whether it succeeded.
pub(crate) async fn run(binaries: &Path, major: u16) -> bool {
    let cluster = TestCluster::new(NETWORK, binaries, major).await;
    let outcome = scenario(&cluster).await;
    cluster.report("authority", "replaced without a member that was away", &outcome)
}

async fn scenario(cluster: &TestCluster) -> anyhow::Result<()> {
    change(cluster, &json!({"failover": {"detectionMs": 2000}}));
    cluster.member("pg-0").start();
    until("the first leader", || leads(cluster, "pg-0", None)).await?;
    cluster.member("pg-1").start();
    until("its standby", || leads(cluster, "pg-0", Some("pg-1"))).await?;

    cluster.member("pg-1").kill();
    until("a leader alone", || leads(cluster, "pg-0", None)).await?;
    // The other members switch to the new authority at once, without a period of trusting both.
    objects::put_certificates(&cluster.api);
    for kind in ["server", "client", "peer"] {
        until("the leader's new certificates", || shows(cluster, "pg-0", kind)).await?;
    }
    // The member starts with the certificates that it kept.
    anyhow::ensure!(
        shows(cluster, "pg-1", "peer").is_err(),
        "the member that was away knows the new authority"
    );
    cluster.member("pg-1").start();
    until("the standby's return", || leads(cluster, "pg-0", Some("pg-1"))).await?;

    for member in &cluster.members {
        for entry in std::fs::read_dir(member.layout.volume().join("matriarch/kept"))? {
            let path = entry?.path();
            let text = std::fs::read_to_string(&path)?;
            anyhow::ensure!(!text.contains("PRIVATE KEY"), "a private key is in {}", path.display());
        }
    }
    Ok(())
}

/// Whether a member has the content of this Secret.
fn shows(cluster: &TestCluster, member: &str, kind: &str) -> Result<(), String> {
    let secret = match kind {
        "server" => names::server_secret(objects::CLUSTER),
        "client" => names::client_secret(objects::CLUSTER),
        _ => names::peer_secret(objects::CLUSTER),
    };
    let secret = cluster.api.get("secrets", &secret).ok_or("no Secret")?;
    let secret: k8s_openapi::api::core::v1::Secret =
        serde_json::from_value(secret).map_err(|error| error.to_string())?;
    let wanted = secret.data.and_then(|mut data| data.remove("tls.crt")).ok_or("an empty Secret")?;
    let kept = cluster.member(member).tls().join(format!("{kind}.json"));
    let kept = std::fs::read(kept).map_err(|error| error.to_string())?;
    let kept: serde_json::Value = serde_json::from_slice(&kept).map_err(|error| error.to_string())?;
    let same = kept["certificate"].as_str().is_some_and(|kept| kept.as_bytes() == wanted.0);
    if same { Ok(()) } else { Err(format!("{member} keeps another certificate for {kind}")) }
}
