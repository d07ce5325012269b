//! Sends Kubernetes Events.
//!
//! If an Event cannot be sent, the error is only logged, so that it does not fail the caller's work.
//!
//! kube's `Recorder` merges an object's Events that have the same reason and action into a series, which keeps
//! the *first* message (`note`). So each note gets a `Recorder` of its own, and only true repeats are merged.

use std::{collections::HashMap, sync::Arc, time::Duration};

use crate::call::{Calls, bounded};
use kube::{
    Resource,
    runtime::events::{Event, EventType, Recorder, Reporter},
};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A note is forgotten if it is not repeated for this long. kube's `Recorder` ends a series after the same time.
const FORGOTTEN_AFTER: Duration = Duration::from_mins(6);
/// How many notes one object and reason may have until some are forgotten. Further notes are only logged, so
/// that a note whose numbers keep changing cannot flood the API server. The limit is high, because
/// one cause can affect many things at once, each with an Event of its own.
const MAX_NOTES: usize = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    Normal,
    Warning,
}

#[derive(Clone)]
pub struct EventRecorder {
    reporter: Reporter,
    calls: Calls,
    recent: Arc<Mutex<HashMap<Topic, RecentNotes>>>,
}

/// An object's UID and a reason.
type Topic = (Option<String>, String);
/// For each note, its recorder and when it was last used.
type RecentNotes = HashMap<String, (Recorder, Instant)>;

impl std::fmt::Debug for EventRecorder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EventRecorder").finish_non_exhaustive()
    }
}

impl EventRecorder {
    /// `controller` is the program, such as `matriarch-operator`, and `instance` its pod.
    pub fn new(calls: Calls, controller: &str, instance: &str) -> Self {
        let reporter = Reporter { controller: controller.into(), instance: Some(instance.into()) };
        Self { reporter, calls, recent: Arc::default() }
    }

    /// Sends an Event about the object `on`. `reason` and `action` are constants in PascalCase. The note is
    /// truncated to 1 kB.
    pub async fn publish<K>(
        &self,
        on: &K,
        severity: Severity,
        reason: impl Into<&'static str>,
        action: &str,
        note: &str,
    ) where
        K: Resource<DynamicType = ()>,
    {
        let reason: &str = reason.into();
        let (reference, note) = (on.object_ref(&()), text::first_bytes(note, 1024));
        let Some(recorder) = self.recorder_for((reference.uid.clone(), reason.to_owned()), note) else {
            let (namespace, object) = (reference.namespace, reference.name);
            tracing::warn!(
                namespace,
                object,
                reason,
                note,
                "an Event is not sent, because too many have its reason"
            );
            return;
        };
        let event = Event {
            type_: match severity {
                Severity::Normal => EventType::Normal,
                Severity::Warning => EventType::Warning,
            },
            reason: text::first_bytes(reason, 128).to_owned(),
            note: (!note.is_empty()).then(|| note.to_owned()),
            action: text::first_bytes(action, 128).to_owned(),
            secondary: None,
        };
        let published = bounded("publish event", self.calls.bound(), recorder.publish(&event, &reference));
        if let Err(error) = published.await {
            tracing::warn!(reason, error = %error.message(), "cannot send an Event");
        }
    }

    /// Returns `None` if the note is new and the topic has [`MAX_NOTES`] already.
    fn recorder_for(&self, topic: Topic, note: &str) -> Option<Recorder> {
        let (mut recent, now) = (self.recent.lock(), Instant::now());
        recent.retain(|_, notes| {
            notes.retain(|_, (_, used)| now.duration_since(*used) < FORGOTTEN_AFTER);
            !notes.is_empty()
        });
        let notes = recent.entry(topic).or_default();
        let recorder = match notes.get(note) {
            Some((recorder, _)) => recorder.clone(),
            None if notes.len() >= MAX_NOTES => return None,
            None => Recorder::new(self.calls.client().clone(), self.reporter.clone()),
        };
        notes.insert(note.to_owned(), (recorder.clone(), now));
        Some(recorder)
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    use super::*;
    use crate::mock::{MockResponse, RequestLog, mock_calls};

    fn recorder() -> (EventRecorder, RequestLog) {
        let (calls, log) = mock_calls(|request| MockResponse::Json(200, request.body.clone()));
        (EventRecorder::new(calls, "operator", "test"), log)
    }

    async fn warn(events: &EventRecorder, pod: &str, reason: &'static str, note: &str) {
        let pod = json!({"metadata": {"name": pod, "namespace": "shop", "uid": pod}});
        let pod: Pod = serde_json::from_value(pod).unwrap();
        events.publish(&pod, Severity::Warning, reason, "Reconcile", note).await;
    }

    /// The method and the note of each request.
    fn sent(log: &RequestLog) -> Vec<String> {
        let requests = log.lock().unwrap();
        requests.iter().map(|it| format!("{} {}", it.method, it.body["note"].as_str().unwrap())).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn each_note_gets_an_event_and_only_repeats_are_merged() {
        let (events, log) = recorder();
        for note in ["pg-2 is replaced", "pg-1 is replaced", "pg-2 is replaced"] {
            warn(&events, "a", "Replaced", note).await;
        }
        assert_eq!(sent(&log), ["POST pg-2 is replaced", "POST pg-1 is replaced", "PATCH pg-2 is replaced"]);
        assert_eq!(log.lock().unwrap()[2].body["series"]["count"], 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_note_that_keeps_changing_is_limited_and_hides_no_other_event() {
        let (events, log) = recorder();
        for left in 0..200 {
            warn(&events, "a", "Full", &format!("{left} left")).await;
        }
        assert_eq!(sent(&log).len(), MAX_NOTES);
        warn(&events, "a", "Full", "0 left").await;
        warn(&events, "a", "Slow", "another reason").await;
        warn(&events, "b", "Full", "another object").await;
        tokio::time::advance(Duration::from_mins(6)).await;
        warn(&events, "a", "Full", "later").await;
        assert_eq!(
            sent(&log)[MAX_NOTES..],
            ["PATCH 0 left", "POST another reason", "POST another object", "POST later"]
        );
        assert_eq!(events.recent.lock().values().map(HashMap::len).collect::<Vec<_>>(), [1]);
    }
}
