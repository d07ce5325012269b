//! Calls to the API server with a timeout, and the classification of their errors.

use kube::{Client, Resource, ResourceExt, api::ListParams, core::NamespaceResourceScope};
use serde::{Serialize, de::DeserializeOwned};
use std::{fmt::Debug, time::Duration};
use thiserror::Error;
use tokio::time::Instant;

use crate::adaptive_timeout::AdaptiveTimeout;
use crate::checked_api::{CheckedApi, check_name};
use crate::watch::WatchClient;

/// Classifies the error of a call by what it proves about the Kubernetes object that was read or written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ErrorClass {
    /// The object has a different resourceVersion, or a field has a different owner. This process may have
    /// caused the conflict itself: an earlier write may have succeeded although its answer was lost.
    Conflict,
    /// An object of that name already exists.
    AlreadyExists,
    NotFound,
    /// Nothing was written, because the request is invalid: it could not be built, or got a 400 or 422.
    Invalid,
    /// 401 or 403. This says nothing about the object: the cause may be the caller's token, which becomes
    /// invalid as soon as the caller's pod is deleted (K11).
    Denied,
    /// The outcome is unknown: a timeout, a broken connection, 410, 429, 5xx or an unreadable body.
    Unknown,
}

impl ErrorClass {
    /// The name of the class in metric labels and Event reasons.
    pub const fn code(self) -> &'static str {
        match self {
            Self::Conflict => "Conflict",
            Self::AlreadyExists => "AlreadyExists",
            Self::NotFound => "NotFound",
            Self::Invalid => "Invalid",
            Self::Denied => "Denied",
            Self::Unknown => "Unknown",
        }
    }

    pub fn of(error: &kube::Error) -> Self {
        let status = match error {
            kube::Error::Api(status) => status,
            kube::Error::BuildRequest(_) => return Self::Invalid,
            _ => return Self::Unknown,
        };
        match status.code {
            400 | 422 => Self::Invalid,
            401 | 403 => Self::Denied,
            404 => Self::NotFound,
            409 if status.is_already_exists() => Self::AlreadyExists,
            409 => Self::Conflict,
            _ => Self::Unknown,
        }
    }
}

#[derive(Debug, Error)]
pub enum CallError {
    /// The call timed out. If it was a write, it may have taken effect or may still do so.
    #[error("{call}: no answer within {bound:?}")]
    Timeout { call: &'static str, bound: Duration },
    #[error("{call} failed")]
    Api {
        call: &'static str,
        #[source]
        source: Box<kube::Error>,
    },
    /// The request was not sent, because the object lacks a required field, such as its name or namespace.
    #[error("{call}: the object has no {field}")]
    Incomplete { call: &'static str, field: &'static str },
}

impl CallError {
    pub fn class(&self) -> ErrorClass {
        match self {
            Self::Timeout { .. } => ErrorClass::Unknown,
            Self::Api { source, .. } => ErrorClass::of(source),
            Self::Incomplete { .. } => ErrorClass::Invalid,
        }
    }

    /// Whether the API server names this field as a cause of the error.
    pub fn names_field(&self, field: &str) -> bool {
        let Self::Api { source, .. } = self else { return false };
        let kube::Error::Api(status) = source.as_ref() else { return false };
        status.details.as_ref().is_some_and(|details| details.causes.iter().any(|cause| cause.field == field))
    }

    /// The error as text. Prefers the API server's own message, which names the field and the reason.
    pub fn message(&self) -> String {
        match self {
            Self::Api { source, .. } => match source.as_ref() {
                kube::Error::Api(status) if !status.message.is_empty() => status.message.clone(),
                other => other.to_string(),
            },
            other => other.to_string(),
        }
    }
}

/// Awaits a request for at most `bound`. `call` names the request in errors.
pub async fn bounded<T>(
    call: &'static str,
    bound: Duration,
    future: impl Future<Output = Result<T, kube::Error>>,
) -> Result<T, CallError> {
    match tokio::time::timeout(bound, future).await {
        Ok(Ok(answer)) => {
            crate::stall::note_answer();
            Ok(answer)
        }
        Ok(Err(source)) => Err(CallError::Api { call, source: Box::new(source) }),
        Err(_) => Err(CallError::Timeout { call, bound }),
    }
}

/// A namespaced Kubernetes kind whose type is known at compile time.
pub trait Object:
    Resource<DynamicType = (), Scope = NamespaceResourceScope>
    + Clone
    + Debug
    + Serialize
    + DeserializeOwned
    + Send
    + Sync
    + 'static
{
}

impl<K> Object for K where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + Debug
        + Serialize
        + DeserializeOwned
        + Send
        + Sync
        + 'static
{
}

/// A Kubernetes client that puts a timeout on every call.
#[derive(Clone)]
pub struct Calls {
    client: Client,
    timeout: AdaptiveTimeout,
    watches: Option<WatchClient>,
}

impl Debug for Calls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Calls").field("bound", &self.bound()).finish_non_exhaustive()
    }
}

impl Calls {
    pub fn new(client: Client, bound: Duration) -> Self {
        Self::with_adaptive_timeout(client, bound, bound)
    }

    /// Creates a client whose timeout adapts to the API server's response time, between `min` and `max`. The
    /// read timeout of `client` must be at least `max`.
    pub fn with_adaptive_timeout(client: Client, min: Duration, max: Duration) -> Self {
        Self { client, timeout: AdaptiveTimeout::between(min, max), watches: None }
    }

    /// Tells these watches which versions the calls return, so that they notice a missed change.
    #[must_use]
    pub fn checking(self, watches: WatchClient) -> Self {
        Self { watches: Some(watches), ..self }
    }

    pub(crate) fn note_version<K: Resource<DynamicType = ()>>(&self, object: &K) {
        if let Some(watches) = &self.watches {
            watches.note_version(object);
        }
    }

    #[must_use]
    pub fn within(&self, bound: Duration) -> Self {
        Self { watches: self.watches.clone(), ..Self::new(self.client.clone(), bound) }
    }

    /// The underlying client, which checks no names.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The timeout of the next call.
    pub fn bound(&self) -> Duration {
        self.timeout.get()
    }

    /// Reads the newest version of an object. The request has no resourceVersion, so it is a quorum read.
    /// No object has an invalid name, so the caller reports a missing one and goes on with its other work.
    pub async fn get<K: Object>(&self, namespace: &str, name: &str) -> Result<Option<K>, CallError> {
        // Without a request, there is no response time to adapt the timeout to.
        if check_name(namespace).and(check_name(name)).is_err() {
            return Ok(None);
        }
        let api = self.api::<K>(namespace);
        Ok(self.send("get", api.get_opt(name)).await?.inspect(|object| self.note_version(object)))
    }

    /// Reads the newest version of every object that the label selector `labels` matches.
    pub async fn list<K: Object>(&self, namespace: &str, labels: &str) -> Result<Vec<K>, CallError> {
        let api = self.api::<K>(namespace);
        let params = ListParams { label_selector: Some(labels.to_owned()), ..ListParams::default() };
        self.send("list", api.list(&params)).await.map(|list| list.items)
    }

    /// For requests that `Calls` has no method for. Await them with [`bounded`].
    pub fn api<K: Object>(&self, namespace: &str) -> CheckedApi<K> {
        CheckedApi::namespaced(self.client.clone(), namespace)
    }

    pub(crate) async fn send<T>(
        &self,
        call: &'static str,
        future: impl Future<Output = Result<T, kube::Error>>,
    ) -> Result<T, CallError> {
        let began = Instant::now();
        let answer = bounded(call, self.bound(), future).await;
        // A failed connection says nothing about the API server's response time.
        let connection_failed =
            matches!(&answer, Err(CallError::Api { source, .. }) if !matches!(**source, kube::Error::Api(_)));
        if !connection_failed {
            self.timeout.adapt(began.elapsed());
        }
        answer
    }
}

pub(crate) fn namespace_and_name<K: Object>(
    call: &'static str,
    object: &K,
) -> Result<(String, String), CallError> {
    let namespace = object.namespace().ok_or(CallError::Incomplete { call, field: "metadata.namespace" })?;
    let name = object.meta().name.clone().ok_or(CallError::Incomplete { call, field: "metadata.name" })?;
    Ok((namespace, name))
}

#[cfg(test)]
mod tests {
    use super::{Calls, ErrorClass};
    use crate::mock::{MockResponse, api_server, mock_calls};
    use k8s_openapi::api::core::v1::Secret;
    use std::time::Duration;

    async fn class_of(answer: MockResponse) -> ErrorClass {
        let (calls, _) = mock_calls(move |_| answer.clone());
        calls.get::<Secret>("shop", "pg").await.unwrap_err().class()
    }

    /// None of these answers says anything about the object, so the caller must read it again (§2).
    #[tokio::test(start_paused = true)]
    async fn inconclusive_answers_are_unknown() {
        for code in [429, 500, 502, 503, 504, 410] {
            assert_eq!(class_of(MockResponse::status(code, "X")).await, ErrorClass::Unknown, "{code}");
        }
        for code in [401, 403] {
            assert_eq!(class_of(MockResponse::status(code, "X")).await, ErrorClass::Denied, "{code}");
        }
        assert_eq!(class_of(MockResponse::Silence).await, ErrorClass::Unknown);
        assert_eq!(class_of(MockResponse::Text(200, "not json".into())).await, ErrorClass::Unknown);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_to_a_slow_api_server_succeeds_at_the_second_attempt() {
        let (client, _) = api_server(|_| MockResponse::Silence);
        let calls = Calls::with_adaptive_timeout(client, Duration::from_secs(2), Duration::from_secs(10));
        let late = || async {
            tokio::time::sleep(Duration::from_millis(2100)).await;
            Ok::<_, kube::Error>(())
        };
        assert!(calls.send("get", late()).await.is_err());
        for _ in 0..3 {
            assert!(calls.send("get", late()).await.is_ok());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn conclusive_answers_have_a_class_each() {
        assert_eq!(class_of(MockResponse::status(409, "Conflict")).await, ErrorClass::Conflict);
        assert_eq!(class_of(MockResponse::status(409, "AlreadyExists")).await, ErrorClass::AlreadyExists);
        assert_eq!(class_of(MockResponse::status(422, "Invalid")).await, ErrorClass::Invalid);
        let (calls, _) = mock_calls(|_| MockResponse::status(404, "NotFound"));
        assert!(calls.get::<Secret>("shop", "pg").await.unwrap().is_none());
    }
}
