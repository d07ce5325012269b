//! The signals that wake the main loop: everything that can change between two turns.
//!
//! No change is missed: a receiver remembers which value it has shown, so a change during a turn starts the next one
//! at once.

use std::collections::BTreeMap;

use ha::RecordView;
use k8s_openapi::api::coordination::v1::Lease;
use kubernetes::pods::PodFacts;
use kubernetes::watch::WatchState;
use tokio::sync::watch;

use super::cluster_config;
use super::context::Context;
use super::member_pods::MemberPods;
use super::postgres_probe::{PostgresProbe, ProbeResult};
use super::record::{self, RecordClient};
use crate::peers::Channel;
use crate::postmaster::PostmasterState;

/// One receiver for each source.
pub(super) struct Wakeups {
    probe: watch::Receiver<ProbeResult>,
    record: watch::Receiver<record::KnownRecord>,
    cluster_config: watch::Receiver<cluster_config::ClusterConfig>,
    pods: watch::Receiver<BTreeMap<String, PodFacts>>,
    promise: watch::Receiver<ha::Promise>,
    processes: watch::Receiver<PostmasterState>,
    terminating: watch::Receiver<bool>,
    lease: watch::Receiver<WatchState<Lease>>,
    record_client: RecordClient,
}

impl Wakeups {
    pub(super) fn subscribe(
        context: &Context,
        probe: &PostgresProbe,
        member_pods: &MemberPods,
        lease: watch::Receiver<WatchState<Lease>>,
    ) -> Self {
        Self {
            probe: probe.subscribe(),
            record: context.record.subscribe(),
            cluster_config: context.cluster_config.subscribe(),
            pods: member_pods.subscribe(),
            promise: context.promise.subscribe(),
            processes: context.postmaster.watch_state(),
            terminating: context.postmaster.terminating(),
            lease,
            record_client: context.record.clone(),
        }
    }

    /// Resolves when any source has changed. A change of the Lease only requests a read of the record, unless that
    /// version is already known.
    pub(super) async fn wait_for_any(&mut self, channel: &Channel) {
        tokio::select! {
            Ok(()) = self.probe.changed() => {}
            Ok(()) = self.record.changed() => {}
            Ok(()) = self.cluster_config.changed() => {}
            Ok(()) = self.pods.changed() => {}
            Ok(()) = self.promise.changed() => {}
            Ok(()) = self.processes.changed() => {}
            Ok(()) = self.terminating.changed() => {}
            Ok(()) = self.lease.changed() => {
                if !is_read_already(&self.lease.borrow(), self.record.borrow().view()) {
                    self.record_client.request_read();
                }
            }
            () = channel.changed() => {}
            else => std::future::pending().await,
        }
    }

    /// Resolves when a probe that began at this instant or later has ended.
    pub(super) async fn wait_for_probe_since(&mut self, at: ha::Instant) {
        let _ = self.probe.wait_for(|look| look.probed_at >= at).await;
    }
}

/// Whether the watch shows the very version that was read last.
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
    use crate::driver::fixtures;

    #[test]
    fn a_change_of_the_lease_is_read_unless_that_very_version_was() {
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
        assert!(!is_read_already(&seen("another", &version.0), &view.record), "made anew");
        assert!(!is_read_already(&WatchState::default(), &view.record), "gone, or never seen");
        assert!(!is_read_already(&seen(lease_uid, &version.0), &RecordView::Missing));
    }
}
