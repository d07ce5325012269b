//! The operator crashes after each of its writes in turn, without getting the response, and another operator continues.
//! The final state must equal that of a run without a crash.
//!
//! Fails if a decision depends on the operator's memory, a repeated write is refused, or the record is created after
//! the first volume.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use api::names;
use futures::future::join_all;
use serde_json::{Value, json};

use crate::dump::{Dump, difference, dump};
use crate::fake_agents::FakeAgents;
use crate::operator_process::{Operator, defaults};
use crate::wait;
use crate::world::{self, World};

/// More writes than any of the scenarios takes.
const MOST: usize = 80;
/// The number of concurrent runs.
const AT_ONCE: usize = 4;
/// Without `--all`, only one in this many writes is a crash point. The choice varies between runs.
const SHARE: usize = 3;
/// The operator counts as settled after this long without a write.
const SETTLED: Duration = Duration::from_millis(700);

/// What happens to a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Act {
    Create,
    ScaleUp,
    DeleteRetaining,
    DeleteAll,
    CreateAgain,
}

fn spec(policy: &str) -> Value {
    json!({"storage": {"size": "1Gi"}, "instances": 2, "deletionPolicy": policy})
}

impl Act {
    /// Creates the state in which the act begins, without any crash.
    async fn prepare(self, world: &World) {
        if self == Self::Create {
            return;
        }
        let operator = Operator::start(world).await;
        world.create("pg", spec(if self == Self::DeleteAll { "Delete" } else { "Retain" })).await;
        world.wait_until_healthy("pg").await;
        operator.wait_until_quiet(SETTLED).await;
        if self == Self::CreateAgain {
            world.delete(&world::CLUSTER, "pg").await;
            gone(world).await;
        }
    }

    /// What the user does.
    async fn act(self, world: &World) {
        match self {
            Self::Create | Self::CreateAgain => drop(world.create("pg", spec("Retain")).await),
            Self::ScaleUp => drop(world.edit("pg", json!({"instances": 3})).await),
            Self::DeleteRetaining | Self::DeleteAll => world.delete(&world::CLUSTER, "pg").await,
        }
    }

    /// Waits until the act is over.
    async fn over(self, world: &World) {
        match self {
            Self::DeleteRetaining | Self::DeleteAll => gone(world).await,
            _ => drop(world.wait_until_healthy("pg").await),
        }
    }
}

/// Waits until the cluster and everything that it owned is gone.
async fn gone(world: &World) {
    wait::until("the end of the cluster", || async {
        let mut left = Vec::new();
        for kind in world::KINDS {
            for object in world.all(&kind).await {
                let metadata = &object["metadata"];
                let ours = metadata["labels"][names::labels::CLUSTER] == "pg" || kind == world::CLUSTER;
                if ours && (!metadata["ownerReferences"].is_null() || kind == world::CLUSTER) {
                    left.push(format!("{} {}", kind.kind, metadata["name"]));
                }
            }
        }
        if left.is_empty() { Ok(()) } else { Err(left) }
    })
    .await;
}

/// Crashes the operator after `writes` writes. Returns the final state and, if no crash happened, all its writes.
async fn run(act: Act, writes: Option<usize>) -> (Dump, Option<Vec<String>>) {
    let world = World::new("crash").await;
    let _agents = FakeAgents::start(&world, "pg");
    act.prepare(&world).await;
    let began = Instant::now();
    let mortal = Operator::start_with(&world, defaults(), writes).await;
    act.act(&world).await;
    let undisturbed = tokio::select! {
        () = mortal.wait_for_crash() => None,
        () = async { act.over(&world).await; mortal.wait_until_quiet(SETTLED).await } => Some(mortal.traffic.since(began)),
    };
    mortal.kill();
    if undisturbed.is_some() {
        return (dump(&world).await, undisturbed);
    }
    let other = Operator::start(&world).await;
    act.over(&world).await;
    other.wait_until_quiet(SETTLED).await;
    (dump(&world).await, None)
}

async fn everywhere(act: Act) {
    let (wanted, whole) = run(act, None).await;
    let whole = whole.expect("nobody died");
    println!("{act:?}: {} writes: {whole:#?}", whole.len());
    let mut chosen = (1..MOST).filter(is_chosen());
    loop {
        let writes: Vec<usize> = chosen.by_ref().take(AT_ONCE).collect();
        assert!(!writes.is_empty(), "{act:?} never ends undisturbed");
        let runs = join_all(writes.iter().map(|writes| run(act, Some(*writes)))).await;
        for (writes, (end, undisturbed)) in writes.into_iter().zip(&runs) {
            let differs = difference(&wanted, end);
            let after = whole.get(writes - 1).cloned().unwrap_or_default();
            assert!(differs.is_empty(), "{act:?}, killed after write {writes} (about {after}):\n{differs}");
            if undisturbed.is_some() {
                return;
            }
        }
    }
}

/// Chooses the writes after which the operator dies.
fn is_chosen() -> impl Fn(&usize) -> bool {
    let share = if std::env::var_os("MATRIARCH_EVERY_STEP").is_some() { 1 } else { SHARE };
    let minutes = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() / 60;
    let remainder = usize::try_from(minutes).unwrap() % share;
    move |writes| writes % share == remainder
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_every_write_of_a_creation() {
    everywhere(Act::Create).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_every_write_of_growing() {
    everywhere(Act::ScaleUp).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_every_write_of_a_deletion_that_retains() {
    everywhere(Act::DeleteRetaining).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_every_write_of_a_deletion_of_everything() {
    everywhere(Act::DeleteAll).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_every_write_of_a_creation_from_what_was_retained() {
    everywhere(Act::CreateAgain).await;
}
