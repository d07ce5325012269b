//! Watches pods, clusters and Events for a whole life, and keeps what explains a failure.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fmt::Debug;
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use api::PostgresCluster;
use futures::StreamExt as _;
use futures::stream::{FuturesUnordered, LocalBoxStream};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Judges;
use super::logs::{self, ContainerLog};
use crate::world::E2eWorld;

/// A longer pause after an outage of the API server would blame its incidents on the next round.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) async fn keep_watching(world: &E2eWorld, judges: &Judges, directory: &Path) -> Result<Infallible> {
    let mut pods = changes::<Pod>(world);
    let mut clusters = changes::<PostgresCluster>(world);
    let mut events = changes::<Event>(world);
    let mut followed = BTreeSet::new();
    let mut copies = FuturesUnordered::new();
    loop {
        let outcome = tokio::select! {
            Some(pod) = pods.next() => {
                judges.incidents.borrow_mut().observe_pod(&pod);
                for log in ContainerLog::all_of(&pod) {
                    if followed.insert(log.id.clone()) {
                        copies.push(log.keep(world, directory, &judges.line_counts));
                    }
                }
                Ok(())
            }
            Some(cluster) = clusters.next() => {
                judges.incidents.borrow_mut().observe_cluster(&cluster);
                let state = json!({
                    "annotations": cluster.annotations(), "spec": cluster.spec, "status": cluster.status,
                });
                append(directory, &cluster, &format!("{}.states", cluster.name_any()), &state)
            }
            Some(event) = events.next() => {
                let summary = json!([event.involved_object.name, event.reason, event.message]);
                append(directory, &event, "events", &summary)
            }
            Some(outcome) = copies.next() => outcome,
        };
        outcome.with_context(|| format!("keep a log in {}", directory.display()))?;
    }
}

fn append(directory: &Path, object: &impl ResourceExt, name: &str, entry: &Value) -> Result<()> {
    let mut file = logs::open(directory, &object.namespace().unwrap_or_default(), name)?;
    let line = format!("{} {entry}\n", Timestamp::now());
    Ok(file.write_all(line.as_bytes())?)
}

/// Every version of the objects of this run, and of the operator. The stream never ends.
fn changes<K>(world: &E2eWorld) -> LocalBoxStream<'_, K>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + 'static,
{
    let objects = watcher(Api::<K>::all(world.client.clone()), watcher::Config::default()).touched_objects();
    let ours = objects.filter_map(move |object| async move {
        let Ok(object) = object else {
            tokio::time::sleep(RETRY_PAUSE).await;
            return None;
        };
        let is_operator =
            object.labels().get("app.kubernetes.io/name").is_some_and(|it| it == "matriarch-operator");
        (is_operator || world.namespaces().contains(&object.namespace()?)).then_some(object)
    });
    ours.boxed_local()
}
