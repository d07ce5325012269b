//! A small fake API server with the features that agents use: access to objects by name, lists and watches
//! by name, compare-and-swap, merge patches, and server-side apply of a status.
//!
//! Each server holds one namespace with one PostgresCluster. As on a real API server, a write that changes
//! nothing keeps the resourceVersion, and a watch never misses an event.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use serde_json::{Value, json};
use tokio::sync::watch;

/// A handle to the server. It is cheap to clone, and the server runs until the runtime ends.
#[derive(Clone)]
pub struct FakeApiServer {
    pub at: SocketAddr,
    store: Arc<ObjectStore>,
}

struct ObjectStore {
    state: Mutex<StoreContent>,
    version: watch::Sender<u64>,
}

#[derive(Default)]
struct StoreContent {
    version: u64,
    objects: BTreeMap<(String, String), Value>,
    events: Vec<WatchEvent>,
    is_unavailable: bool,
    /// Describes the last write for each writer and operation. An example of an operation is `update leases`.
    last_writes: BTreeMap<(String, String), String>,
    /// The writer and the reason of each Kubernetes Event.
    sent_events: Vec<(String, String)>,
    watch_delay: Duration,
    request_count: usize,
    refused_names: &'static [&'static str],
}

#[derive(Clone)]
struct WatchEvent {
    version: u64,
    kind: &'static str,
    resource: String,
    name: String,
    object: Value,
}

struct ParsedRequest<'a> {
    resource: &'a str,
    name: Option<&'a str>,
    query: BTreeMap<String, String>,
}

impl FakeApiServer {
    pub async fn start(at: SocketAddr) -> Self {
        let listener = tokio::net::TcpListener::bind(at).await.unwrap();
        let store = Arc::new(ObjectStore {
            state: Mutex::new(StoreContent::default()),
            version: watch::Sender::new(0),
        });
        let this = Self { at: listener.local_addr().unwrap(), store: Arc::clone(&store) };
        let router = Router::new().fallback(handle_request).with_state(store);
        tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        this
    }

    pub fn get(&self, resource: &str, name: &str) -> Option<Value> {
        self.store.get(resource, name)
    }

    /// Deletes an object that agents only get by name. No watch hears of it.
    pub fn remove_unwatched(&self, resource: &str, name: &str) {
        self.store.state.lock().unwrap().objects.remove(&(resource.to_owned(), name.to_owned()));
    }

    /// An unavailable server refuses all requests except watches, so that a test can still give orders.
    pub fn set_unavailable(&self, is_unavailable: bool) {
        self.store.state.lock().unwrap().is_unavailable = is_unavailable;
    }

    /// Creates or replaces an object, as the operator or a user would.
    pub fn put(&self, resource: &str, object: Value) {
        self.store.put(resource, object);
    }

    /// From now on, watches deliver their events late. Other requests stay fast.
    pub fn delay_watches(&self, delay: Duration) {
        self.store.state.lock().unwrap().watch_delay = delay;
    }

    /// From now on, agents cannot write the objects with these names, as if an admission policy forbade it.
    pub fn refuse_writes_of(&self, names: &'static [&'static str]) {
        self.store.state.lock().unwrap().refused_names = names;
    }

    /// Every version that an object has had, the oldest first.
    pub fn versions(&self, resource: &str, name: &str) -> Vec<Value> {
        let content = self.store.state.lock().unwrap();
        let events = content.events.iter().filter(|event| event.resource == resource && event.name == name);
        events.map(|event| event.object.clone()).collect()
    }

    pub fn request_count(&self) -> usize {
        self.store.state.lock().unwrap().request_count
    }

    pub fn has_event(&self, writer: &str, reason: &str) -> bool {
        self.store.state.lock().unwrap().sent_events.contains(&(writer.to_owned(), reason.to_owned()))
    }

    /// Describes the last write by `writer` that matches `what`, a verb and a resource: `update leases`.
    pub fn last_write(&self, writer: &str, what: &str) -> Option<String> {
        let content = self.store.state.lock().unwrap();
        content.last_writes.get(&(writer.to_owned(), what.to_owned())).cloned()
    }
}

impl ObjectStore {
    fn get(&self, resource: &str, name: &str) -> Option<Value> {
        self.state.lock().unwrap().objects.get(&(resource.to_owned(), name.to_owned())).cloned()
    }

    fn put(&self, resource: &str, mut object: Value) -> Value {
        let mut content = self.state.lock().unwrap();
        let name = object["metadata"]["name"].as_str().unwrap().to_owned();
        let key = (resource.to_owned(), name.clone());
        let stored = content.objects.get(&key).cloned();
        let next = content.version + 1;
        let kept = |field: &str, new: Value| match &stored {
            Some(stored) => stored["metadata"][field].clone(),
            None => new,
        };
        object["metadata"]["uid"] = match &object["metadata"]["uid"] {
            Value::String(uid) => uid.clone().into(),
            _ => kept("uid", format!("{resource}-{next}").into()),
        };
        object["metadata"]["resourceVersion"] = kept("resourceVersion", next.to_string().into());
        if stored.as_ref() == Some(&object) {
            return object;
        }
        object["metadata"]["resourceVersion"] = next.to_string().into();
        content.version = next;
        let kind = if stored.is_some() { "MODIFIED" } else { "ADDED" };
        content.events.push(WatchEvent {
            version: next,
            kind,
            resource: key.0.clone(),
            name,
            object: object.clone(),
        });
        content.objects.insert(key, object.clone());
        drop(content);
        self.version.send_replace(next);
        object
    }

    fn record_write(&self, writer: &str, verb: &str, resource: &str, label: String) {
        let mut content = self.state.lock().unwrap();
        content.last_writes.insert((writer.to_owned(), format!("{verb} {resource}")), label);
    }
}

async fn handle_request(
    State(store): State<Arc<ObjectStore>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let request = parse_request(&uri);
    store.state.lock().unwrap().request_count += 1;
    let writer = headers.get("authorization").and_then(|it| it.to_str().ok()).unwrap_or_default();
    let writer = writer.trim_start_matches("Bearer ");
    let sent: Value = serde_json::from_slice(&body).unwrap_or(Value::Null);
    let stored = request.name.and_then(|name| store.get(request.resource, name));
    let target = request.name.map_or_else(|| name_of(&sent), str::to_owned);
    let refused_names = store.state.lock().unwrap().refused_names;
    if method != Method::GET && refused_names.iter().any(|name| *name == target) {
        return refusal(StatusCode::FORBIDDEN, "Forbidden");
    }
    match (method.as_str(), stored) {
        ("GET", _) if request.query.get("watch").is_some_and(|it| it == "true") => {
            watch_changes(&store, &request)
        }
        _ if store.state.lock().unwrap().is_unavailable => {
            refusal(StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable")
        }
        ("GET", _) if request.name.is_none() => list(&store, &request),
        ("GET", Some(stored)) => axum::Json(stored).into_response(),
        ("POST", _) if request.resource == "events" => {
            let reason = sent["reason"].as_str().unwrap_or_default();
            store.record_write(writer, "send", "events", reason.to_owned());
            store.state.lock().unwrap().sent_events.push((writer.to_owned(), reason.to_owned()));
            axum::Json(sent).into_response()
        }
        ("POST", None) => {
            store.record_write(writer, "create", request.resource, name_of(&sent));
            (StatusCode::CREATED, axum::Json(store.put(request.resource, sent))).into_response()
        }
        ("PUT", Some(stored)) => {
            if sent["metadata"]["resourceVersion"] != stored["metadata"]["resourceVersion"] {
                return refusal(StatusCode::CONFLICT, "Conflict");
            }
            store.record_write(writer, "update", request.resource, describe_update(&stored, &sent));
            axum::Json(store.put(request.resource, sent)).into_response()
        }
        ("PATCH", Some(stored)) => {
            let differs = |field: &str| {
                !sent["metadata"][field].is_null() && sent["metadata"][field] != stored["metadata"][field]
            };
            if differs("uid") || differs("resourceVersion") {
                return refusal(StatusCode::CONFLICT, "Conflict");
            }
            let mut merged = stored.clone();
            if headers.get("content-type").is_some_and(|it| it == "application/apply-patch+yaml") {
                // Agents apply only statuses, and each field has one writer, so fields are simply replaced.
                for (key, value) in sent["status"].as_object().into_iter().flatten() {
                    merged["status"][key.as_str()] = value.clone();
                }
            } else {
                merge(&mut merged, &sent);
            }
            store.record_write(writer, "patch", request.resource, name_of(&stored));
            axum::Json(store.put(request.resource, merged)).into_response()
        }
        _ => refusal(StatusCode::NOT_FOUND, "NotFound"),
    }
}

/// Parses `…/namespaces/<namespace>/<resource>[/<name>[/status]]`.
fn parse_request(uri: &Uri) -> ParsedRequest<'_> {
    let mut parts = uri.path().split('/').skip_while(|part| *part != "namespaces").skip(2);
    let query = uri.query().unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
    let query = query.map(|(key, value)| (key.to_owned(), value.replace("%3D", "="))).collect();
    ParsedRequest { resource: parts.next().unwrap_or_default(), name: parts.next(), query }
}

impl ParsedRequest<'_> {
    fn selected_name(&self) -> &str {
        let selector = self.query.get("fieldSelector").map_or_default(String::as_str);
        selector.strip_prefix("metadata.name=").expect("agents may only list and watch by name (K17)")
    }
}

fn list(store: &ObjectStore, request: &ParsedRequest<'_>) -> Response {
    let content = store.state.lock().unwrap();
    let object = content.objects.get(&(request.resource.to_owned(), request.selected_name().to_owned()));
    let items: Vec<&Value> = object.into_iter().collect();
    let version = content.version.to_string();
    let list =
        json!({"kind": "List", "apiVersion": "v1", "metadata": {"resourceVersion": version}, "items": items});
    axum::Json(list).into_response()
}

fn watch_changes(store: &Arc<ObjectStore>, request: &ParsedRequest<'_>) -> Response {
    let number = |key: &str| request.query.get(key).and_then(|it| it.parse::<u64>().ok()).unwrap_or_default();
    let until = tokio::time::Instant::now() + Duration::from_secs(number("timeoutSeconds"));
    let (resource, name) = (request.resource.to_owned(), request.selected_name().to_owned());
    let from = (Arc::clone(store), store.version.subscribe(), number("resourceVersion"));
    let lines = futures::stream::unfold(from, move |(store, mut versions, mut seen)| {
        let (resource, name) = (resource.clone(), name.clone());
        async move {
            loop {
                let mut lines = String::new();
                versions.borrow_and_update();
                let events: Vec<WatchEvent> = {
                    let content = store.state.lock().unwrap();
                    let newer = content.events.partition_point(|event| event.version <= seen);
                    seen = seen.max(content.version);
                    content.events[newer..].to_vec()
                };
                for event in events.iter().filter(|it| it.resource == resource && it.name == name) {
                    lines.push_str(&json!({"type": event.kind, "object": event.object}).to_string());
                    lines.push('\n');
                }
                if !lines.is_empty() {
                    let delay = store.state.lock().unwrap().watch_delay;
                    if !delay.is_zero() {
                        tokio::time::sleep(delay).await;
                    }
                    return Some((Ok::<_, std::convert::Infallible>(lines), (store, versions, seen)));
                }
                if tokio::time::timeout_at(until, versions.changed()).await.is_err() {
                    return None;
                }
            }
        }
    });
    Body::from_stream(lines).into_response()
}

/// Applies a JSON merge patch (RFC 7386).
pub fn merge(into: &mut Value, patch: &Value) {
    let Some(fields) = patch.as_object() else { return };
    for (key, value) in fields {
        if value.is_null() {
            if let Some(into) = into.as_object_mut() {
                into.remove(key);
            }
        } else if value.is_object() && into[key.as_str()].is_object() {
            merge(&mut into[key.as_str()], value);
        } else {
            into[key.as_str()] = value.clone();
        }
    }
}

fn refusal(code: StatusCode, reason: &str) -> Response {
    let status = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "message": reason,
        "reason": reason, "code": code.as_u16(), "metadata": {}});
    (code, axum::Json(status)).into_response()
}

fn name_of(object: &Value) -> String {
    object["metadata"]["name"].as_str().unwrap_or_default().to_owned()
}

/// Returns the object's name and, for the Lease, the names of the record's changed fields. The crash tests
/// identify a write by this text.
fn describe_update(stored: &Value, new: &Value) -> String {
    let record = |of: &Value| -> Value {
        let text = of["metadata"]["annotations"][kubernetes::record::RECORD_ANNOTATION].as_str();
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    };
    let fields = crate::steps::differences(&record(stored), &record(new));
    if fields.is_empty() { name_of(new) } else { format!("{} ({fields})", name_of(new)) }
}
