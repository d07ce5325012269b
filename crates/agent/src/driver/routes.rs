//! Publishes who leads: the slices of `pgwrite` and `pgread`, the labels of the pods, and the status (§4 step 8,
//! K1–K4, K18, K19).
//!
//! `pgwrite` comes first, then `pgread`, then labels, then the status. A call that fails is tried again, and what is
//! right already is not written. Must never write anything but a retraction unless this very boot leads; the epoch
//! guards every slice (S5). One call runs at a time, beside the acts on PostgreSQL.

mod desired;
mod leaderless_status;
mod own_pod;
mod readers;
mod slice_prefetch;
mod slice_watches;
mod status;

use std::collections::BTreeMap;
use std::time::Duration;

use api::settings::ServiceSettings;
use ha::{Boot, Decision, Epoch, Instant, MemberName, RouteAction, View};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kubernetes::endpoint_slices::{IpFamily, Published, SliceState, Slices, Target};
use kubernetes::labels::{Role, set_role};
use kubernetes::pods::PodFacts;
use kubernetes::watch::Lookup;
use kubernetes::{Calls, FieldManager};
use tokio::task::JoinHandle;

use super::last_failover::FailoverObserver;
use crate::config::Config;
use crate::peers::Notes;
use desired::{DesiredRoutes, ServingLeader};
use leaderless_status::{LeaderlessStatus, ProblemsByMember};
use own_pod::OwnPod;
use readers::ReadersSlice;
use slice_prefetch::SlicePrefetch;
use slice_watches::SliceWatches;
pub(super) use status::apply_status;

/// Pause after a call that failed.
const PAUSE: Duration = Duration::from_secs(1);
/// After a failover, everything but `pgwrite` is written this much later, so that it does not compete with
/// reconnecting clients for the processor.
const CLIENTS_FIRST: Duration = Duration::from_millis(250);
/// How long a watch of pods may lag behind a label that was written.
const LABEL_LAG: Duration = Duration::from_secs(2);

/// Publishes by one call to the API server at a time.
pub(crate) struct RoutePublisher {
    calls: Calls,
    slices: Slices,
    watches: kube::Client,
    own_pod: OwnPod,
    write: SliceWatches,
    running: Option<JoinHandle<EndedCall>>,
    not_before: Instant,
    slice_prefetch: SlicePrefetch,
    readers: ReadersSlice,
    leaderless_status: LeaderlessStatus,
    written: WrittenInEpoch,
    failovers: FailoverObserver,
    stored_failover: StoredFailover,
    /// What each member reports for people, this one included.
    notes: BTreeMap<MemberName, Notes>,
}

/// What this leader has written in its epoch.
#[derive(Debug, Default)]
struct WrittenInEpoch {
    epoch: Epoch,
    /// When its gate was first seen open and `pgwrite` right.
    since: Instant,
    labels: BTreeMap<String, (String, Role, Instant)>,
    status: Option<api::PostgresClusterStatus>,
}

/// The last failover that the status named before this member led.
#[derive(Debug, Default)]
enum StoredFailover {
    #[default]
    Unread,
    Read(Option<api::LastFailover>),
}

/// A call that ended.
#[derive(Debug)]
pub(crate) enum EndedCall {
    /// The slice of `pgwrite` was written.
    Write(Epoch, anyhow::Result<()>),
    /// The slices were emptied.
    Retracted(anyhow::Result<()>),
    /// The slice of `pgread` was written with these pods.
    Readers(Epoch, Vec<Target>, anyhow::Result<()>),
    /// A pod was labelled.
    Label(Epoch, String, String, Role, anyhow::Result<()>),
    /// The last failover was read from the status.
    StoredFailover(anyhow::Result<Option<api::LastFailover>>),
    /// These problems were written to the status.
    Problems(ProblemsByMember, anyhow::Result<()>),
    /// The status was written.
    Status(Epoch, Box<api::PostgresClusterStatus>, anyhow::Result<()>),
}

impl RoutePublisher {
    pub(crate) fn new(config: &Config, boot: Boot, calls: Calls, watches: kube::Client) -> Self {
        let slices = Slices::new(calls.clone(), FieldManager::AGENT);
        let own_pod = OwnPod {
            cluster: config.cluster.clone(),
            namespace: config.namespace.clone(),
            pod: config.pod_name.clone(),
            pod_uid: config.pod_uid.clone(),
            addresses: if config.pod_ips.is_empty() { vec![config.pod_ip] } else { config.pod_ips.clone() },
            node: config.node_name.clone(),
            boot,
        };
        let never = Instant::default();
        Self {
            calls,
            slices,
            watches,
            own_pod,
            write: SliceWatches::default(),
            running: None,
            not_before: never,
            slice_prefetch: SlicePrefetch::default(),
            readers: ReadersSlice::default(),
            leaderless_status: LeaderlessStatus::default(),
            written: WrittenInEpoch::default(),
            failovers: FailoverObserver::default(),
            stored_failover: StoredFailover::default(),
            notes: BTreeMap::new(),
        }
    }

    /// Observes failovers, for the status that this member writes once it leads.
    pub(crate) fn observe_leader(&mut self, view: &View, decision: &Decision, now: Instant) {
        self.failovers.observe(view, decision, now, Time(jiff::Timestamp::now()));
        if let ha::RecordView::Known { record, .. } = &view.record
            && !record.names(&view.member)
        {
            self.stored_failover = StoredFailover::Unread;
        }
    }

    /// Stores what this member and the others report for people.
    pub(crate) fn set_notes(
        &mut self,
        own: &MemberName,
        notes: Notes,
        mut others: BTreeMap<MemberName, Notes>,
    ) {
        others.insert(own.clone(), notes);
        self.notes = others;
    }

    /// Watches the slices of `pgwrite`, whose name and IP families may change.
    pub(crate) fn watch_write_slices(&mut self, services: &ServiceSettings) {
        let families = self.own_pod.families(services);
        self.write.watch(&self.watches, &self.own_pod.namespace, &services.write, &families);
    }

    /// Where `pgwrite` points. It points here only if the slices of all IP families do.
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

    /// Whether a slice of `pgwrite` points at this pod, written in whatever life of it; none before they were read.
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

    /// Starts the most important call that is due, if none runs.
    pub(crate) fn start_next_call(
        &mut self,
        view: &View,
        said: &ha::Announcement,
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
        match action {
            None => {}
            Some(RouteAction::Retract) => {
                let (slices, own_pod) = (self.slices.clone(), self.own_pod.clone());
                let epoch = desired::known_epoch(view);
                self.written = WrittenInEpoch::default();
                self.running = Some(tokio::spawn(async move {
                    EndedCall::Retracted(retract(&slices, &routes, &own_pod, epoch).await)
                }));
                return;
            }
            Some(RouteAction::Publish { epoch }) => {
                let (slices, own_pod) = (self.slices.clone(), self.own_pod.clone());
                let seen = self.slice_prefetch.take_result(epoch);
                self.running = Some(tokio::spawn(async move {
                    let targets = [own_pod.target()];
                    let (route, boot) = (&routes.write, own_pod.boot);
                    // Whatever comes of this, `publish` below writes the other address families, and this one if
                    // it is not right yet.
                    if let Some(seen) = seen.await {
                        let _ = slices.publish_over(seen, route, family, epoch, boot, &targets).await;
                    }
                    let written = publish(&slices, route, &routes.families, epoch, boot, &targets);
                    EndedCall::Write(epoch, written.await)
                }));
                return;
            }
        }
        if let Some(leading) = ServingLeader::of(view) {
            self.leaderless_status.reset();
            self.start_leader_call(&leading, (view, said), wanted, pods, routes, now);
        } else if let Some(problems) = self.leaderless_status.due((view, said), &self.notes, now) {
            let (calls, own_pod, uid) =
                (self.calls.clone(), self.own_pod.clone(), wanted.cluster.uid.clone());
            self.running = Some(tokio::spawn(async move {
                let written = leaderless_status::write_problems(&calls, &own_pod, &uid, &problems).await;
                EndedCall::Problems(problems, written)
            }));
        }
    }

    /// Starts the next call of a leader whose `pgwrite` slice is right.
    fn start_leader_call(
        &mut self,
        leading: &ServingLeader<'_>,
        (view, said): (&View, &ha::Announcement),
        wanted: &api::MemberSettings,
        pods: &BTreeMap<String, PodFacts>,
        routes: DesiredRoutes,
        now: Instant,
    ) {
        let epoch = leading.record.epoch;
        if self.written.epoch != epoch {
            self.written = WrittenInEpoch { epoch, since: now, ..WrittenInEpoch::default() };
        }
        if now.since(self.written.since) < CLIENTS_FIRST {
            return;
        }
        let readers = desired::readers(leading, view, wanted, pods, &self.own_pod.target(), now);
        self.readers.watches.watch(
            &self.watches,
            &self.own_pod.namespace,
            &routes.read.service,
            &routes.families,
        );
        if let Some(readers) = self.readers.due(epoch, readers, now) {
            let (slices, boot) = (self.slices.clone(), self.own_pod.boot);
            self.running = Some(tokio::spawn(async move {
                let written = publish(&slices, &routes.read, &routes.families, epoch, boot, &readers).await;
                EndedCall::Readers(epoch, readers, written)
            }));
            return;
        }
        let label = pods.values().find_map(|pod| {
            let role = if pod.uid == self.own_pod.pod_uid { Role::Master } else { Role::Replica };
            let said = pod.role == Some(role);
            let wrong = !said && !self.was_just_labelled(pod, role, now) && !pod.finished;
            wrong.then(|| (pod.name.clone(), pod.uid.clone(), role))
        });
        // The leader's own label comes first, because people look for it.
        let own = pods
            .get(&self.own_pod.pod)
            .filter(|pod| pod.uid == self.own_pod.pod_uid && pod.role != Some(Role::Master))
            .filter(|pod| !self.was_just_labelled(pod, Role::Master, now))
            .map(|pod| (pod.name.clone(), pod.uid.clone(), Role::Master));
        if let Some((name, uid, role)) = own.or(label) {
            let (calls, namespace) = (self.calls.clone(), self.own_pod.namespace.clone());
            self.running = Some(tokio::spawn(async move {
                let said = set_role(&calls, &namespace, &name, &uid, Some(role)).await;
                EndedCall::Label(epoch, name, uid, role, said.map(drop).map_err(Into::into))
            }));
            return;
        }
        // A failover that this agent did not see stays in the status: a server-side apply without it would remove it.
        let last = match (self.failovers.last(), &self.stored_failover) {
            (Some(seen), _) => Some(seen.clone()),
            (None, StoredFailover::Read(before)) => before.clone(),
            (None, StoredFailover::Unread) => {
                let (calls, own_pod) = (self.calls.clone(), self.own_pod.clone());
                self.running = Some(tokio::spawn(async move {
                    EndedCall::StoredFailover(
                        status::last_failover(&calls, &own_pod.namespace, &own_pod.cluster).await,
                    )
                }));
                return;
            }
        };
        let status = status::leader_status(leading, (view, said), &self.notes, wanted, pods, last, now);
        if self.written.status.as_ref() != Some(&status) {
            let (calls, own_pod, uid) =
                (self.calls.clone(), self.own_pod.clone(), wanted.cluster.uid.clone());
            self.running = Some(tokio::spawn(async move {
                let cluster = (own_pod.namespace.as_str(), own_pod.cluster.as_str(), uid.as_str());
                let said = status::apply_status(&calls, FieldManager::AGENT_STATUS, cluster, &status).await;
                EndedCall::Status(epoch, Box::new(status), said)
            }));
        }
    }

    /// Waits for the running call to end; for ever when there is none. May be dropped and called again.
    pub(crate) async fn wait_for_call(&mut self, clock: impl Fn() -> Instant) {
        let Some(running) = &mut self.running else { return std::future::pending().await };
        let done = running.await;
        self.running = None;
        let (what, outcome) = match done {
            Ok(done) => self.handle_ended_call(done, clock()),
            Err(error) => ("call", Err(error.into())),
        };
        if let Err(error) = outcome {
            tracing::warn!(what, error = format!("{error:#}"), "could not write to the API server");
            self.not_before = clock().after(PAUSE);
        }
    }

    fn handle_ended_call(&mut self, done: EndedCall, now: Instant) -> (&'static str, anyhow::Result<()>) {
        match done {
            EndedCall::Write(epoch, outcome) => {
                if outcome.is_ok() {
                    tracing::info!(%epoch, "pgwrite points here");
                }
                ("pgwrite", outcome)
            }
            EndedCall::Retracted(outcome) => ("retraction", outcome),
            EndedCall::Readers(epoch, readers, outcome) => {
                if outcome.is_ok() {
                    self.readers.set_written(epoch, readers, now);
                }
                ("pgread", outcome)
            }
            EndedCall::Label(epoch, name, uid, role, outcome) => {
                if outcome.is_ok() && self.written.epoch == epoch {
                    self.written.labels.insert(name, (uid, role, now));
                }
                ("label", outcome)
            }
            EndedCall::StoredFailover(outcome) => {
                let outcome = outcome.map(|before| self.stored_failover = StoredFailover::Read(before));
                ("the last failover", outcome)
            }
            EndedCall::Problems(problems, outcome) => {
                if outcome.is_ok() {
                    self.leaderless_status.set_written(problems);
                }
                ("status", outcome)
            }
            EndedCall::Status(epoch, status, outcome) => {
                if outcome.is_ok() && self.written.epoch == epoch {
                    self.written.status = Some(*status);
                }
                ("status", outcome)
            }
        }
    }

    /// Whether this pod was given this label so lately that the watch need not show it yet.
    fn was_just_labelled(&self, pod: &PodFacts, role: Role, now: Instant) -> bool {
        self.written
            .labels
            .get(&pod.name)
            .is_some_and(|(uid, given, at)| *uid == pod.uid && *given == role && now.since(*at) < LABEL_LAG)
    }

    /// Whether a call is under way.
    pub(crate) fn is_busy(&self) -> bool {
        self.running.is_some()
    }
}

async fn publish(
    slices: &Slices,
    route: &kubernetes::endpoint_slices::Route,
    families: &[IpFamily],
    epoch: Epoch,
    boot: Boot,
    targets: &[Target],
) -> anyhow::Result<()> {
    for family in families {
        if let Published::Superseded { by } = slices.publish(route, *family, epoch, boot, targets).await? {
            anyhow::bail!("{} was written by a later leader of epoch {by}", route.service);
        }
    }
    Ok(())
}

async fn retract(
    slices: &Slices,
    routes: &DesiredRoutes,
    own_pod: &OwnPod,
    epoch: Epoch,
) -> anyhow::Result<()> {
    for family in &routes.families {
        let Some(there) = slices.read(&routes.write, *family).await? else { continue };
        // A slice that points at another pod belongs to a successor, whatever epoch it carries.
        if own_pod.is_only_target(&there) {
            slices.retract(&routes.write, *family, there.epoch.unwrap_or(epoch), own_pod.boot).await?;
        }
    }
    Ok(())
}
