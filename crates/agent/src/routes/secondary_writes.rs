//! Finds and starts the writes that follow `pgwrite`: the other slices, the labels and the status.

use std::collections::BTreeMap;
use std::time::Duration;

use ha::{Epoch, Instant, View};
use kubernetes::endpoint_slices::{EndpointTarget, IpFamily, SliceRoute};
use kubernetes::labels::{RoleLabel, set_role};
use kubernetes::pods::PodFacts;

use super::desired::{self, DesiredRoutes, ServingLeader};
use super::failed_writes::WriteTarget;
use super::{CompletedCall, RoutePublisher, RunningCall, StoredFailover, WrittenInEpoch, publish};
use crate::reporting::cluster_status;

/// In a new epoch, `pgread`, the labels and the status are written this long after `pgwrite`. Otherwise these
/// API calls would compete with reconnecting clients for CPU time.
const SECONDARY_WRITES_DELAY: Duration = Duration::from_millis(250);
/// If the pod watch does not show a written label within this time, the label is written again.
const LABEL_LAG: Duration = Duration::from_secs(2);

enum SecondaryWrite {
    /// At a standby site, clients must fail at once and try the partner.
    EmptyWriteRoutes,
    Proxies {
        index: usize,
        route: Box<SliceRoute>,
        families: Vec<IpFamily>,
        targets: Vec<EndpointTarget>,
    },
    Readers(Vec<EndpointTarget>),
    Label {
        pod: String,
        uid: String,
        role: Option<RoleLabel>,
    },
    /// The read that the first write of the status needs.
    ReadLastFailover,
    Status {
        cluster_uid: String,
        status: Box<api::LeaderStatus>,
    },
}

impl SecondaryWrite {
    fn target(&self, routes: &DesiredRoutes) -> WriteTarget {
        match self {
            Self::EmptyWriteRoutes => WriteTarget::Slices(routes.write.service.clone()),
            Self::Proxies { route, .. } => WriteTarget::Slices(route.service.clone()),
            Self::Readers(_) => WriteTarget::Slices(routes.read.service.clone()),
            Self::Label { pod, .. } => WriteTarget::Label(pod.clone()),
            Self::ReadLastFailover | Self::Status { .. } => WriteTarget::Status,
        }
    }

    /// The name in the log.
    fn name(&self) -> &'static str {
        match self {
            Self::EmptyWriteRoutes => "retraction",
            Self::Proxies { .. } => "pgproxy",
            Self::Readers(_) => "pgread",
            Self::Label { .. } => "label",
            Self::ReadLastFailover => "the last failover",
            Self::Status { .. } => "status",
        }
    }
}

impl RoutePublisher {
    /// Starts the leader's next API call, once `pgwrite` points to its pod.
    pub(super) fn start_leader_call(
        &mut self,
        leading: &ServingLeader<'_>,
        (view, announced): (&View, &ha::Announcement),
        wanted: &api::MemberSettings,
        pods: &BTreeMap<String, PodFacts>,
        routes: DesiredRoutes,
        now: Instant,
    ) {
        let epoch = leading.record.epoch;
        if self.written.epoch != epoch {
            self.written = WrittenInEpoch { epoch, since: now, ..WrittenInEpoch::default() };
        }
        if now.since(self.written.since) < SECONDARY_WRITES_DELAY {
            return;
        }
        let leads = leading.primary.is_some();
        let mut due = Vec::new();
        if leads {
            for index in 0..self.proxies.len() {
                due.extend(self.due_proxies(index, epoch, &routes, now));
            }
        } else if !self.written.has_emptied {
            due.push(SecondaryWrite::EmptyWriteRoutes);
        }
        let readers = desired::readers(leading, view, wanted, pods, &self.own_pod.target(), now);
        let namespace = &self.own_pod.namespace;
        self.readers.watches.watch(&self.watches, namespace, &routes.read.service, &routes.families);
        due.extend(self.readers.due(epoch, readers, now).map(SecondaryWrite::Readers));
        due.extend(self.due_labels(leads, wanted, pods, now));
        due.extend(self.due_status(leading, (view, announced), wanted, pods, now));
        let due: Vec<_> = due.into_iter().map(|write| (write.target(&routes), write)).collect();
        if let Some((target, write)) = self.written.failed.choose(due, now) {
            self.start_write(target, write, routes, epoch);
        }
    }

    fn due_proxies(
        &mut self,
        index: usize,
        epoch: Epoch,
        routes: &DesiredRoutes,
        now: Instant,
    ) -> Option<SecondaryWrite> {
        let route = routes.proxies[index].clone()?;
        let proxies = &mut self.proxies[index];
        let families = proxies.families(&routes.families);
        proxies.slice.watches.watch(&self.watches, &route.namespace, &route.service, &families);
        Some(SecondaryWrite::Proxies {
            index,
            route: Box::new(route),
            families,
            targets: proxies.due(epoch, now)?,
        })
    }

    fn due_labels(
        &self,
        leads: bool,
        wanted: &api::MemberSettings,
        pods: &BTreeMap<String, PodFacts>,
        now: Instant,
    ) -> Vec<SecondaryWrite> {
        let mut due = Vec::new();
        for pod in pods.values() {
            let is_leader = leads && pod.uid == self.own_pod.pod_uid;
            let role = if is_leader { Some(RoleLabel::Master) } else { desired::peer_label(pod, wanted) };
            if pod.role != role && !self.was_just_labelled(pod, role, now) && (is_leader || !pod.finished) {
                // The leader's own label comes first, because users look for it.
                let place = if is_leader { 0 } else { due.len() };
                due.insert(
                    place,
                    SecondaryWrite::Label { pod: pod.name.clone(), uid: pod.uid.clone(), role },
                );
            }
        }
        due
    }

    /// Whether `pod` got the label `role` so recently that the pod watch may not show it yet.
    fn was_just_labelled(&self, pod: &PodFacts, role: Option<RoleLabel>, now: Instant) -> bool {
        self.written
            .labels
            .get(&pod.name)
            .is_some_and(|(uid, given, at)| *uid == pod.uid && *given == role && now.since(*at) < LABEL_LAG)
    }

    fn due_status(
        &self,
        leading: &ServingLeader<'_>,
        (view, announced): (&View, &ha::Announcement),
        wanted: &api::MemberSettings,
        pods: &BTreeMap<String, PodFacts>,
        now: Instant,
    ) -> Option<SecondaryWrite> {
        // A status without the slots would say that there are none.
        if leading.primary.is_some() && view.logical.as_ref().is_some_and(|it| it.valid_slots.is_none()) {
            return None;
        }
        // If this agent has observed no failover, write the existing `status.lastFailover` again, because
        // server-side apply would remove an omitted field.
        let last = match (self.failovers.last(), &self.stored_failover) {
            (Some(seen), _) => Some(seen.clone()),
            (None, StoredFailover::Read(before)) => before.clone(),
            (None, StoredFailover::Unread) => return Some(SecondaryWrite::ReadLastFailover),
        };
        let reports = (&self.notes, &self.leader_report);
        let status =
            cluster_status::leader_status(leading, (view, announced), reports, wanted, pods, last, now);
        if self.written.status.as_ref() == Some(&status) {
            return None;
        }
        Some(SecondaryWrite::Status { cluster_uid: wanted.cluster.uid.clone(), status: Box::new(status) })
    }

    fn start_write(
        &mut self,
        target: WriteTarget,
        write: SecondaryWrite,
        routes: DesiredRoutes,
        epoch: Epoch,
    ) {
        let what = write.name();
        let calls = self.calls.clone();
        let slices = self.slices.clone();
        let own_pod = self.own_pod.clone();
        let task = tokio::spawn(async move {
            anyhow::Ok(match write {
                SecondaryWrite::EmptyWriteRoutes => {
                    for route in [&routes.write].into_iter().chain(routes.proxies.iter().flatten()) {
                        for family in &routes.families {
                            slices.retract(route, *family, epoch, own_pod.boot).await?;
                        }
                    }
                    CompletedCall::Emptied(epoch)
                }
                SecondaryWrite::Proxies { index, route, families, targets } => {
                    let written = publish(&slices, &route, &families, epoch, own_pod.boot, &targets).await;
                    // Only the text is kept, so that not even a later epoch in this slice holds up the rest.
                    written.map_err(|error| anyhow::anyhow!("{error:#}"))?;
                    CompletedCall::ProxySlice(index, epoch, targets)
                }
                SecondaryWrite::Readers(readers) => {
                    publish(&slices, &routes.read, &routes.families, epoch, own_pod.boot, &readers).await?;
                    CompletedCall::ReadSlice(epoch, readers)
                }
                SecondaryWrite::Label { pod, uid, role } => {
                    set_role(&calls, &own_pod.namespace, &pod, &uid, role).await?;
                    CompletedCall::Label { epoch, pod, uid, role }
                }
                SecondaryWrite::ReadLastFailover => {
                    let status = cluster_status::read_status(&calls, &own_pod).await?;
                    CompletedCall::StoredFailover(status.last_failover)
                }
                SecondaryWrite::Status { cluster_uid, status } => {
                    cluster_status::apply_agent_status(&calls, &own_pod, &cluster_uid, &status).await?;
                    CompletedCall::Status(epoch, status)
                }
            })
        });
        self.running = Some(RunningCall { what, target: Some(target), task });
    }
}
