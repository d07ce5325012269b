//! A copy of a namespace, as Velero makes it, must not lead its applications to the original unnoticed.

use serde_json::json;

use crate::adoption::wait_for_warning;
use crate::fixtures::{settled_cluster, spec_with_instances};
use crate::wait;
use crate::world::{SECRET, SLICE};

const EXCLUDED: &str = "velero.io/exclude-from-backup";

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn new_and_existing_slices_are_left_out_of_a_copy() {
    let spec = json!({"storage": {"size": "1Gi"}, "instances": 1, "proxy": {}});
    let (world, _operator, _agents) = settled_cluster("copied-slices", spec, 500).await;
    for name in ["pg-pgwrite-ipv4", "pg-pgread-ipv4", "pg-pgproxy-ipv4", "pg-pgproxy-read-ipv4"] {
        let is_excluded =
            async || world.get(&SLICE, name).await.unwrap()["metadata"]["labels"][EXCLUDED] == "true";
        assert!(is_excluded().await, "{name}");
        world.merge(&SLICE, name, &json!({"metadata": {"labels": {EXCLUDED: null}}})).await;
        wait::until("the label", async || if is_excluded().await { Ok(()) } else { Err(name) }).await;
    }
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_secret_that_led_to_another_namespace_gets_a_warning() {
    let (world, _operator, _agents) = settled_cluster("copied-secret", spec_with_instances(1), 500).await;
    world.merge(&SECRET, "pg-app", &json!({"stringData": {"host": "pg-pgwrite.original.svc"}})).await;
    wait_for_warning(&world, "SecretCopied").await;
}
