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
        let event = Event {
            type_: match severity {
                Severity::Normal => EventType::Normal,
                Severity::Warning => EventType::Warning,
            },
            reason: text::first_bytes(reason, 128).to_owned(),
            note: (!note.is_empty()).then(|| text::first_bytes(note, 1024).to_owned()),
            action: text::first_bytes(action, 128).to_owned(),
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
