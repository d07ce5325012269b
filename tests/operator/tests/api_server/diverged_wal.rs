//! The operator remembers a member's diverged WAL while that member cannot report it.

use std::time::Duration;

use serde_json::{Value, json};

use crate::fixtures::{settled_cluster, spec_with_instances};
use crate::wait;
use crate::world::{CLAIM, CLUSTER};

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn the_note_on_a_claim_stays_until_its_member_reports_none() {
    let (world, operator, agents) = settled_cluster("diverged-wal", spec_with_instances(2), 500).await;
    drop(agents);
    // Only a claim that has a volume can hold WAL, and nothing provisions one here.
    world.merge(&CLAIM, "pgdata-pg-1", &json!({"spec": {"volumeName": "kept"}})).await;
    let report = async |member: Value| {
        world.merge_status(&CLUSTER, "pg", &json!({"members": [member]})).await.unwrap();
    };
    let expect_note = async |is_wanted: bool| {
        let claim = world.get(&CLAIM, "pgdata-pg-1").await.unwrap();
        let is_noted = claim["metadata"]["annotations"]["matriarch.dev/diverged-wal"].is_string();
        if is_noted == is_wanted { Ok(()) } else { Err(is_noted) }
    };
    report(json!({"name": "pg-1", "divergedWal": [{"path": "kept", "bytes": 1}]})).await;
    wait::until("the note", async || expect_note(true).await).await;

    report(json!({"name": "pg-1", "problemCode": api::ProblemCode::NotHeard})).await;
    world.wait_for_condition("pg", "DivergedMember", "True", &["last report"]).await;
    operator.wait_until_quiet(Duration::from_millis(500)).await;
    expect_note(true).await.unwrap();

    report(json!({"name": "pg-1", "pendingRestart": false})).await;
    wait::until("the end of the note", async || expect_note(false).await).await;
    world.wait_for_condition("pg", "DivergedMember", "False", &[]).await;
}
