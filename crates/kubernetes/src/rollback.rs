//! Notices that the API server's objects have gone back in time, as after a restore of etcd.
//!
//! A watch that resumes from a version in the future reports neither an error nor the changes before that
//! version. The comparison here only causes reads and repeated writes, so it may assume numeric versions.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;

use crate::Calls;

const READ_INTERVAL: Duration = Duration::from_secs(5);

/// Compares successive reads of one object. None of them may come from a cache.
#[derive(Debug, Default)]
pub struct RollbackDetector {
    last: Option<(String, Option<u64>)>,
}

impl RollbackDetector {
    /// Whether the object was replaced since the previous call, or has an earlier version.
    pub fn has_gone_back(&mut self, uid: &str, version: &str) -> bool {
        let version = version.parse().ok();
        let last = self.last.replace((uid.to_owned(), version));
        last.is_some_and(|(last_uid, last_version)| last_uid != uid || version < last_version)
    }
}

/// Returns when the Lease has gone back. It must be renewed often, so that every snapshot has an older version.
pub async fn wait_for_rollback(calls: &Calls, namespace: &str, lease: &str) {
    let mut detector = RollbackDetector::default();
    loop {
        if let Ok(Some(Lease { metadata, .. })) = calls.get(namespace, lease).await
            && let Some((uid, version)) = metadata.uid.zip(metadata.resource_version)
            && detector.has_gone_back(&uid, &version)
        {
            return;
        }
        tokio::time::sleep(READ_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use serde_json::json;

    use super::*;
    use crate::mock::{MockResponse, api_server};

    #[tokio::test(start_paused = true)]
    async fn only_an_earlier_version_or_another_object_ends_the_wait() {
        for last in [("a", "99"), ("b", "101")] {
            let reads = [Some(("a", "9")), Some(("a", "100")), None, Some(("a", "100")), None, Some(last)];
            let reads = Mutex::new(reads.into_iter());
            let (client, log) = api_server(move |_| match reads.lock().unwrap().next().flatten() {
                Some((uid, version)) => {
                    MockResponse::Json(200, json!({"metadata": {"uid": uid, "resourceVersion": version}}))
                }
                None => MockResponse::status(500, "InternalError"),
            });
            let calls = Calls::new(client, READ_INTERVAL);
            tokio::time::timeout(READ_INTERVAL * 10, wait_for_rollback(&calls, "shop", "pg")).await.unwrap();
            assert_eq!(log.lock().unwrap().len(), 6);
        }
    }
}
