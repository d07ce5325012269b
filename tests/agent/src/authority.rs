//! Tests that a member recovers by itself if the certificate authority was replaced while the member was
//! down. Also tests that no private key is stored on a data volume.
//!
//! Fails if an agent keeps using its old certificates, if the server does not reload new ones, or if a key is
//! copied beside PGDATA.

use api::names;
use serde_json::json;

use crate::objects;
use crate::test_cluster::{TestCluster, until};

pub(crate) async fn scenario(cluster: &TestCluster) -> anyhow::Result<()> {
    cluster.change_settings(&json!({"failover": {"detectionMs": 2000}}));
    cluster.start_both().await?;

    cluster.member("pg-1").kill();
    cluster.wait_for_roles("a leader alone", "pg-0", None).await?;
    // Replace the certificate authority in one step, so that the old and the new one are never both trusted.
    objects::put_certificates(&cluster.api);
    for kind in ["server", "client", "peer"] {
        until("the leader's new certificates", || has_current_certificate(cluster, "pg-0", kind)).await?;
    }
    // The stopped member still has its old certificates, and starts with them.
    anyhow::ensure!(
        has_current_certificate(cluster, "pg-1", "peer").is_err(),
        "the member that was away knows the new authority"
    );
    cluster.member("pg-1").start();
    cluster.wait_for_roles("the standby's return", "pg-0", Some("pg-1")).await?;

    for member in &cluster.members {
        for entry in std::fs::read_dir(member.layout.volume().join("matriarch/kept"))? {
            let path = entry?.path();
            let text = std::fs::read_to_string(&path)?;
            anyhow::ensure!(!text.contains("PRIVATE KEY"), "a private key is in {}", path.display());
        }
    }
    Ok(())
}

/// Checks that the member has installed the certificate that is now in the Secret.
fn has_current_certificate(cluster: &TestCluster, member: &str, kind: &str) -> Result<(), String> {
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
