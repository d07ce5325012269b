//! The API server demands `durability.whenShort` exactly where the loss of one standby would stop writes.

use kube::api::{Patch, PatchParams};
use serde_json::json;

use crate::fixtures::{assert_refused, minimal_spec};
use crate::world::{self, OperatorWorld};

const CHOICE: &str = "`durability: {whenShort: continue}`";

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_cluster_that_needs_every_standby_must_state_when_short() {
    let world = OperatorWorld::new("when-short").await;
    assert_eq!(world.create("pg", minimal_spec()).await.spec.durability.when_short, None);
    let pool = |role| json!([{"name": "a", "role": role}]);
    for edit in [
        json!({"instances": 2}),
        json!({"instances": 2, "durability": null}),
        json!({"instances": 1, "pools": pool("spare")}),
        json!({"instances": 2, "pools": pool("reporting")}),
        json!({"durability": {"acks": 2}}),
    ] {
        assert_refused(&world, edit, CHOICE).await;
    }
    for edit in [
        json!({"instances": 2, "pools": pool("spare")}),
        json!({"instances": 0}),
        json!({"instances": 1, "pools": null}),
        json!({"instances": 2, "durability": {"mode": "async"}}),
        json!({"durability": {"mode": "quorum", "whenShort": "block"}}),
        json!({"durability": {"whenShort": "continue"}}),
    ] {
        world.edit("pg", edit).await;
    }
    let removal = json!({"durability": {"whenShort": null}});
    assert_refused(&world, removal.clone(), CHOICE).await;
    world.edit("pg", json!({"instances": 3})).await;
    assert_eq!(world.edit("pg", removal).await.spec.durability.when_short, None);

    let clusters = world.dynamic(&world::CLUSTER);
    let scale = async |replicas: u32| {
        let patch = Patch::Merge(json!({"spec": {"replicas": replicas}}));
        clusters.patch_scale("pg", &PatchParams::default(), &patch).await.map(drop)
    };
    let refusal = scale(2).await.unwrap_err().to_string();
    assert!(refusal.contains(CHOICE), "{refusal}");
    for replicas in [1, 3, 0, 3] {
        scale(replicas).await.unwrap();
    }
}
