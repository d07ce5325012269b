//! Sends Kubernetes Events on the PostgresCluster.
//!
//! The agent sends an Event when it has changed PostgreSQL or its data, or when a user has to correct
//! something. The main loop never waits for an Event to be sent.

use std::sync::Arc;
use std::time::Duration;

use api::PostgresCluster;
use api::health::Reason;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::core::{PartialObjectMeta, PartialObjectMetaExt as _};
use kubernetes::Calls;
use kubernetes::events::{EventRecorder, Severity};

use crate::configuration::agent_config::AgentConfig;

const REPORTING_CONTROLLER: &str = "matriarch-agent";

/// Events are delayed so that they do not compete with clients that reconnect after a failover.
const SEND_DELAY: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) struct EventSender {
    events: Arc<EventRecorder>,
    config: AgentConfig,
}

impl EventSender {
    pub(crate) fn new(config: &AgentConfig, calls: Calls) -> Self {
        let events = Arc::new(EventRecorder::new(calls, REPORTING_CONTROLLER, &config.pod_name));
        Self { events, config: config.clone() }
    }

    pub(super) fn namespace(&self) -> &str {
        &self.config.namespace
    }

    /// Reports that this member has changed PostgreSQL or its data. `what` follows the member's name.
    pub(crate) fn send_change(&self, cluster_uid: &str, reason: Reason, action: &str, what: &str) {
        let note = format!("{} {what}", self.config.pod_name);
        self.send(cluster_uid, Severity::Normal, reason, action, note);
    }

    /// `has_good` means that PostgreSQL keeps its last good parameters.
    pub(crate) fn send_parameters_refused(&self, cluster_uid: &str, why: &str, has_good: bool) {
        let what =
            if has_good { "keeps its last good parameters" } else { "cannot start with its parameters" };
        let note = format!("{} {what}: {why}", self.config.pod_name);
        self.send(cluster_uid, Severity::Warning, Reason::ParametersRefused, "configure", note);
    }

    pub(crate) fn send_warning(&self, cluster_uid: &str, reason: Reason, what: &str) {
        let note = format!("{}: {what}", self.config.pod_name);
        self.send(cluster_uid, Severity::Warning, reason, "inspect", note);
    }

    pub(crate) fn send_slot_lost(&self, cluster_uid: &str, slot: &api::LogicalSlotStatus) {
        if let Some(note) = slot.describe_loss() {
            self.send(cluster_uid, Severity::Warning, Reason::LogicalSlotLost, "inspect", note);
        }
    }

    fn send(&self, uid: &str, severity: Severity, reason: Reason, action: &str, note: String) {
        let metadata = ObjectMeta {
            name: Some(self.config.cluster.clone()),
            namespace: Some(self.config.namespace.clone()),
            uid: Some(uid.to_owned()),
            ..ObjectMeta::default()
        };
        let on: PartialObjectMeta<PostgresCluster> = metadata.into_request_partial();
        let (events, action) = (Arc::clone(&self.events), action.to_owned());
        tokio::spawn(async move {
            tokio::time::sleep(SEND_DELAY).await;
            events.publish(&on, severity, reason, &action, &note).await;
        });
    }
}
