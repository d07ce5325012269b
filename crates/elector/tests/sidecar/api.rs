//! A mock API server for Leases, pod labels, one Service and its EndpointSlices. Each sidecar connects to its
//! own `MockListener`, so that a test can cut off a single sidecar.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use crate::process::{Sidecar, command};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListenerMode {
    Up,
    /// Never answers.
    Silent,
    /// Answers every request with 503.
    Down,
    /// Answers every request with 403.
    Forbidden,
    /// Answers 401 unless the request has this token.
    RequiresToken(&'static str),
    /// Answers every create request with 404, as if the namespace did not exist.
    NoNamespace,
    /// Answers the next create request with 409, because another client creates the Lease first.
    CreateRace,
}

#[derive(Debug, Default)]
struct MockObjects {
    revision: u64,
    by_path: BTreeMap<String, Value>,
    /// The watch events of Leases, each with its revision.
    events: Vec<(u64, Value)>,
    requests: Vec<(String, String)>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct MockLeaseApi(Arc<(Mutex<MockObjects>, Condvar)>);

#[derive(Debug, Clone)]
pub(crate) struct MockListener {
    api: MockLeaseApi,
    mode: Arc<Mutex<ListenerMode>>,
    address: SocketAddr,
}

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/shop/leases";
pub(crate) const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/shop/leases/web";

impl MockLeaseApi {
    fn lock(&self) -> MutexGuard<'_, MockObjects> {
        self.0.0.lock().unwrap()
    }

    pub(crate) fn get(&self, path: &str) -> Option<Value> {
        self.lock().by_path.get(path).cloned()
    }

    pub(crate) fn holder(&self) -> Option<String> {
        Some(self.get(LEASE)?["spec"]["holderIdentity"].as_str()?.to_owned())
    }

    pub(crate) fn put(&self, path: &str, object: Value) {
        put(&mut self.lock(), path, object);
        self.0.1.notify_all();
    }

    pub(crate) fn hold_lease(&self, holder: &str, seconds: u64) {
        self.put(
            LEASE,
            json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
                "metadata": {"name": "web", "namespace": "shop"},
                "spec": {"holderIdentity": holder, "leaseDurationSeconds": seconds}}),
        );
    }

    pub(crate) fn with_free_lease() -> Self {
        let api = Self::default();
        api.put(
            LEASE,
            json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
                "metadata": {"name": "web", "namespace": "shop", "annotations":
                    {"matriarch.dev/election": "{\"epoch\":1,\"renewal\":1,\"renewTime\":0}"}}, "spec": {}}),
        );
        api
    }

    pub(crate) fn delete_lease(&self) {
        let mut objects = self.lock();
        objects.revision += 1;
        let revision = objects.revision;
        if let Some(mut lease) = objects.by_path.remove(LEASE) {
            lease["metadata"]["resourceVersion"] = revision.to_string().into();
            objects.events.push((revision, json!({"type": "DELETED", "object": lease})));
        }
        drop(objects);
        self.0.1.notify_all();
    }

    /// The verb and path of each request that a `ListenerMode` has let through. A watch has the verb `WATCH`.
    pub(crate) fn requests(&self) -> Vec<(String, String)> {
        self.lock().requests.clone()
    }

    pub(crate) fn listen(&self) -> MockListener {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        let address = socket.local_addr().unwrap();
        let listener =
            MockListener { api: self.clone(), mode: Arc::new(Mutex::new(ListenerMode::Up)), address };
        let served = listener.clone();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let socket = tokio::net::TcpListener::from_std(socket).unwrap();
                let router = Router::new().fallback(answer).with_state(served);
                axum::serve(socket, router).await.unwrap();
            });
        });
        listener
    }
}

impl MockListener {
    pub(crate) fn set(&self, mode: ListenerMode) {
        *self.mode.lock().unwrap() = mode;
    }

    fn mode(&self) -> ListenerMode {
        *self.mode.lock().unwrap()
    }

    /// Writes a kubeconfig for this listener into `directory`, and returns a sidecar command that uses it.
    pub(crate) fn sidecar_command(&self, directory: &Path, arguments: &[&str]) -> Command {
        let (kubeconfig, address) = (directory.join("kubeconfig"), self.address);
        let text = format!(
            "apiVersion: v1\nkind: Config\nclusters: [{{name: c, cluster: {{server: 'http://{address}'}}}}]\n\
             users: [{{name: u, user: {{}}}}]\ncontexts: [{{name: x, context: {{cluster: c, user: u, namespace: shop}}}}]\n\
             current-context: x\n"
        );
        std::fs::write(&kubeconfig, text).unwrap();
        command(&kubeconfig, &[&["--election=web"], arguments].concat())
    }
}

impl Sidecar {
    pub(crate) fn start(listener: &MockListener, arguments: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let arguments = [&["--http=127.0.0.1:0"], arguments].concat();
        Self::spawn(listener.sidecar_command(directory.path(), &arguments), directory)
    }
}

fn put(objects: &mut MockObjects, path: &str, mut object: Value) {
    objects.revision += 1;
    let revision = objects.revision;
    object["metadata"]["resourceVersion"] = revision.to_string().into();
    if object["metadata"]["uid"].is_null() {
        object["metadata"]["uid"] = format!("uid-{revision}").into();
    }
    if path.starts_with(LEASES) {
        let kind = if objects.by_path.contains_key(path) { "MODIFIED" } else { "ADDED" };
        objects.events.push((revision, json!({"type": kind, "object": object})));
    }
    objects.by_path.insert(path.to_owned(), object);
}

fn refusal(code: u16, reason: &str, message: &str) -> Response {
    let body = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code,
        "reason": reason, "message": message});
    (StatusCode::from_u16(code).unwrap(), axum::Json(body)).into_response()
}

async fn answer(
    State(listener): State<MockListener>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let (path, query) = (uri.path().to_owned(), uri.query().unwrap_or_default().to_owned());
    let watch = query.contains("watch=true");
    match listener.mode() {
        ListenerMode::Silent => std::future::pending::<()>().await,
        ListenerMode::Down => return refusal(503, "ServiceUnavailable", "away"),
        ListenerMode::Forbidden => {
            return refusal(
                403,
                "Forbidden",
                "leases.coordination.k8s.io \"web\" is forbidden: User cannot do that",
            );
        }
        ListenerMode::RequiresToken(token)
            if headers.get(header::AUTHORIZATION).is_none_or(|sent| *sent != format!("Bearer {token}")) =>
        {
            return refusal(401, "Unauthorized", "Unauthorized");
        }
        ListenerMode::NoNamespace if method == Method::POST => {
            return refusal(404, "NotFound", "namespaces \"shop\" not found");
        }
        ListenerMode::CreateRace if method == Method::POST => {
            listener.set(ListenerMode::Up);
            listener.api.hold_lease("other_1", 60);
        }
        _ => {}
    }
    let verb = if watch { "WATCH".to_owned() } else { method.to_string() };
    listener.api.lock().requests.push((verb, path.clone()));
    if watch {
        return serve_watch(&listener, &query);
    }
    let object: Value = serde_json::from_slice(&body).unwrap_or(Value::Null);
    let mut objects = listener.api.lock();
    let current = objects.by_path.get(&path).cloned();
    let answer = match (method.as_str(), current) {
        ("GET", None) if path == LEASES => {
            let items: Vec<Value> = objects.by_path.get(LEASE).cloned().into_iter().collect();
            json!({"apiVersion": "coordination.k8s.io/v1", "kind": "LeaseList", "items": items,
                "metadata": {"resourceVersion": objects.revision.to_string()}})
        }
        ("GET", Some(object)) => object,
        ("POST", _) => {
            let path = format!("{path}/{}", object["metadata"]["name"].as_str().unwrap());
            if objects.by_path.contains_key(&path) {
                return refusal(409, "AlreadyExists", "it is there");
            }
            put(&mut objects, &path, object);
            objects.by_path[&path].clone()
        }
        ("PUT", Some(current)) => {
            if current["metadata"]["resourceVersion"] != object["metadata"]["resourceVersion"] {
                return refusal(409, "Conflict", "it changed");
            }
            put(&mut objects, &path, object);
            objects.by_path[&path].clone()
        }
        ("PATCH", Some(mut current)) => {
            current["metadata"]["labels"] = object["metadata"]["labels"].clone();
            put(&mut objects, &path, current.clone());
            current
        }
        _ => return refusal(404, "NotFound", "there is none"),
    };
    drop(objects);
    listener.api.0.1.notify_all();
    axum::Json(answer).into_response()
}

/// Streams the events after the requested `resourceVersion`. Ends after 2 s, or when the listener is `Down`.
fn serve_watch(listener: &MockListener, query: &str) -> Response {
    let from = query.split('&').find_map(|pair| pair.strip_prefix("resourceVersion=")).unwrap();
    let from: u64 = from.parse().unwrap();
    let (sender, receiver) = futures::channel::mpsc::unbounded();
    let listener = listener.clone();
    std::thread::spawn(move || {
        let (mutex, changed) = &*listener.api.0;
        let end = std::time::Instant::now() + Duration::from_secs(2);
        let mut last = from;
        let mut objects = mutex.lock().unwrap();
        while std::time::Instant::now() < end && listener.mode() != ListenerMode::Down {
            let news: Vec<_> =
                objects.events.iter().filter(|(revision, _)| *revision > last).cloned().collect();
            if listener.mode() != ListenerMode::Silent {
                for (revision, event) in news {
                    last = revision;
                    if sender.unbounded_send(Ok::<_, std::io::Error>(event.to_string() + "\n")).is_err() {
                        return;
                    }
                }
            }
            objects = changed.wait_timeout(objects, Duration::from_millis(50)).unwrap().0;
        }
    });
    Body::from_stream(receiver).into_response()
}
