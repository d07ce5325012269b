//! Collects the steps of an operation: the changes of a namespace's objects, and the log lines of its pods and of the
//! operator. It follows the logs while the operation runs, because a deleted pod takes its log along.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::ready;
use std::time::Duration;

use anyhow::{Context, Result};
use api::names::labels;
use api::{PostgresBackup, PostgresCluster, PostgresDatabase, PostgresRole};
use futures::stream::{self, LocalBoxStream, SelectAll};
use futures::{AsyncBufReadExt, StreamExt as _};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{DynamicObject, LogParams};
use kube::core::ApiResource;
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, Client, ResourceExt as _};
use serde_json::Value;
use tokio::sync::Notify;

use super::timeline::Step;
use crate::cluster::HANG_LIMIT;
use crate::diagnose::parse_log_line;
use crate::world::{E2eWorld, now};

/// The time in which logs are opened before an operation, and in which their last lines arrive after it.
const SETTLING_TIME: Duration = Duration::from_millis(300);
/// The fields whose changes are steps, besides conditions, containers and the label `role`.
const FIELDS: [&str; 7] = [
    "/spec/nodeName",
    "/spec/instances",
    "/status/phase",
    "/status/master",
    "/status/epoch",
    "/status/upgrade/step",
    "/endpoints/0/targetRef/name",
];

enum Observation {
    /// The kind of an object, and what has happened to it.
    Changed(String, Box<watcher::Event<DynamicObject>>),
    Logged(Step),
}

pub(super) struct Observer {
    client: Client,
    since: Timestamp,
    sources: SelectAll<LocalBoxStream<'static, Observation>>,
    /// The number of watches that have listed their objects.
    listed: usize,
    /// What was last seen of each object, by its UID.
    facts: BTreeMap<String, BTreeSet<String>>,
    /// The IDs of the containers whose logs are followed.
    followed: BTreeSet<String>,
    steps: Vec<Step>,
}

impl Observer {
    pub(super) async fn start(world: &E2eWorld, namespace: &str) -> Result<Self> {
        let pods = ApiResource::erase::<Pod>(&());
        let of_operator = watcher::Config::default().labels("app.kubernetes.io/name=matriarch-operator");
        let mut sources = SelectAll::new();
        sources.push(watch(Api::all_with(world.client.clone(), &pods), of_operator, pods.kind.clone()));
        for resource in [
            pods,
            ApiResource::erase::<PersistentVolumeClaim>(&()),
            ApiResource::erase::<Lease>(&()),
            ApiResource::erase::<EndpointSlice>(&()),
            ApiResource::erase::<PostgresCluster>(&()),
            ApiResource::erase::<PostgresRole>(&()),
            ApiResource::erase::<PostgresDatabase>(&()),
            ApiResource::erase::<PostgresBackup>(&()),
        ] {
            let objects = Api::namespaced_with(world.client.clone(), namespace, &resource);
            sources.push(watch(objects, watcher::Config::default(), resource.kind));
        }
        let watches = sources.len();
        let mut observer = Self {
            client: world.client.clone(),
            since: Timestamp::now(),
            sources,
            listed: 0,
            facts: BTreeMap::new(),
            followed: BTreeSet::new(),
            steps: Vec::new(),
        };
        let listing = async {
            while observer.listed < watches {
                observer.observe_next().await;
            }
        };
        tokio::time::timeout(HANG_LIMIT, listing).await.context("list the objects of the namespace")?;
        observer.settle().await;
        Ok(observer)
    }

    /// Collects steps until the future is dropped. Notifies `changed` of each change of an object.
    pub(super) async fn run(&mut self, changed: &Notify) -> Infallible {
        loop {
            if self.observe_next().await {
                changed.notify_one();
            }
        }
    }

    pub(super) async fn finish(mut self) -> Vec<Step> {
        self.settle().await;
        self.steps
    }

    async fn settle(&mut self) {
        let _ = tokio::time::timeout(SETTLING_TIME, self.run(&Notify::new())).await;
    }

    /// Returns whether an object has changed.
    async fn observe_next(&mut self) -> bool {
        match self.sources.next().await {
            Some(Observation::Changed(kind, event)) => {
                self.note_event(&kind, *event);
                true
            }
            Some(Observation::Logged(step)) => {
                self.steps.push(step);
                false
            }
            None => std::future::pending().await,
        }
    }

    fn note_event(&mut self, kind: &str, event: watcher::Event<DynamicObject>) {
        let (object, news) = match event {
            watcher::Event::Init => return,
            watcher::Event::InitDone => {
                self.listed += 1;
                return;
            }
            watcher::Event::Delete(object) => (object, vec!["is gone".to_owned()]),
            watcher::Event::Apply(object) | watcher::Event::InitApply(object) => {
                self.follow_logs(&object);
                let known = self.facts.entry(object.uid().unwrap_or_default()).or_default();
                let current = describe(&object);
                let news: Vec<String> = current.difference(known).cloned().collect();
                *known = current;
                (object, news)
            }
        };
        if !news.is_empty() {
            let text = format!("{kind} {}: {}", object.name_any(), news.join("; "));
            self.steps.push(Step { at: now(), text });
        }
    }

    fn follow_logs(&mut self, object: &DynamicObject) {
        for container in items(&object.data["status"]["containerStatuses"]) {
            if let (Some(id), Some(name)) = (container["containerID"].as_str(), container["name"].as_str())
                && container["state"]["running"].is_object()
                && self.followed.insert(id.to_owned())
            {
                let pods = Api::namespaced(self.client.clone(), &object.namespace().unwrap_or_default());
                let parameters = LogParams {
                    container: Some(name.to_owned()),
                    follow: true,
                    since_time: Some(self.since),
                    ..LogParams::default()
                };
                self.sources.push(follow_log(pods, object.name_any(), parameters));
            }
        }
    }
}

fn watch(
    objects: Api<DynamicObject>,
    config: watcher::Config,
    kind: String,
) -> LocalBoxStream<'static, Observation> {
    let events = watcher(objects, config).default_backoff().filter_map(|event| ready(event.ok()));
    events.map(move |event| Observation::Changed(kind.clone(), Box::new(event))).boxed_local()
}

/// Ends with the container, or at the first error.
fn follow_log(pods: Api<Pod>, pod: String, parameters: LogParams) -> LocalBoxStream<'static, Observation> {
    let open = async move {
        let log = pods.log_stream(&pod, &parameters).await.ok();
        let lines = stream::iter(log).flat_map(AsyncBufReadExt::lines).take_while(|line| ready(line.is_ok()));
        lines.filter_map(move |line| ready(line.ok().and_then(|line| read_step(&pod, &line))))
    };
    stream::once(open).flatten().map(Observation::Logged).boxed_local()
}

fn read_step(pod: &str, line: &str) -> Option<Step> {
    let (at, text) = parse_log_line(line)?;
    Some(Step { at: at.as_microsecond().try_into().ok()?, text: format!("{pod} logs {text}") })
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The facts about an object of any kind. Each new fact is a part of a step.
fn describe(object: &DynamicObject) -> BTreeSet<String> {
    let word = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let state = if object.metadata.deletion_timestamp.is_some() { "is being deleted" } else { "exists" };
    let mut facts = BTreeSet::from([state.to_owned()]);
    facts.extend(object.labels().get(labels::ROLE).map(|role| format!("role={role}")));
    facts.extend(FIELDS.iter().filter_map(|field| Some(format!("{field}={}", object.data.pointer(field)?))));
    let status = &object.data["status"];
    for condition in items(&status["conditions"]) {
        let [type_, value, message] = ["type", "status", "message"].map(|key| word(&condition[key]));
        // Only a pod has this field. The kubelet's messages repeat the states of its containers.
        let message = if status["qosClass"].is_null() { message } else { String::new() };
        facts.insert(format!("{type_}={value} {message}").trim_end().to_owned());
    }
    for container in items(&status["initContainerStatuses"]).chain(items(&status["containerStatuses"])) {
        let phases = container["state"].as_object().into_iter().flatten();
        facts.extend(phases.map(|(phase, _)| format!("{} {phase}", word(&container["name"]))));
    }
    facts
}
