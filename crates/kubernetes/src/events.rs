//! Sends Kubernetes Events.
//!
//! If an Event cannot be sent, the error is only logged, so that it does not fail the caller's work.
//! kube's `Recorder` merges an object's Events that have the same reason and action, and keeps the *first*
//! message (`note`). So a note must not contain numbers that change. Put those in conditions and logs.

use crate::call::{Calls, bounded};
use kube::{
    Resource,
    runtime::events::{Event, EventType, Recorder, Reporter},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    Normal,
    Warning,
}

#[derive(Clone)]
pub struct EventRecorder {
    recorder: Recorder,
    calls: Calls,
}

impl std::fmt::Debug for EventRecorder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EventRecorder").finish_non_exhaustive()
    }
}

impl EventRecorder {
    /// `controller` is the program, such as `matriarch-operator`, and `instance` its pod.
    pub fn new(calls: Calls, controller: &str, instance: &str) -> Self {
        let reporter = Reporter { controller: controller.into(), instance: Some(instance.into()) };
        Self { recorder: Recorder::new(calls.client().clone(), reporter), calls }
    }

    /// Sends an Event about the object `on`. `reason` and `action` are constants in PascalCase. The note is
    /// truncated to 1 kB.
    pub async fn publish<K>(&self, on: &K, severity: Severity, reason: &str, action: &str, note: &str)
    where
        K: Resource<DynamicType = ()>,
    {
        let event = Event {
            type_: match severity {
                Severity::Normal => EventType::Normal,
                Severity::Warning => EventType::Warning,
            },
            reason: truncate(reason, 128),
            note: (!note.is_empty()).then(|| truncate(note, 1024)),
            action: truncate(action, 128),
            secondary: None,
        };
        let reference = on.object_ref(&());
        let published =
            bounded("publish event", self.calls.bound(), self.recorder.publish(&event, &reference));
        if let Err(error) = published.await {
            tracing::warn!(reason, error = %error.message(), "cannot send an Event");
        }
    }
}

/// Truncates `text` at a character boundary to at most `bytes` bytes.
fn truncate(text: &str, bytes: usize) -> String {
    let end = text.char_indices().map(|(at, c)| at + c.len_utf8()).take_while(|end| *end <= bytes).last();
    text.get(..end.unwrap_or(0)).unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_long_note_is_cut_between_characters() {
        assert_eq!(super::truncate("äöü", 5), "äö");
        assert_eq!(super::truncate("abc", 5), "abc");
    }
}
