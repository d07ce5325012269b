//! A mocked API server for unit tests: a closure answers each request.

use crate::Calls;
use http::{Method, Request, Response};
use kube::{Client, client::Body};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex},
    time::Duration,
};

#[derive(Debug, Clone)]
pub(crate) enum MockResponse {
    Json(u16, Value),
    Text(u16, String),
    /// Never answers.
    Silence,
}

impl MockResponse {
    pub(crate) fn status(code: u16, reason: &str) -> Self {
        Self::Json(
            code,
            json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "message": reason,
                   "reason": reason, "code": code}),
        )
    }
}

#[derive(Debug, Clone)]
pub(crate) struct MockRequest {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) query: String,
    pub(crate) body: Value,
}

pub(crate) type RequestLog = Arc<Mutex<Vec<MockRequest>>>;

pub(crate) fn api_server(
    answer: impl Fn(&MockRequest) -> MockResponse + Send + Sync + 'static,
) -> (Client, RequestLog) {
    let log = RequestLog::default();
    let answer = Arc::new(answer);
    let kept = log.clone();
    let service = tower::service_fn(move |raw: Request<Body>| {
        let (answer, log) = (answer.clone(), kept.clone());
        async move {
            let (parts, body) = raw.into_parts();
            let body = body.collect_bytes().await.unwrap();
            let request = MockRequest {
                method: parts.method,
                path: parts.uri.path().to_owned(),
                query: parts.uri.query().unwrap_or_default().to_owned(),
                body: serde_json::from_slice(&body).unwrap_or(Value::Null),
            };
            log.lock().unwrap().push(request.clone());
            let (code, text) = match answer(&request) {
                MockResponse::Json(code, value) => (code, value.to_string()),
                MockResponse::Text(code, text) => (code, text),
                MockResponse::Silence => std::future::pending().await,
            };
            let response = Response::builder().status(code).body(Body::from(text.into_bytes())).unwrap();
            Ok::<_, Infallible>(response)
        }
    });
    (Client::new(service, "shop"), log)
}

pub(crate) fn mock_calls(
    answer: impl Fn(&MockRequest) -> MockResponse + Send + Sync + 'static,
) -> (Calls, RequestLog) {
    let (client, log) = api_server(answer);
    (Calls::new(client, Duration::from_secs(1)), log)
}

/// Serves requests from an empty store. `intercept` sees each request first and may answer it instead.
pub(crate) fn mock_calls_with_store(
    intercept: impl Fn(&MockStore, &MockRequest) -> Option<MockResponse> + Send + Sync + 'static,
) -> (Calls, MockStore, RequestLog) {
    let store = MockStore::default();
    let served = store.clone();
    let (calls, log) =
        mock_calls(move |request| intercept(&served, request).unwrap_or_else(|| served.answer(request)));
    (calls, store, log)
}

/// The last resourceVersion that was assigned, and the objects by path.
#[derive(Debug, Clone, Default)]
pub(crate) struct MockStore(Arc<Mutex<(u64, BTreeMap<String, Value>)>>);

impl MockStore {
    pub(crate) fn object(&self, path: &str) -> Option<Value> {
        self.0.lock().unwrap().1.get(path).cloned()
    }

    pub(crate) fn put(&self, path: &str, mut object: Value) {
        let mut inner = self.0.lock().unwrap();
        inner.0 += 1;
        object["metadata"]["resourceVersion"] = inner.0.to_string().into();
        if object["metadata"]["uid"].is_null() {
            object["metadata"]["uid"] = format!("uid-{}", inner.0).into();
        }
        inner.1.insert(path.to_owned(), object);
    }

    pub(crate) fn remove(&self, path: &str) {
        self.0.lock().unwrap().1.remove(path);
    }

    pub(crate) fn answer(&self, request: &MockRequest) -> MockResponse {
        match request.method.as_str() {
            "GET" => self
                .object(&request.path)
                .map_or(MockResponse::status(404, "NotFound"), |o| MockResponse::Json(200, o)),
            "POST" => {
                let name = request.body["metadata"]["name"].as_str().unwrap();
                let path = format!("{}/{name}", request.path);
                if self.object(&path).is_some() {
                    return MockResponse::status(409, "AlreadyExists");
                }
                self.put(&path, request.body.clone());
                MockResponse::Json(201, self.object(&path).unwrap())
            }
            "PUT" => {
                let Some(there) = self.object(&request.path) else {
                    return MockResponse::status(404, "NotFound");
                };
                let version = &request.body["metadata"]["resourceVersion"];
                if *version != there["metadata"]["resourceVersion"] {
                    return MockResponse::status(409, "Conflict");
                }
                self.put(&request.path, request.body.clone());
                MockResponse::Json(200, self.object(&request.path).unwrap())
            }
            other => panic!("{other} is not mocked"),
        }
    }
}
