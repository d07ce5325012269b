//! Publishes who leads: in the EndpointSlices of the Services `pgwrite`, `pgproxy` and `pgread`, the pod
//! labels, and the cluster's status (§4 step 8, K1–K4, K18, K19).
//!
//! The writes happen in that order, one at a time, in the background. A failed API call is retried, and
//! values that are already correct are not written. A leader whose pod terminates without a successor removes
//! that pod from `pgwrite`. An agent that does not lead only reports problems in the status. Every slice
//! carries an epoch, so that a former leader cannot overwrite what its successor has written (S5).

mod debounced_slice;
pub(crate) mod desired;
mod failed_writes;
pub(crate) mod member_pods;
pub(crate) mod own_pod;
mod proxy_slice;
pub(crate) mod route_drain;
mod secondary_writes;
mod slice_prefetch;
mod slice_watches;

use std::collections::BTreeMap;
use std::time::Duration;

use api::settings::ServiceSettings;
use ha::{Boot, Decision, Epoch, Instant, MemberName, RouteAction, View};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kubernetes::endpoint_slices::{EndpointTarget, IpFamily, Published, SliceState, Slices};
use kubernetes::labels::RoleLabel;
use kubernetes::pods::PodFacts;
use kubernetes::rollback::RollbackDetector;
use kubernetes::watch::{Lookup, WatchClient};
use kubernetes::{Calls, FieldManager};
use tokio::task::JoinHandle;

use crate::configuration::agent_config::AgentConfig;
use crate::peers::MemberNotes;
use crate::reporting::cluster_status::leader_report::LeaderReport;
pub(crate) use crate::reporting::cluster_status::{StatusField, apply_status};
use crate::reporting::last_failover::FailoverObserver;
use crate::reporting::leaderless_status;
use crate::reporting::leaderless_status::{LeaderlessStatus, ProblemsByMember};
use debounced_slice::DebouncedSlice;
use desired::{DesiredRoutes, ServingLeader};
use failed_writes::{FailedWrites, WriteTarget};
use own_pod::PodIdentity;
use proxy_slice::ProxySlice;
use slice_prefetch::SlicePrefetch;
use slice_watches::SliceWatches;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct RoutePublisher {
    calls: Calls,
    slices: Slices,
    watches: WatchClient,
    own_pod: PodIdentity,
    write: SliceWatches,
    running: Option<RunningCall>,
    not_before: Instant,
    slice_prefetch: SlicePrefetch,
    /// The last successful write of `pgwrite`. The protocol asks for it again until the watch shows it.
    published: Option<(Epoch, Instant)>,
    /// When `pgwrite` was emptied, unless it was written since. The protocol repeats that order too.
    retracted_at: Option<Instant>,
    /// In the order of [`DesiredRoutes::proxies`].
    proxies: [ProxySlice; 2],
    readers: DebouncedSlice,
    leaderless_status: LeaderlessStatus,
    written: WrittenInEpoch,
    lease: RollbackDetector,
    failovers: FailoverObserver,
    stored_failover: StoredFailover,
    /// The notes that each member, including this one, reports about itself for the cluster's status.
    notes: BTreeMap<MemberName, MemberNotes>,
    leader_report: LeaderReport,
}

struct RunningCall {
    /// The name in the log.
    what: &'static str,
    /// `None` if all other calls must wait for this one to succeed.
    target: Option<WriteTarget>,
    task: JoinHandle<anyhow::Result<CompletedCall>>,
}

#[derive(Debug, thiserror::Error)]
#[error("{service} was written by a later leader of epoch {by}")]
struct SupersededSlice {
    service: String,
    by: Epoch,
}

#[derive(Debug, Default)]
struct WrittenInEpoch {
    epoch: Epoch,
    /// When this leader first saw its gate open and `pgwrite` pointing at its pod.
    since: Instant,
    labels: BTreeMap<String, (String, Option<RoleLabel>, Instant)>,
    status: Option<api::LeaderStatus>,
    has_emptied: bool,
    failed: FailedWrites,
}

/// The value that `status.lastFailover` had before this member became the leader.
#[derive(Debug, Default)]
enum StoredFailover {
    #[default]
    Unread,
    Read(Option<api::LastFailover>),
}

/// A successful call to the API server, with the values that it wrote or read.
#[derive(Debug)]
enum CompletedCall {
    WriteSlice(Epoch),
    Retraction,
    Emptied(Epoch),
    /// With the index in [`DesiredRoutes::proxies`].
    ProxySlice(usize, Epoch, Vec<EndpointTarget>),
    ReadSlice(Epoch, Vec<EndpointTarget>),
    Label {
        epoch: Epoch,
        pod: String,
        uid: String,
        role: Option<RoleLabel>,
    },
    StoredFailover(Option<api::LastFailover>),
    Problems(ProblemsByMember),
    Status(Epoch, Box<api::LeaderStatus>),
}

impl RoutePublisher {
    pub(crate) fn new(config: &AgentConfig, boot: Boot, calls: Calls, watches: WatchClient) -> Self {
        let slices = Slices::new(calls.clone(), FieldManager::AGENT);
        let own_pod = PodIdentity {
            cluster: config.cluster.clone(),
            namespace: config.namespace.clone(),
            pod: config.pod_name.clone(),
            pod_uid: config.pod_uid.clone(),
            addresses: if config.pod_ips.is_empty() { vec![config.pod_ip] } else { config.pod_ips.clone() },
            node: config.node_name.clone(),
            boot,
        };
        Self {
            calls,
            slices,
            watches,
            own_pod,
            write: SliceWatches::default(),
            running: None,
            not_before: Instant::default(),
            slice_prefetch: SlicePrefetch::default(),
            published: None,
            retracted_at: None,
            proxies: Default::default(),
            readers: DebouncedSlice::default(),
            leaderless_status: LeaderlessStatus::default(),
            written: WrittenInEpoch::default(),
            lease: RollbackDetector::default(),
            failovers: FailoverObserver::default(),
            stored_failover: StoredFailover::default(),
            notes: BTreeMap::new(),
            leader_report: LeaderReport::default(),
        }
    }

    /// Takes note of failovers, so that this member can write `status.lastFailover` if it becomes the leader.
    pub(crate) fn observe_leader(&mut self, view: &View, decision: &Decision, now: Instant) {
        self.failovers.observe(view, decision, now, Time(jiff::Timestamp::now()));
        if let ha::RecordView::Known { record, .. } = &view.record
            && !record.names(&view.member)
            && !record.is_standby_site()
        {
            self.stored_failover = StoredFailover::Unread;
        }
    }

    pub(crate) fn set_notes(
        &mut self,
        own: &MemberName,
        notes: MemberNotes,
        mut others: BTreeMap<MemberName, MemberNotes>,
        leader_report: LeaderReport,
    ) {
        others.insert(own.clone(), notes);
        self.notes = others;
        self.leader_report = leader_report;
    }

    /// The UIDs of the proxies to which their Services lead, as far as this member has written them.
    pub(crate) fn routed_proxies(&self) -> Vec<String> {
        let all = self.proxies.iter().flat_map(|it| it.slice.written()).map(|proxy| proxy.uid.clone());
        all.collect::<std::collections::BTreeSet<_>>().into_iter().collect()
    }

    /// `serving` are the proxies that belong in their Service. It is empty while they are unknown.
    pub(crate) fn set_proxies(&mut self, wanted: &api::MemberSettings, serving: &[EndpointTarget]) {
        for slice in &mut self.proxies {
            if wanted.proxy.is_some() {
                serving.clone_into(&mut slice.serving);
            } else {
                *slice = ProxySlice::default();
            }
        }
    }

    /// The targets that `pgread` should have, if this member serves as the leader.
    pub(crate) fn readers(
        &self,
        view: &View,
        wanted: &api::MemberSettings,
        pods: &BTreeMap<String, PodFacts>,
        now: Instant,
    ) -> Option<Vec<EndpointTarget>> {
        Some(desired::readers(&ServingLeader::of(view)?, view, wanted, pods, &self.own_pod.target(), now))
    }

    /// Watches the slices of the Service `pgwrite`. The Service's name and IP families may change.
    pub(crate) fn watch_write_slices(&mut self, services: &ServiceSettings) {
        let families = self.own_pod.families(services);
        self.write.watch(&self.watches, &self.own_pod.namespace, &services.write, &families);
    }

    /// Where `pgwrite` points. `Here` only if the slices of all IP families name this pod and this life.
    pub(crate) fn route(&self) -> ha::Route {
        let routes = self.write.slices().map(|(_, slice)| match slice {
            Lookup::Unknown => ha::Route::Unknown,
            Lookup::Missing => ha::Route::Elsewhere,
            Lookup::Known(slice) => {
                let state = SliceState::of(slice.as_ref().clone());
                let here = self.own_pod.is_only_target(&state) && state.boot == Some(self.own_pod.boot);
                state.epoch.filter(|_| here).map_or(ha::Route::Elsewhere, |epoch| ha::Route::Here { epoch })
            }
        });
        let common = routes.reduce(|one, other| if one == other { one } else { ha::Route::Elsewhere });
        common.unwrap_or(ha::Route::Unknown)
    }

    /// Whether a slice of `pgwrite` points at this pod, even if an earlier life wrote it. `None` if unknown.
    pub(crate) fn points_here(&self) -> Option<bool> {
        let each = self.write.slices().map(|(_, slice)| match slice {
            Lookup::Unknown => None,
            Lookup::Missing => Some(false),
            Lookup::Known(slice) => {
                Some(self.own_pod.is_only_target(&SliceState::of(slice.as_ref().clone())))
            }
        });
        each.reduce(|one, other| Some(one? | other?))?
    }

    /// Starts the most important API call that is due, unless a call is already running.
    pub(crate) fn start_next_call(
        &mut self,
        view: &View,
        announced: &ha::Announcement,
        action: Option<RouteAction>,
        wanted: &api::MemberSettings,
        pods: &BTreeMap<String, PodFacts>,
        now: Instant,
    ) {
        let routes = desired::desired_routes(wanted, &self.own_pod.cluster, &self.own_pod.namespace);
        let family = routes.families.first().copied().unwrap_or(IpFamily::V4);
        if let Some(epoch) = desired::epoch_to_publish(view) {
            self.slice_prefetch.start(epoch, &self.slices, &routes.write, family);
        }
        if self.running.is_some() || now < self.not_before {
            return;
        }
        // A restore of etcd takes the status back, too. Slices and labels are compared with their watches.
        if let ha::RecordView::Known { lease_uid, version, .. } = &view.record
            && self.lease.has_gone_back(lease_uid, &version.0)
        {
            self.written = WrittenInEpoch::default();
            self.leaderless_status.reset();
        }
        match action {
            None => {}
            Some(RouteAction::Retract) => {
                if self.retracted_at.is_some_and(|at| now.since(at) < RETRY_INTERVAL) {
                    return;
                }
                let (slices, own_pod) = (self.slices.clone(), self.own_pod.clone());
                let epoch = desired::known_epoch(view);
                self.published = None;
                self.written = WrittenInEpoch::default();
                self.spawn_call("retraction", async move {
                    retract(&slices, &routes, &own_pod, epoch).await?;
                    Ok(CompletedCall::Retraction)
                });
                return;
            }
            Some(RouteAction::Publish { epoch }) => {
                if self.published.is_some_and(|(of, at)| of == epoch && now.since(at) < RETRY_INTERVAL) {
                    return;
                }
                let (slices, own_pod) = (self.slices.clone(), self.own_pod.clone());
                let seen = self.slice_prefetch.take_result(epoch);
                self.retracted_at = None;
                self.spawn_call("pgwrite", async move {
                    let targets = [own_pod.target()];
                    let (route, boot) = (&routes.write, own_pod.boot);
                    // The slice was read ahead of time, so this write needs no read of its own. Ignore a
                    // failure, because `publish` below writes the slice if it is still wrong.
                    let mut families = routes.families.clone();
                    if let Some(seen) = seen.await
                        && let Ok(Published::Written) =
                            slices.publish_over(seen, route, family, epoch, boot, &targets).await
                    {
                        families.retain(|other| *other != family);
                    }
                    publish(&slices, route, &families, epoch, boot, &targets).await?;
                    Ok(CompletedCall::WriteSlice(epoch))
                });
                return;
            }
        }
        if let Some(leading) = ServingLeader::of(view).or_else(|| ServingLeader::at_standby_site(view, now)) {
            self.leaderless_status.reset();
            self.start_leader_call(&leading, (view, announced), wanted, pods, routes, now);
            return;
        }
        self.written.failed = FailedWrites::default();
        if view.newest_record().is_some_and(ha::Record::is_standby_site) {
            // Another member reports, and may overwrite what this one has written in the same epoch.
            self.written = WrittenInEpoch::default();
        } else if let Some(problems) = self.leaderless_status.due((view, announced), &self.notes, now) {
            let (calls, own_pod, uid) =
                (self.calls.clone(), self.own_pod.clone(), wanted.cluster.uid.clone());
            self.spawn_call("status", async move {
                leaderless_status::write_problems(&calls, &own_pod, &uid, &problems).await?;
                Ok(CompletedCall::Problems(problems))
            });
        }
    }

    fn spawn_call<F>(&mut self, what: &'static str, call: F)
    where
        F: Future<Output = anyhow::Result<CompletedCall>> + Send + 'static,
    {
        self.running = Some(RunningCall { what, target: None, task: tokio::spawn(call) });
    }

    /// Waits for the running call to end, or forever if there is none. Cancel safe.
    pub(crate) async fn wait_for_call(&mut self, clock: impl Fn() -> Instant) {
        let Some(running) = &mut self.running else { return std::future::pending().await };
        let outcome = (&mut running.task).await;
        let what = running.what;
        let target = running.target.take();
        self.running = None;
        if let Some(target) = &target {
            self.written.failed.forget(target);
        }
        match outcome.unwrap_or_else(|error| Err(error.into())) {
            Ok(call) => self.record_completed_call(call, clock()),
            Err(error) => {
                tracing::warn!(what, error = format!("{error:#}"), "could not write to the API server");
                // A write that has timed out may be stored all the same.
                if target == Some(WriteTarget::Status) {
                    self.written.status = None;
                }
                // A replaced leader must not go on to the labels and the status, which no epoch protects.
                match target.filter(|_| !error.is::<SupersededSlice>()) {
                    Some(target) => self.written.failed.note(target, format!("{error:#}"), clock()),
                    None => self.not_before = clock().after(RETRY_INTERVAL),
                }
            }
        }
    }

    fn record_completed_call(&mut self, call: CompletedCall, now: Instant) {
        match call {
            CompletedCall::WriteSlice(epoch) => {
                self.published = Some((epoch, now));
                tracing::info!(%epoch, "pgwrite points here");
            }
            CompletedCall::ProxySlice(index, epoch, written) => {
                self.proxies[index].slice.set_written(epoch, written, now);
            }
            CompletedCall::ReadSlice(epoch, readers) => self.readers.set_written(epoch, readers, now),
            CompletedCall::Label { epoch, pod, uid, role } if self.written.epoch == epoch => {
                self.written.labels.insert(pod, (uid, role, now));
            }
            CompletedCall::Emptied(epoch) => self.written.has_emptied = self.written.epoch == epoch,
            CompletedCall::StoredFailover(stored) => self.stored_failover = StoredFailover::Read(stored),
            CompletedCall::Problems(problems) => self.leaderless_status.set_written(problems),
            CompletedCall::Status(epoch, status) if self.written.epoch == epoch => {
                self.written.status = Some(*status);
            }
            CompletedCall::Retraction => self.retracted_at = Some(now),
            CompletedCall::Label { .. } | CompletedCall::Status(..) => {}
        }
    }

    /// Names a slice or a label that this member cannot write, and the error.
    pub(crate) fn failure(&self) -> Option<String> {
        self.written.failed.describe()
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.running.is_some()
    }
}

async fn publish(
    slices: &Slices,
    route: &kubernetes::endpoint_slices::SliceRoute,
    families: &[IpFamily],
    epoch: Epoch,
    boot: Boot,
    targets: &[EndpointTarget],
) -> anyhow::Result<()> {
    for family in families {
        if let Published::Superseded { by } = slices.publish(route, *family, epoch, boot, targets).await? {
            return Err(SupersededSlice { service: route.service.clone(), by }.into());
        }
    }
    Ok(())
}

async fn retract(
    slices: &Slices,
    routes: &DesiredRoutes,
    own_pod: &PodIdentity,
    epoch: Epoch,
) -> anyhow::Result<()> {
    for family in &routes.families {
        let Some(there) = slices.read(&routes.write, *family).await? else { continue };
        // Empty the slice only if it points at this pod. Otherwise it may already be a successor's route.
        if own_pod.is_only_target(&there) {
            slices.retract(&routes.write, *family, there.epoch.unwrap_or(epoch), own_pod.boot).await?;
        }
    }
    Ok(())
}
