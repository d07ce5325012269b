//! Calls to the API server with a timeout, and the one classification of their errors.

use kube::{Api, Client, Resource, ResourceExt, api::ListParams, core::NamespaceResourceScope};
use serde::{Serialize, de::DeserializeOwned};
use std::{fmt::Debug, future::Future, time::Duration};
use thiserror::Error;
use tokio::time::Instant;

use crate::adaptive_timeout::AdaptiveTimeout;

/// What an error proves about the object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ErrorClass {
    /// The object has another version, or a field has another owner. The cause may be an earlier request of ours that
    /// took effect without an answer.
    Conflict,
    /// A creation found an object of that name.
    AlreadyExists,
    NotFound,
    /// The API server refuses the request as invalid (400, 422) and has written nothing.
    Invalid,
    /// 401 or 403. This proves nothing about the object, because a deleted pod's token becomes invalid at once (K11).
    Denied,
    /// No answer, or an answer that proves nothing: a timeout, a broken connection, 410, 429, 5xx or an unreadable
    /// body.
    Unknown,
}

impl ErrorClass {
    /// The name in labels of metrics and reasons of Events.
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
    /// The call had no answer in time. A write may have taken effect, or may still do so.
    #[error("{call}: no answer within {bound:?}")]
    Timeout { call: &'static str, bound: Duration },
    #[error("{call} failed")]
    Api {
        call: &'static str,
        #[source]
        source: Box<kube::Error>,
    },
    /// The object cannot be written, because it lacks its name, its namespace or a precondition.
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

    /// The API server's own message if there is one, because it names the field and the reason.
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

pub async fn bounded<T>(
    call: &'static str,
    bound: Duration,
    future: impl Future<Output = Result<T, kube::Error>>,
) -> Result<T, CallError> {
    match tokio::time::timeout(bound, future).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(source)) => Err(CallError::Api { call, source: Box::new(source) }),
        Err(_) => Err(CallError::Timeout { call, bound }),
    }
}

/// A namespaced kind whose type is known at compile time, as is every kind that this project writes.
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

/// A client whose every call has a timeout.
#[derive(Clone)]
pub struct Calls {
    client: Client,
    timeout: AdaptiveTimeout,
}

impl Debug for Calls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Calls").field("bound", &self.bound()).finish_non_exhaustive()
    }
}

impl Calls {
    /// Every call has the same timeout, `bound`.
    pub fn new(client: Client, bound: Duration) -> Self {
        Self::with_adaptive_timeout(client, bound, bound)
    }

    /// The timeout grows with the time that answers take, from `bound` up to `most`. The client's own read timeout must
    /// not be shorter than `most`.
    pub fn with_adaptive_timeout(client: Client, bound: Duration, most: Duration) -> Self {
        Self { client, timeout: AdaptiveTimeout::between(bound, most) }
    }

    /// The same client with another timeout.
    #[must_use]
    pub fn within(&self, bound: Duration) -> Self {
        Self::new(self.client.clone(), bound)
    }

    /// The client itself, for requests that have no method here.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The timeout of the next call.
    pub fn bound(&self) -> Duration {
        self.timeout.bound()
    }

    /// Reads the newest version of an object (a quorum read, since it gives no resourceVersion). `None` if there is
    /// none.
    pub async fn get<K: Object>(&self, namespace: &str, name: &str) -> Result<Option<K>, CallError> {
        let api = self.api::<K>(namespace);
        self.run("get", api.get_opt(name)).await
    }

    /// Reads the newest version of every object that the label selector `labels` matches.
    pub async fn list<K: Object>(&self, namespace: &str, labels: &str) -> Result<Vec<K>, CallError> {
        let api = self.api::<K>(namespace);
        let params = ListParams { label_selector: Some(labels.to_owned()), ..ListParams::default() };
        self.run("list", api.list(&params)).await.map(|list| list.items)
    }

    pub(crate) fn api<K: Object>(&self, namespace: &str) -> Api<K> {
        Api::namespaced(self.client.clone(), namespace)
    }

    pub(crate) async fn run<T>(
        &self,
        call: &'static str,
        future: impl Future<Output = Result<T, kube::Error>>,
    ) -> Result<T, CallError> {
        let began = Instant::now();
        let answer = bounded(call, self.bound(), future).await;
        // A failed connection does not show how long answers take.
        let unasked =
            matches!(&answer, Err(CallError::Api { source, .. }) if !matches!(**source, kube::Error::Api(_)));
        if !unasked {
            self.timeout.adapt(began.elapsed());
        }
        answer
    }
}

/// The namespace and name of an object that is about to be written; both are required.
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
    use crate::mock::{Answer, api_server};
    use k8s_openapi::api::core::v1::Secret;
    use std::time::Duration;

    async fn class_of(answer: Answer) -> ErrorClass {
        let (client, _) = api_server(move |_| answer.clone());
        let calls = Calls::new(client, Duration::from_millis(50));
        calls.get::<Secret>("shop", "pg").await.unwrap_err().class()
    }

    /// Only a fresh read proves anything (§2).
    #[tokio::test(start_paused = true)]
    async fn inconclusive_answers_are_unknown() {
        for code in [429, 500, 502, 503, 504, 410] {
            assert_eq!(class_of(Answer::status(code, "X")).await, ErrorClass::Unknown, "{code}");
        }
        for code in [401, 403] {
            assert_eq!(class_of(Answer::status(code, "X")).await, ErrorClass::Denied, "{code}");
        }
        assert_eq!(class_of(Answer::Silence).await, ErrorClass::Unknown);
        assert_eq!(class_of(Answer::Text(200, "not json".into())).await, ErrorClass::Unknown);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_api_server_is_heard_at_the_second_try() {
        let (client, _) = api_server(|_| Answer::Silence);
        let calls = Calls::with_adaptive_timeout(client, Duration::from_secs(2), Duration::from_secs(10));
        let late = || async {
            tokio::time::sleep(Duration::from_millis(2100)).await;
            Ok::<_, kube::Error>(())
        };
        assert!(calls.run("get", late()).await.is_err());
        for _ in 0..3 {
            assert!(calls.run("get", late()).await.is_ok());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn conclusive_answers_have_a_class_each() {
        assert_eq!(class_of(Answer::status(409, "Conflict")).await, ErrorClass::Conflict);
        assert_eq!(class_of(Answer::status(409, "AlreadyExists")).await, ErrorClass::AlreadyExists);
        assert_eq!(class_of(Answer::status(422, "Invalid")).await, ErrorClass::Invalid);
        let (client, _) = api_server(|_| Answer::status(404, "NotFound"));
        let calls = Calls::new(client, Duration::from_millis(50));
        assert!(calls.get::<Secret>("shop", "pg").await.unwrap().is_none());
    }
}
