//! Tests when the operator removes the pods of a deleted namespace by force.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use api::names::labels;
use http::{Method, Request};
use operator::{metrics::ReconcileMetrics, namespace_deletion::handle_deletions};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::fake_api::fake_api;

/// Each pod with its cluster and its role. Only the cluster `pg` archives to an object store.
const PODS: [(&str, &str, &str); 3] = [
    ("pg-0", "pg", labels::ROLE_MASTER),
    ("pg-1", "pg", labels::ROLE_REPLICA),
    ("other-0", "other", labels::ROLE_MASTER),
];

fn pod((name, cluster, role): (&str, &str, &str)) -> Value {
    let its_labels = json!({labels::CLUSTER: cluster, labels::ROLE: role});
    json!({"metadata": {"name": name, "namespace": "shop", "uid": name, "labels": its_labels}})
}

/// Returns the second in which each pod is removed by force. Only `pg-0` ends by itself, at `primary_ends`.
async fn forced_removals(primary_ends: u64) -> BTreeMap<String, u64> {
    let forced: Arc<Mutex<BTreeMap<String, u64>>> = Arc::default();
    let (noted, began) = (Arc::clone(&forced), Instant::now());
    let (calls, _) = fake_api(move |request: &Request<Value>| {
        let (mut noted, second) = (noted.lock().unwrap(), began.elapsed().as_secs());
        let last = request.uri().path().rsplit('/').next().unwrap();
        if request.method() == Method::DELETE {
            if request.body()["gracePeriodSeconds"] == 0 {
                noted.entry(last.to_owned()).or_insert(second);
            }
            return (200, json!({"metadata": {"name": last}}));
        }
        let items: Vec<Value> = match last {
            "shop" => return (200, json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}})),
            "postgresclusters" => {
                let s3 = json!({"bucket": "b", "endpoint": "s3.test", "credentialsSecret": "keys"});
                let backup = json!({"repositories": [{"name": "main", "s3": s3}]});
                let spec = json!({"storage": {"size": "1Gi"}, "backup": backup});
                let without_backup = json!({"storage": {"size": "1Gi"}});
                vec![
                    json!({"metadata": {"name": "pg", "namespace": "shop"}, "spec": spec}),
                    json!({"metadata": {"name": "other", "namespace": "shop"}, "spec": without_backup}),
                ]
            }
            "pods" if !request.uri().query().unwrap().contains("proxy") => {
                let exists =
                    |name: &str| !noted.contains_key(name) && (name != "pg-0" || second < primary_ends);
                PODS.into_iter().filter(|(name, ..)| exists(name)).map(pod).collect()
            }
            _ => Vec::new(),
        };
        (200, json!({"metadata": {}, "items": items}))
    });
    let (watches, (metrics, _registry)) = (calls.client().clone(), ReconcileMetrics::new());
    let handler = Box::pin(handle_deletions(calls, watches, Some("shop".to_owned()), metrics));
    tokio::time::timeout(Duration::from_secs(primary_ends + 10), handler).await.unwrap_err();
    forced.lock().unwrap().clone()
}

#[tokio::test(start_paused = true)]
async fn members_stay_until_their_primary_has_archived_but_not_beyond_five_minutes() {
    // The second primary is on a lost node.
    for (primary_ends, expected) in [(20, 20..25), (320, 300..310)] {
        let forced = forced_removals(primary_ends).await;
        assert!(forced["other-0"] < 5, "the namespace's deletion is delayed: {forced:?}");
        assert!(["pg-0", "pg-1"].iter().all(|name| expected.contains(&forced[*name])), "{forced:?}");
    }
}
