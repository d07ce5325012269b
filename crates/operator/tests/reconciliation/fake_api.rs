//! A fake API server inside the test process. A closure answers its requests.

use std::{
    convert::Infallible,
    sync::{Arc, Mutex},
    time::Duration,
};

use http::{Request, Response};
use kube::{Client, client::Body};
use kubernetes::Calls;
use serde_json::{Value, json};

/// All requests so far. A body that is not JSON is logged as `null`.
pub(crate) type RequestLog = Arc<Mutex<Vec<Request<Value>>>>;

/// `answer` returns the status code and the body for each request.
pub(crate) fn fake_api(
    answer: impl Fn(&Request<Value>) -> (u16, Value) + Send + Sync + 'static,
) -> (Calls, RequestLog) {
    let (answer, requests) = (Arc::new(answer), RequestLog::default());
    let log = requests.clone();
    let service = tower::service_fn(move |request: Request<Body>| {
        let (answer, log) = (answer.clone(), log.clone());
        async move {
            let (head, body) = request.into_parts();
            let body = serde_json::from_slice(&body.collect_bytes().await.unwrap()).unwrap_or_default();
            let request = Request::from_parts(head, body);
            let (code, body) = answer(&request);
            log.lock().unwrap().push(request);
            let body = Body::from(body.to_string().into_bytes());
            Ok::<_, Infallible>(Response::builder().status(code).body(body).unwrap())
        }
    });
    (Calls::new(Client::new(service, "shop"), Duration::from_secs(1)), requests)
}

pub(crate) fn failure(code: u16, reason: &str, message: &str) -> (u16, Value) {
    (code, json!({"kind": "Status", "status": "Failure", "message": message, "reason": reason, "code": code}))
}
