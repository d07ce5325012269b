//! The signals that wake the main loop. Every input that can change between two iterations has a signal.
//!
//! No change is missed, because each receiver remembers the last value that it has returned. A change during
//! an iteration starts the next iteration at once.

use std::collections::BTreeMap;

use ha::RecordView;
use k8s_openapi::api::coordination::v1::Lease;
use kubernetes::pods::PodFacts;
use kubernetes::watch::WatchState;
use tokio::sync::watch;

use super::dispatch::Features;
use crate::configuration::cluster_config;
use crate::major_upgrade::UpgradeState;
use crate::member::Member;
use crate::peers::Channel;
use crate::protocol_state::record::{self, RecordClient};
use crate::routes::member_pods::MemberPods;
use crate::server::postgres_probe::{PostgresProbe, ProbedState};
use crate::server::postmaster::PostmasterState;

pub(super) struct Wakeups {
    probe: watch::Receiver<ProbedState>,
    record: watch::Receiver<record::KnownRecord>,
    cluster_config: watch::Receiver<cluster_config::ClusterConfig>,
    pods: watch::Receiver<BTreeMap<String, PodFacts>>,
    promise: watch::Receiver<ha::Promise>,
    processes: watch::Receiver<PostmasterState>,
    terminating: watch::Receiver<bool>,
    upgrade: watch::Receiver<UpgradeState>,
    site: watch::Receiver<crate::sites::SiteFacts>,
    lease: watch::Receiver<WatchState<Lease>>,
    record_client: RecordClient,
}

impl Wakeups {
    pub(super) fn subscribe(
        member: &Member,
        features: &Features,
        probe: &PostgresProbe,
        member_pods: &MemberPods,
        lease: watch::Receiver<WatchState<Lease>>,
    ) -> Self {
        Self {
            probe: probe.subscribe(),
            record: member.record.subscribe(),
            cluster_config: member.cluster_config.subscribe(),
            pods: member_pods.subscribe(),
            promise: member.promise.subscribe(),
            processes: member.server.postmaster.watch_state(),
            terminating: member.server.postmaster.terminating(),
            upgrade: features.upgrade.subscribe(),
            site: features.site.subscribe(),
            lease,
            record_client: member.record.clone(),
        }
    }

    /// Waits for the next signal. If the Kubernetes watch shows a new version of the Lease, also requests a
    /// direct read from the API server. The agent never takes the record from the watch, which may lag.
    pub(super) async fn wait_for_any(&mut self, channel: &Channel) {
        tokio::select! {
            Ok(()) = self.probe.changed() => {}
            Ok(()) = self.record.changed() => {}
            Ok(()) = self.cluster_config.changed() => {}
            Ok(()) = self.pods.changed() => {}
            Ok(()) = self.promise.changed() => {}
            Ok(()) = self.processes.changed() => {}
            Ok(()) = self.terminating.changed() => {}
            Ok(()) = self.upgrade.changed() => {}
            Ok(()) = self.site.changed() => {}
            Ok(()) = self.lease.changed() => {
                if !is_read_already(&self.lease.borrow(), self.record.borrow().view()) {
                    self.record_client.request_read();
                }
            }
            () = channel.changed() => {}
            else => std::future::pending().await,
        }
    }

    /// Resolves when `PostgresProbe` has finished a poll that began no earlier than `at`.
    pub(super) async fn wait_for_probe_since(&mut self, at: ha::Instant) {
        let _ = self.probe.wait_for(|result| result.probed_at >= at).await;
    }
}

/// Whether the Kubernetes watch shows exactly the Lease version that was last read from the API server.
fn is_read_already(seen: &WatchState<Lease>, record: &RecordView) -> bool {
    let RecordView::Known { version, lease_uid, .. } = record else { return false };
    seen.objects.iter().flat_map(|objects| objects.values()).any(|lease| {
        let (uid, shown) = (lease.metadata.uid.as_ref(), lease.metadata.resource_version.as_ref());
        uid == Some(lease_uid) && shown == Some(&version.0)
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::fixtures;

    #[test]
    fn a_lease_event_causes_a_read_unless_its_version_is_known() {
        let view = fixtures::view(fixtures::record(0, 4), fixtures::standby(Some(0)));
        let RecordView::Known { version, lease_uid, .. } = &view.record else { unreachable!() };
        let seen = |uid: &str, version: &str| {
            let mut lease = Lease::default();
            lease.metadata.uid = Some(uid.to_owned());
            lease.metadata.resource_version = Some(version.to_owned());
            WatchState {
                objects: Some(Arc::new([("pg".to_owned(), Arc::new(lease))].into())),
                ..WatchState::default()
            }
        };
        assert!(is_read_already(&seen(lease_uid, &version.0), &view.record));
        assert!(!is_read_already(&seen(lease_uid, "another"), &view.record));
        assert!(!is_read_already(&seen("another", &version.0), &view.record), "a recreated Lease");
        assert!(!is_read_already(&WatchState::default(), &view.record), "gone, or never seen");
        assert!(!is_read_already(&seen(lease_uid, &version.0), &RecordView::Missing));
    }
}
