//! The API requests that have failed for single resources during one reconciliation. Such an error becomes the
//! condition of its resource, so that one namespace's quota or webhook does not stop the others.

use std::{collections::HashMap, time::Duration};

use api::health::Reason;
use kubernetes::{CallError, ErrorClass};

use super::resource::{Resource, ResourceRefusal};

#[derive(Debug, Default)]
pub(super) struct Failures {
    first: Option<CallError>,
    /// The first failure of each resource, by UID.
    of_resources: HashMap<String, Failure>,
    /// By namespace, the steps that got no usable answer. They are skipped for that namespace's other
    /// resources, because their timeouts would add up to the time limit of the reconciliation.
    stalled: HashMap<(String, &'static str), Failure>,
}

#[derive(Clone, Debug)]
pub(super) enum Failure {
    /// Somebody has changed the object meanwhile. The next attempt will succeed, so users need not know.
    Conflict,
    Refused(ResourceRefusal),
}

impl Failures {
    /// The requeue interval after a failure.
    pub(super) const INTERVAL: Duration = Duration::from_secs(10);

    /// Makes a request for `resource`, and returns `None` if it fails. `step` completes "the operator cannot".
    pub(super) async fn attempt<T>(
        &mut self,
        resource: &Resource,
        step: &'static str,
        request: impl Future<Output = Result<T, CallError>>,
    ) -> Option<T> {
        let key = (resource.namespace().to_owned(), step);
        let failure = match self.stalled.get(&key) {
            Some(failure) => failure.clone(),
            None => match Box::pin(request).await {
                Ok(answer) => return Some(answer),
                Err(error) => {
                    let (namespace, name) = (resource.namespace(), resource.object_name());
                    tracing::warn!(namespace, name, error = error.message(), "cannot {step}");
                    let failure = Failure::of(step, &error);
                    if error.class() == ErrorClass::Unknown {
                        self.stalled.insert(key, failure.clone());
                    }
                    self.note(error);
                    failure
                }
            },
        };
        self.of_resources.entry(resource.uid().to_owned()).or_insert(failure);
        None
    }

    /// Notes an error that belongs to no single resource, so that the reconciliation is repeated.
    pub(super) fn note(&mut self, error: CallError) {
        self.first.get_or_insert(error);
    }

    /// Notes the failure of a step that all resources share, and returns the condition of those that need it.
    pub(super) fn note_for_all(&mut self, step: &str, error: CallError) -> ResourceRefusal {
        tracing::warn!(error = error.message(), "cannot {step}");
        let refusal = refusal_of(step, &error);
        self.note(error);
        refusal
    }

    pub(super) fn of(&self, resource: &Resource) -> Option<&Failure> {
        self.of_resources.get(resource.uid())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    pub(super) fn into_first(self) -> Option<CallError> {
        self.first
    }
}

impl Failure {
    fn of(step: &str, error: &CallError) -> Self {
        if error.class() == ErrorClass::Conflict {
            return Self::Conflict;
        }
        Self::Refused(refusal_of(step, error))
    }
}

fn refusal_of(step: &str, error: &CallError) -> ResourceRefusal {
    let message = format!("the operator cannot {step}, and keeps trying: {}", error.message());
    ResourceRefusal::new(Reason::ObjectRefused, message)
}
