//! Reads warning Events. They explain, for example, why Kubernetes cannot create a pod or mount its volumes.

use std::cmp::Reverse;

use jiff::Timestamp;
use k8s_openapi::api::events::v1::Event;
use kube::api::ListParams;

use crate::call::{CallError, Calls};

impl Calls {
    /// Returns the warning Events about the object `uid`, newest first, filtered by `reasons`. Each item
    /// holds the time of the Event's last occurrence and the Event's text.
    pub async fn warnings_about(
        &self,
        namespace: &str,
        uid: &str,
        reasons: &[&str],
    ) -> Result<Vec<(Timestamp, String)>, CallError> {
        let params = ListParams::default().fields(&format!("regarding.uid={uid},type=Warning"));
        let api = self.api::<Event>(namespace);
        let events = self.send("list events", api.list(&params)).await?.items.into_iter();
        let wanted =
            events.filter(|event| event.reason.as_deref().is_some_and(|reason| reasons.contains(&reason)));
        let mut warnings: Vec<_> =
            wanted.filter_map(|event| Some((last_seen(&event)?, event.note?))).collect();
        warnings.sort_by_key(|(at, _)| Reverse(*at));
        Ok(warnings)
    }
}

/// When the Event last occurred. Built-in controllers and the kubelet still set `deprecatedLastTimestamp`.
fn last_seen(event: &Event) -> Option<Timestamp> {
    let of_series = event.series.as_ref().map(|series| series.last_observed_time.0);
    let deprecated = event.deprecated_last_timestamp.as_ref().map(|time| time.0);
    of_series.or(deprecated).or(event.event_time.as_ref().map(|time| time.0))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::mock::{MockResponse, mock_calls};

    #[tokio::test]
    async fn the_newest_warning_with_a_wanted_reason_comes_first() {
        let event = |reason: &str, note: &str, minute: u8| {
            json!({"metadata": {"name": note}, "reason": reason, "note": note, "eventTime": null,
                "deprecatedLastTimestamp": format!("2026-01-01T00:{minute:02}:00Z")})
        };
        let items =
            [event("FailedMount", "old", 1), event("FailedMount", "new", 3), event("Unhealthy", "other", 4)];
        let list =
            json!({"kind": "EventList", "apiVersion": "events.k8s.io/v1", "metadata": {}, "items": items});
        let (calls, log) = mock_calls(move |_| MockResponse::Json(200, list.clone()));
        let warnings = calls.warnings_about("shop", "uid-0", &["FailedMount"]).await.unwrap();
        assert_eq!(warnings.iter().map(|(_, note)| note.as_str()).collect::<Vec<_>>(), ["new", "old"]);
        let query = log.lock().unwrap()[0].query.clone();
        assert!(query.contains("regarding.uid%3Duid-0") && query.contains("type%3DWarning"), "{query}");
    }
}
