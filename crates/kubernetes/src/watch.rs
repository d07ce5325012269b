//! Watches one object by name, and reports when the cached state may be stale.
//!
//! A Role with `resourceNames` allows a watch only with `fieldSelector metadata.name=…`, so a member needs
//! one watch for each object (K17). A silent watch can mean that nothing changed or that the network is down.
//! To tell the two apart, this module asks the API server to end each watch after a fixed period. If a watch
//! stays silent beyond that period, [`WatchState::problem`] reports it. A [pinged](WatchClient::shared) connection
//! needs no such proof, so its watches last for minutes.
//!
//! An object becomes `Missing` only through a complete list or a deletion event. An error or the end of a
//! watch never makes it `Missing`.

use crate::call::{Object, bounded};
use crate::checked_api::CheckedApi;
use futures::{StreamExt, TryStreamExt};
use kube::api::{ListParams, WatchEvent, WatchParams};
use std::{
    collections::BTreeMap,
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, task::JoinHandle};

mod connection;

pub use connection::WatchClient;

/// A watch on a pinged connection ends up to [`JITTER_SECONDS`] before this time.
const PINGED_PERIOD: Duration = Duration::from_secs(300);
const JITTER_SECONDS: u64 = 30;

/// The default time after which the API server ends a watch.
pub const PERIOD: Duration = Duration::from_secs(15);

/// A connection counts as dead if it is silent for the watch's period plus this time.
const GRACE: Duration = Duration::from_secs(3);

const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lookup<K> {
    Known(Arc<K>),
    /// The API server has reported that there is no such object.
    Missing,
    /// The API server has not answered yet.
    Unknown,
}

#[derive(Debug, Clone)]
pub struct WatchState<K> {
    /// The objects by name; `None` until the first list is complete.
    pub objects: Option<Arc<BTreeMap<String, Arc<K>>>>,
    /// The last error, unless a watch has begun since.
    pub problem: Option<Arc<str>>,
}

impl<K> Default for WatchState<K> {
    fn default() -> Self {
        Self { objects: None, problem: None }
    }
}

impl<K> WatchState<K> {
    pub fn lookup(&self, name: &str) -> Lookup<K> {
        match self.objects.as_ref().map(|objects| objects.get(name)) {
            Some(Some(object)) => Lookup::Known(object.clone()),
            Some(None) => Lookup::Missing,
            None => Lookup::Unknown,
        }
    }
}

/// A running watch. Dropping this value stops the watch.
#[derive(Debug)]
pub struct Watch<K> {
    seen: watch::Receiver<WatchState<K>>,
    task: JoinHandle<()>,
}

impl<K> Drop for Watch<K> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl<K: Object> Watch<K> {
    /// Pass [`crate::client::Clients::watches`] as `client`. It has no read timeout, so idle watches last.
    pub fn start(client: impl Into<WatchClient>, namespace: &str, name: &str, period: Duration) -> Self {
        let (sender, seen) = watch::channel(WatchState::default());
        let client: WatchClient = client.into();
        let api = CheckedApi::namespaced(client.client.clone(), namespace);
        let mut interruptions = client.interruptions((K::kind(&()).into(), name.to_owned()));
        let (selector, version) = (format!("metadata.name={name}"), watch::Sender::new(None));
        let task = tokio::spawn(async move {
            while !sender.is_closed() {
                tokio::select! {
                    biased;
                    () = run_watch(&client, &api, &selector, period, &version, &sender) => {}
                    () = interruptions.next(&version) => {}
                }
            }
        });
        Self { seen, task }
    }

    pub fn named(client: impl Into<WatchClient>, namespace: &str, name: &str) -> Self {
        Self::start(client, namespace, name, PERIOD)
    }

    pub fn state(&self) -> WatchState<K> {
        self.seen.borrow().clone()
    }

    /// Returns a receiver that is notified when an object changes or an error occurs.
    pub fn subscribe(&self) -> watch::Receiver<WatchState<K>> {
        self.seen.clone()
    }
}

async fn run_watch<K: Object>(
    client: &WatchClient,
    api: &CheckedApi<K>,
    field_selector: &str,
    period: Duration,
    version: &watch::Sender<Option<String>>,
    sender: &watch::Sender<WatchState<K>>,
) {
    let mut pause = MIN_BACKOFF;
    while !sender.is_closed() {
        let started = tokio::time::Instant::now();
        let following = version.borrow().is_some();
        let outcome = if following {
            receive_events(client, api, field_selector, period, version, sender).await
        } else {
            let listed = list_objects(client, api, field_selector, period.min(PERIOD), sender).await;
            listed.map(|listed| version.send_modify(|version| *version = Some(listed)))
        };
        match outcome {
            Ok(()) => {
                if following {
                    pause = MIN_BACKOFF;
                }
                // Avoid a busy loop if the server ends each watch immediately.
                if following && started.elapsed() < MIN_BACKOFF {
                    tokio::time::sleep(MIN_BACKOFF).await;
                }
            }
            // The next turn lists again, because a restore of etcd may have taken the versions back.
            Err(why) => {
                version.send_replace(None);
                sender.send_if_modified(|seen| {
                    let changed = seen.problem.as_deref() != Some(&why);
                    seen.problem = Some(why.as_str().into());
                    changed
                });
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(MAX_BACKOFF);
            }
        }
    }
}

/// Replaces the state with a complete list, and returns the resourceVersion to watch from.
async fn list_objects<K: Object>(
    client: &WatchClient,
    api: &CheckedApi<K>,
    field_selector: &str,
    timeout: Duration,
    sender: &watch::Sender<WatchState<K>>,
) -> Result<String, String> {
    let params = ListParams::default().fields(field_selector);
    let list =
        bounded("list", timeout, api.list(&params)).await.map_err(|error| client.note_failure(&error))?;
    let version = list.metadata.resource_version.clone();
    let objects: BTreeMap<_, _> = list
        .items
        .into_iter()
        .filter_map(|object| Some((object.meta().name.clone()?, Arc::new(object))))
        .collect();
    sender.send_modify(|seen| seen.objects = Some(Arc::new(objects)));
    version.filter(|version| !version.is_empty()).ok_or_else(|| "a list without a version".to_owned())
}

/// Applies events until the server ends the watch, and keeps the resourceVersion to resume from in `version`.
async fn receive_events<K: Object>(
    client: &WatchClient,
    api: &CheckedApi<K>,
    field_selector: &str,
    period: Duration,
    version: &watch::Sender<Option<String>>,
    sender: &watch::Sender<WatchState<K>>,
) -> Result<(), String> {
    let (expects_pings, time_to_open) = (client.is_pinged(), period.min(PERIOD) + GRACE);
    let jitter = Duration::from_secs(RandomState::new().hash_one(field_selector) % JITTER_SECONDS);
    let period = if expects_pings { PINGED_PERIOD.saturating_sub(jitter) } else { period };
    let from = version.borrow().clone().unwrap_or_default();
    let params = WatchParams::default().timeout(u32::try_from(period.as_secs()).unwrap_or(u32::MAX).max(1));
    let params = params.fields(field_selector);
    let limit = period + GRACE;
    let stream = bounded("watch", time_to_open, api.watch(&params, &from))
        .await
        .map_err(|error| client.note_failure(&error))?;
    if expects_pings && !client.is_pinged() {
        return Ok(());
    }
    clear_problem(sender);
    let mut stream = stream.into_stream().boxed();
    loop {
        let event = match tokio::time::timeout(limit, stream.next()).await {
            Err(_) => return Err("the watch fell silent".to_owned()),
            Ok(None) => return Ok(()),
            Ok(Some(Err(error))) => return Err(error.to_string()),
            Ok(Some(Ok(event))) => event,
        };
        let (object, present) = match event {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => (object, true),
            WatchEvent::Deleted(object) => (object, false),
            WatchEvent::Bookmark(bookmark) => {
                version.send_replace(Some(bookmark.metadata.resource_version));
                clear_problem(sender);
                continue;
            }
            WatchEvent::Error(status) => return Err(status.message),
        };
        if let Some(newer) = &object.meta().resource_version {
            version.send_replace(Some(newer.clone()));
        }
        let Some(name) = object.meta().name.clone() else { continue };
        sender.send_modify(|seen| {
            let objects = Arc::make_mut(seen.objects.get_or_insert_default());
            if present {
                objects.insert(name, Arc::new(object));
            } else {
                objects.remove(&name);
            }
            seen.problem = None;
        });
    }
}

/// Clears `problem`. Notifies receivers only if it was set, so that bookmark events do not wake them.
fn clear_problem<K>(sender: &watch::Sender<WatchState<K>>) {
    sender.send_if_modified(|seen| seen.problem.take().is_some());
}

#[cfg(test)]
mod tests {
    use super::{Lookup, Watch};
    use crate::mock::{MockRequest, MockResponse, api_server};
    use k8s_openapi::api::core::v1::ConfigMap;
    use serde_json::{Value, json};
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    fn map(version: u32, value: &str) -> Value {
        json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"k": value},
               "metadata": {"name": "pg", "namespace": "shop", "uid": "u", "resourceVersion": version.to_string()}})
    }

    fn list(version: u32, items: &[Value]) -> MockResponse {
        MockResponse::Json(
            200,
            json!({"apiVersion": "v1", "kind": "ConfigMapList",
            "metadata": {"resourceVersion": version.to_string()}, "items": items}),
        )
    }

    fn events(events: &[(&str, Value)]) -> MockResponse {
        let lines =
            events.iter().map(|(kind, object)| json!({"type": kind, "object": object}).to_string() + "\n");
        MockResponse::Text(200, lines.collect())
    }

    fn is_watch(request: &MockRequest) -> bool {
        request.query.contains("watch=true")
    }

    async fn until(watch: &Watch<ConfigMap>, wanted: impl Fn(&Lookup<ConfigMap>) -> bool) {
        let mut seen = watch.subscribe();
        let found = seen.wait_for(|seen| wanted(&seen.lookup("pg")));
        tokio::time::timeout(Duration::from_secs(60), found).await.unwrap().unwrap();
    }

    fn has_value(value: &'static str) -> impl Fn(&Lookup<ConfigMap>) -> bool {
        move |lookup| matches!(lookup, Lookup::Known(map) if map.data.as_ref().unwrap()["k"] == value)
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_lists_follows_and_resumes_by_name() {
        let (client, log) = api_server(|request| {
            if !is_watch(request) {
                list(1, &[map(1, "a")])
            } else if request.query.contains("resourceVersion=1") {
                events(&[("MODIFIED", map(2, "b"))])
            } else if request.query.contains("resourceVersion=2") {
                events(&[("DELETED", map(3, "b"))])
            } else {
                MockResponse::Silence
            }
        });
        let watch = Watch::<ConfigMap>::named(client, "shop", "pg");
        assert_eq!(watch.state().lookup("pg"), Lookup::Unknown);
        until(&watch, has_value("b")).await;
        until(&watch, |lookup| *lookup == Lookup::Missing).await;
        let requests = log.lock().unwrap();
        assert!(
            requests.iter().all(|request| request.query.contains("fieldSelector=metadata.name%3Dpg")),
            "K17"
        );
        let lists = requests.iter().filter(|request| !is_watch(request)).count();
        assert_eq!(lists, 1, "a clean end does not list again");
    }

    #[tokio::test(start_paused = true)]
    async fn errors_keep_the_last_state_and_say_what_is_wrong() {
        let (client, _) = api_server(|request| {
            if is_watch(request) { MockResponse::status(403, "Forbidden") } else { list(1, &[map(1, "a")]) }
        });
        let watch = Watch::<ConfigMap>::named(client, "shop", "pg");
        let mut seen = watch.subscribe();
        seen.wait_for(|seen| seen.problem.is_some()).await.unwrap();
        assert!(has_value("a")(&watch.state().lookup("pg")));
    }

    #[tokio::test(start_paused = true)]
    async fn an_expired_version_lists_again() {
        let has_expired = AtomicBool::new(false);
        let (client, _) = api_server(move |request| {
            if is_watch(request) {
                has_expired.store(true, Ordering::Relaxed);
                let expired = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure",
                    "code": 410, "reason": "Expired", "message": "too old"});
                return events(&[("ERROR", expired)]);
            }
            assert!(!request.query.contains("limit"));
            list(5, &[map(5, if has_expired.load(Ordering::Relaxed) { "new" } else { "old" })])
        });
        let watch = Watch::<ConfigMap>::start(client, "shop", "pg", Duration::from_secs(5));
        until(&watch, has_value("new")).await;
    }

    #[tokio::test(start_paused = true)]
    async fn versions_may_have_gone_back_after_an_error() {
        let is_restored = AtomicBool::new(false);
        let (client, log) = api_server(move |request| {
            if is_watch(request) {
                is_restored.store(true, Ordering::Relaxed);
                MockResponse::status(503, "ServiceUnavailable")
            } else if is_restored.load(Ordering::Relaxed) {
                list(2, &[map(2, "restored")])
            } else {
                list(9, &[map(9, "newest")])
            }
        });
        let watch = Watch::<ConfigMap>::named(client, "shop", "pg");
        until(&watch, has_value("restored")).await;
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(log.lock().unwrap().len() < 40, "a successful list does not end the backoff");
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_watch_that_lacks_a_change_lists_again_and_ever_more_rarely() {
        let (client, log) =
            api_server(|request| if is_watch(request) { events(&[]) } else { list(1, &[map(1, "a")]) });
        let client = super::WatchClient::shared(client);
        let _watches = ["pg", "other"].map(|name| Watch::<ConfigMap>::named(client.clone(), "shop", name));
        let lists = || log.lock().unwrap().iter().filter(|request| !is_watch(request)).count();
        // The new connections come after 2, 17, 47, 107 and 227 seconds.
        for (version, seconds, wanted) in [(1, 60, 2), (2, 1, 2), (2, 2, 3), (2, 300, 7)] {
            for _ in 0..seconds {
                client.note_version(&serde_json::from_value::<ConfigMap>(map(version, "b")).unwrap());
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            assert_eq!(lists(), wanted, "after {seconds} s with version {version}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silence_is_unknown() {
        let (client, _) = api_server(|_| MockResponse::Silence);
        let watch = Watch::<ConfigMap>::named(client, "shop", "pg");
        tokio::time::sleep(Duration::from_secs(120)).await;
        assert_eq!(watch.state().lookup("pg"), Lookup::Unknown);
        assert!(watch.state().problem.is_some());
    }
}
