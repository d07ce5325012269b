//! Crashes the operator right after one of its writes, before the response arrives, and lets a new operator
//! continue. The final state must equal that of a run without a crash.
//!
//! Fails if a decision depends on the operator's in-memory state, if a repeated write is refused, or if the
//! record is created after the first volume.

use std::time::{Duration, Instant};

use api::names;
use futures::future::join_all;
use serde_json::{Value, json};

use crate::dump::{Dump, difference, dump};
use crate::fake_agents::FakeAgents;
use crate::operator_process::{TestOperator, defaults};
use crate::wait;
use crate::world::{self, OperatorWorld};

/// An upper bound for the operator's writes after one [`UserAction`].
const MAX_WRITES: usize = 80;
const CONCURRENT_RUNS: usize = 4;
/// The operator counts as settled after this long without a write.
const QUIET_TIME: Duration = Duration::from_millis(700);

/// A change that a user makes. The test crashes the operator while the operator carries out the change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UserAction {
    Create,
    ScaleUp,
    DeleteRetaining,
    DeleteAll,
    CreateAgain,
}

fn spec(policy: &str) -> Value {
    json!({"storage": {"size": "1Gi"}, "instances": 2, "durability": {"whenShort": "continue"}, "deletionPolicy": policy})
}

impl UserAction {
    /// Creates the state in which the action begins, without any crash.
    async fn prepare(self, world: &OperatorWorld) {
        if self == Self::Create {
            return;
        }
        let operator = TestOperator::start(world).await;
        world.create("pg", spec(if self == Self::DeleteAll { "Delete" } else { "Retain" })).await;
        world.wait_until_healthy("pg").await;
        operator.wait_until_quiet(QUIET_TIME).await;
        if self == Self::CreateAgain {
            world.delete(&world::CLUSTER, "pg").await;
            wait_until_all_gone(world).await;
        }
    }

    async fn perform(self, world: &OperatorWorld) {
        match self {
            Self::Create | Self::CreateAgain => drop(world.create("pg", spec("Retain")).await),
            Self::ScaleUp => drop(world.edit("pg", json!({"instances": 3})).await),
            Self::DeleteRetaining | Self::DeleteAll => world.delete(&world::CLUSTER, "pg").await,
        }
    }

    async fn wait_until_done(self, world: &OperatorWorld) {
        match self {
            Self::DeleteRetaining | Self::DeleteAll => wait_until_all_gone(world).await,
            _ => drop(world.wait_until_healthy("pg").await),
        }
    }
}

async fn wait_until_all_gone(world: &OperatorWorld) {
    wait::until("the end of the cluster", async || {
        let mut left = Vec::new();
        for kind in world::KINDS {
            for object in world.all(&kind).await {
                let metadata = &object["metadata"];
                let ours = metadata["labels"][names::labels::CLUSTER] == "pg" || kind == world::CLUSTER;
                // A deleted claim has no owner, and stays until Kubernetes has removed its finalizer.
                let goes = !metadata["ownerReferences"].is_null() || !metadata["deletionTimestamp"].is_null();
                if ours && (goes || kind == world::CLUSTER) {
                    left.push(format!("{} {}", kind.kind, metadata["name"]));
                }
            }
        }
        if left.is_empty() { Ok(()) } else { Err(left) }
    })
    .await;
}

/// Crashes the operator after `writes` writes, or never if `writes` is `None`. Returns the final state. If
/// the operator finished without a crash, also returns the list of its writes.
async fn run_with_crash(action: UserAction, writes: Option<usize>) -> (Dump, Option<Vec<String>>) {
    let world = OperatorWorld::new("crash").await;
    let _agents = FakeAgents::start(&world, "pg");
    action.prepare(&world).await;
    let began = Instant::now();
    let crashing = TestOperator::start_with(&world, defaults(), writes).await;
    action.perform(&world).await;
    let finished = async {
        action.wait_until_done(&world).await;
        crashing.wait_until_quiet(QUIET_TIME).await;
    };
    let undisturbed = tokio::select! {
        () = crashing.wait_for_crash() => None,
        () = finished => Some(crashing.traffic.since(began)),
    };
    crashing.kill();
    if undisturbed.is_some() {
        return (dump(&world).await, undisturbed);
    }
    let other = TestOperator::start(&world).await;
    action.wait_until_done(&world).await;
    other.wait_until_quiet(QUIET_TIME).await;
    (dump(&world).await, None)
}

/// Crashes after half of the writes, or with `MATRIARCH_EVERY_STEP` after each in turn.
async fn crash_at_writes(action: UserAction) {
    let (wanted, all_writes) = run_with_crash(action, None).await;
    let all_writes = all_writes.expect("the operator has not crashed");
    println!("{action:?}: {} writes: {all_writes:#?}", all_writes.len());
    let ends_undisturbed = async |writes: usize| {
        let (end, undisturbed) = run_with_crash(action, Some(writes)).await;
        let differs = difference(&wanted, &end);
        let after = all_writes.get(writes - 1).cloned().unwrap_or_default();
        assert!(differs.is_empty(), "{action:?}, killed after write {writes} (about {after}):\n{differs}");
        undisturbed.is_some()
    };
    if std::env::var_os("MATRIARCH_EVERY_STEP").is_none() {
        // The number of writes varies, so the chosen one may not come.
        for writes in (1..=all_writes.len().div_ceil(2)).rev() {
            if !ends_undisturbed(writes).await {
                return;
            }
        }
        panic!("{action:?} never crashes");
    }
    for first in (1..MAX_WRITES).step_by(CONCURRENT_RUNS) {
        if join_all((first..first + CONCURRENT_RUNS).map(&ends_undisturbed)).await.contains(&true) {
            return;
        }
    }
    panic!("{action:?} never ends undisturbed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_creation_survives_a_crash_at_any_write() {
    crash_at_writes(UserAction::Create).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn scaling_up_survives_a_crash_at_any_write() {
    crash_at_writes(UserAction::ScaleUp).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_deletion_with_retain_survives_a_crash_at_any_write() {
    crash_at_writes(UserAction::DeleteRetaining).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_full_deletion_survives_a_crash_at_any_write() {
    crash_at_writes(UserAction::DeleteAll).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_creation_from_retained_objects_survives_a_crash_at_any_write() {
    crash_at_writes(UserAction::CreateAgain).await;
}
