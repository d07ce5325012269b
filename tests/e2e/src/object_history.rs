//! Logs every change to the members' pods, the record, and the endpoints of the write Service `pgwrite`.
//!
//! The history answers two questions:
//! - Was an endpoint of `pgwrite` ever stale? Stale means that no running pod has its address and UID (K3).
//! - Which member was the leader when a given pod began to terminate?
//!
//! The changes come from watches, because polling would miss some. They are ordered by `resourceVersion`,
//! which is a single counter for all objects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use api::names::{self, labels};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt;
use kube::api::{Api, ListParams, WatchEvent, WatchParams};
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;

use crate::cluster::Cluster;
use crate::snapshot::record_of;
use crate::world::E2eWorld;

/// An IP address from an EndpointSlice, and the pod UID from its `targetRef`.
pub(crate) type Endpoint = (String, Option<String>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Change {
    /// The new state of a pod, or `None` if the pod is gone.
    Pod {
        uid: String,
        name: String,
        state: Option<PodState>,
    },
    /// The new endpoints of an EndpointSlice of `pgwrite`.
    Slice {
        name: String,
        endpoints: Vec<Endpoint>,
    },
    Leader {
        name: Option<String>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct PodState {
    ip: Option<String>,
    /// Whether the pod is being deleted.
    leaving: bool,
    /// Whether the containers have terminated for good, so that another pod may get the address.
    ended: bool,
}

#[derive(Debug, Clone)]
struct VersionedChange {
    version: u64,
    received: Instant,
    change: Change,
}

/// An endpoint that pointed to no running pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StaleEndpoint {
    pub(crate) endpoint: Endpoint,
    /// How long the endpoint was stale, measured by when the watch events arrived.
    pub(crate) lasted: Duration,
}

#[derive(Debug, Default)]
struct EventLog {
    events: Vec<VersionedChange>,
    /// Why a watch ended. If this is set, changes may be missing.
    ended: Option<String>,
}

pub(crate) struct ObjectHistory {
    log: Arc<Mutex<EventLog>>,
    /// Dropping this set aborts the watches.
    _watches: JoinSet<()>,
}

impl ObjectHistory {
    /// Starts the watches. The API server ends them after 290 s, and from then on all queries fail.
    pub(crate) async fn watch(world: &E2eWorld, cluster: &Cluster) -> Result<Self> {
        let log = Arc::new(Mutex::new(EventLog::default()));
        let mut watches = JoinSet::new();
        let service = cluster.write_host();
        let service = service.split('.').next().unwrap_or_default();
        let lease = names::lease(&cluster.name);
        // Watch the pods first, because each endpoint in a slice is checked against the known pods.
        let members = WatchParams::default().labels(&format!("{}={}", labels::CLUSTER, cluster.name));
        watch_kind(world.api(&cluster.namespace), &mut watches, &log, members, pod_change).await?;
        let record = WatchParams::default().fields(&format!("metadata.name={lease}"));
        watch_kind(world.api(&cluster.namespace), &mut watches, &log, record, leader_change).await?;
        let slices = WatchParams::default().labels(&format!("{}={service}", labels::SLICE_SERVICE));
        watch_kind(world.api(&cluster.namespace), &mut watches, &log, slices, slice_change).await?;
        let history = Self { log, _watches: watches };
        ensure!(
            history.lock()?.events.iter().any(|event| matches!(event.change, Change::Slice { .. })),
            "no slice belongs to {service}"
        );
        Ok(history)
    }

    fn lock(&self) -> Result<MutexGuard<'_, EventLog>> {
        let log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(why) = &log.ended {
            bail!("a watch ended, so something may have been missed: {why}");
        }
        Ok(log)
    }

    fn in_order(&self) -> Result<Vec<VersionedChange>> {
        let mut events = self.lock()?.events.clone();
        // Objects that existed at the start all have version 0. The stable sort keeps pods before slices.
        events.sort_by_key(|event| event.version);
        Ok(events)
    }

    /// Returns the endpoints of `pgwrite` according to the latest watch events.
    pub(crate) fn write_endpoints(&self) -> Result<BTreeSet<Endpoint>> {
        let mut slices: BTreeMap<String, Vec<Endpoint>> = BTreeMap::new();
        for event in self.in_order()? {
            if let Change::Slice { name, endpoints } = event.change {
                slices.insert(name, endpoints);
            }
        }
        Ok(slices.into_values().flatten().collect())
    }

    pub(crate) fn stale_endpoints(&self) -> Result<Vec<StaleEndpoint>> {
        Ok(find_stale(&self.in_order()?, Instant::now()))
    }

    /// Returns the name of the leader at the time when `pod` began to terminate. The name is empty if there
    /// was no leader. Returns `None` if `pod` is not terminating yet.
    pub(crate) fn leader_when_leaving(&self, pod: &str) -> Result<Option<String>> {
        leader_when_leaving(&self.in_order()?, pod)
    }
}

/// Lists the objects of one kind, and then watches for changes since the list's `resourceVersion`.
async fn watch_kind<K>(
    objects: Api<K>,
    watches: &mut JoinSet<()>,
    log: &Arc<Mutex<EventLog>>,
    what: WatchParams,
    change: fn(&K, bool) -> Result<Change>,
) -> Result<()>
where
    K: kube::Resource + Clone + std::fmt::Debug + DeserializeOwned + Send + 'static,
{
    let list = ListParams {
        label_selector: what.label_selector.clone(),
        field_selector: what.field_selector.clone(),
        ..ListParams::default()
    };
    let list = objects.list(&list).await.context("list what is watched")?;
    let version = list.metadata.resource_version.context("a list without a version")?;
    for object in &list.items {
        let change = change(object, false)?;
        let mut log = log.lock().unwrap_or_else(PoisonError::into_inner);
        // Give the listed objects version 0, so that they sort before all changes from the watches.
        log.events.push(VersionedChange { version: 0, received: Instant::now(), change });
    }
    let log = Arc::clone(log);
    watches.spawn(async move {
        let why = follow_watch(&objects, &what, &version, change, &log).await;
        let mut log = log.lock().unwrap_or_else(PoisonError::into_inner);
        log.ended = Some(why.map_or_else(|error| format!("{error:#}"), |()| "closed".to_owned()));
    });
    Ok(())
}

async fn follow_watch<K>(
    objects: &Api<K>,
    what: &WatchParams,
    version: &str,
    change: fn(&K, bool) -> Result<Change>,
    log: &Mutex<EventLog>,
) -> Result<()>
where
    K: kube::Resource + Clone + std::fmt::Debug + DeserializeOwned,
{
    use futures::TryStreamExt as _;
    let stream = objects.watch(what, version).await.context("watch")?;
    futures::pin_mut!(stream);
    while let Some(event) = stream.try_next().await.context("watch")? {
        let (object, gone) = match event {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => (object, false),
            WatchEvent::Deleted(object) => (object, true),
            WatchEvent::Bookmark(_) => continue,
            WatchEvent::Error(status) => bail!("{status:?}"),
        };
        let version = object.resource_version().and_then(|version| version.parse().ok());
        let event = VersionedChange {
            version: version.context("an object's version is no number")?,
            received: Instant::now(),
            change: change(&object, gone)?,
        };
        log.lock().unwrap_or_else(PoisonError::into_inner).events.push(event);
    }
    Ok(())
}

#[expect(clippy::unnecessary_wraps, reason = "`watch_kind` takes a fallible function")]
fn pod_change(pod: &Pod, gone: bool) -> Result<Change> {
    let status = pod.status.as_ref();
    let phase = status.and_then(|status| status.phase.as_deref());
    let state = PodState {
        ip: status.and_then(|status| status.pod_ip.clone()),
        leaving: pod.metadata.deletion_timestamp.is_some(),
        ended: matches!(phase, Some("Succeeded" | "Failed")),
    };
    Ok(Change::Pod {
        uid: pod.uid().unwrap_or_default(),
        name: pod.name_any(),
        state: (!gone).then_some(state),
    })
}

#[expect(clippy::unnecessary_wraps, reason = "`watch_kind` takes a fallible function")]
fn slice_change(slice: &EndpointSlice, gone: bool) -> Result<Change> {
    let mut endpoints = Vec::new();
    for endpoint in slice.endpoints.iter().flatten().filter(|_| !gone) {
        let uid = endpoint.target_ref.as_ref().and_then(|target| target.uid.clone());
        endpoints.extend(endpoint.addresses.iter().map(|address| (address.clone(), uid.clone())));
    }
    Ok(Change::Slice { name: slice.name_any(), endpoints })
}

fn leader_change(lease: &Lease, gone: bool) -> Result<Change> {
    let record = record_of((!gone).then_some(lease))?;
    Ok(Change::Leader { name: record.and_then(|record| Some(record.leader?.name.0)) })
}

fn find_stale(events: &[VersionedChange], until: Instant) -> Vec<StaleEndpoint> {
    // An agent may write its address to the EndpointSlice before the kubelet writes it to the pod's status.
    // So while a pod's status has no address, use the first address that appears there later.
    let mut first: BTreeMap<&str, &str> = BTreeMap::new();
    for event in events {
        if let Change::Pod { uid, state: Some(PodState { ip: Some(ip), .. }), .. } = &event.change {
            first.entry(uid).or_insert(ip);
        }
    }
    let mut pods: BTreeMap<&str, &PodState> = BTreeMap::new();
    let mut slices: BTreeMap<&str, &Vec<Endpoint>> = BTreeMap::new();
    let mut since: BTreeMap<Endpoint, Instant> = BTreeMap::new();
    let mut found = Vec::new();
    for (index, event) in events.iter().enumerate() {
        match &event.change {
            Change::Pod { uid, state: Some(state), .. } => {
                pods.insert(uid, state);
            }
            Change::Pod { uid, state: None, .. } => {
                pods.remove(uid.as_str());
            }
            Change::Slice { name, endpoints } => {
                slices.insert(name, endpoints);
            }
            Change::Leader { .. } => continue,
        }
        // The events with version 0 together form the initial state. Apply all of them before checking.
        if events.get(index + 1).is_some_and(|next| next.version == 0) {
            continue;
        }
        let leads_somewhere = |(ip, uid): &Endpoint| {
            let Some(uid) = uid.as_deref() else { return false };
            let Some(pod) = pods.get(uid).filter(|pod| !pod.ended) else { return false };
            pod.ip.as_deref().or_else(|| first.get(uid).copied()) == Some(ip.as_str())
        };
        let wrong: BTreeSet<&Endpoint> =
            slices.values().copied().flatten().filter(|one| !leads_somewhere(one)).collect();
        since.retain(|endpoint, begun| {
            let lasts = wrong.contains(endpoint);
            if !lasts {
                let lasted = event.received.saturating_duration_since(*begun);
                found.push(StaleEndpoint { endpoint: endpoint.clone(), lasted });
            }
            lasts
        });
        for endpoint in wrong {
            since.entry(endpoint.clone()).or_insert(event.received);
        }
    }
    let lasting = since.into_iter().map(|(endpoint, begun)| {
        let lasted = until.saturating_duration_since(begun);
        StaleEndpoint { endpoint, lasted }
    });
    found.extend(lasting);
    found
}

fn leader_when_leaving(events: &[VersionedChange], pod: &str) -> Result<Option<String>> {
    let mut leader = None;
    for event in events {
        match &event.change {
            Change::Leader { name } => leader = Some(name.clone().unwrap_or_default()),
            Change::Pod { name, state, .. } if name == pod => {
                if state.as_ref().is_none_or(|state| state.leaving) {
                    return Ok(Some(leader.context("a pod left before a record was seen")?));
                }
            }
            Change::Pod { .. } | Change::Slice { .. } => {}
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn events(changes: &[(u64, Change)]) -> Vec<VersionedChange> {
        let start = Instant::now();
        let event = |(version, change): &(u64, Change)| VersionedChange {
            version: *version,
            received: start + Duration::from_secs(*version),
            change: change.clone(),
        };
        changes.iter().map(event).collect()
    }

    fn pod(uid: &str, ip: Option<&str>) -> Change {
        let state = PodState { ip: ip.map(str::to_owned), leaving: false, ended: false };
        Change::Pod { uid: uid.into(), name: "pg-0".into(), state: Some(state) }
    }

    fn leaving(uid: &str, ip: &str, ended: bool) -> Change {
        let state = PodState { ip: Some(ip.into()), leaving: true, ended };
        Change::Pod { uid: uid.into(), name: "pg-0".into(), state: Some(state) }
    }

    fn gone(uid: &str) -> Change {
        Change::Pod { uid: uid.into(), name: "pg-0".into(), state: None }
    }

    fn slice(endpoints: &[(&str, &str)]) -> Change {
        let endpoints = endpoints.iter().map(|(ip, uid)| ((*ip).into(), Some((*uid).into()))).collect();
        Change::Slice { name: "pgwrite".into(), endpoints }
    }

    fn leader(name: &str) -> Change {
        Change::Leader { name: Some(name.into()) }
    }

    fn stale_endpoints(changes: &[(u64, Change)]) -> Vec<(String, u64)> {
        let events = events(changes);
        let until = events.first().unwrap().received + Duration::from_secs(100);
        find_stale(&events, until).into_iter().map(|one| (one.endpoint.0, one.lasted.as_secs())).collect()
    }

    #[test]
    fn a_route_that_is_emptied_before_the_pod_ends_is_never_stale() {
        let good = [
            (0, pod("a", Some("10.0.0.1"))),
            (0, slice(&[("10.0.0.1", "a")])),
            (1, leaving("a", "10.0.0.1", false)),
            (2, slice(&[])),
            (3, leaving("a", "10.0.0.1", true)),
            (4, gone("a")),
            (5, pod("b", None)),
            (6, slice(&[("10.0.0.2", "b")])),
            (7, pod("b", Some("10.0.0.2"))),
        ];
        assert_eq!(stale_endpoints(&good), []);
    }

    #[test]
    fn k3_a_recycled_address_and_a_gone_uid_are_stale_for_as_long_as_they_are_there() {
        let start = [(0, pod("a", Some("10.0.0.1"))), (0, slice(&[("10.0.0.1", "a")]))];
        let with = |more: &[(u64, Change)]| stale_endpoints(&[&start[..], more].concat());
        assert_eq!(with(&[(2, gone("a")), (5, slice(&[]))]), [("10.0.0.1".to_owned(), 3)]);
        // Another pod reuses the address. Only the UID shows that the endpoint is stale.
        assert_eq!(with(&[(2, gone("a")), (3, pod("b", Some("10.0.0.1")))]).len(), 1);
        assert_eq!(with(&[(2, leaving("a", "10.0.0.1", true)), (3, slice(&[]))]).len(), 1);
        assert_eq!(with(&[(2, pod("a", Some("10.0.0.9")))]), [("10.0.0.1".to_owned(), 98)]);
    }

    #[test]
    fn the_leader_when_a_pod_begins_to_leave_is_the_one_of_that_moment() {
        let begun = [(0, pod("a", Some("10.0.0.1"))), (0, leader("pg-0"))];
        assert_eq!(leader_when_leaving(&events(&begun), "pg-0").unwrap(), None);
        let handed = [&begun[..], &[(1, leader("pg-1")), (2, leaving("a", "10.0.0.1", false))]].concat();
        assert_eq!(leader_when_leaving(&events(&handed), "pg-0").unwrap().as_deref(), Some("pg-1"));
        let taken = [&begun[..], &[(1, gone("a")), (2, leader("pg-1"))]].concat();
        assert_eq!(leader_when_leaving(&events(&taken), "pg-0").unwrap().as_deref(), Some("pg-0"));
    }
}
