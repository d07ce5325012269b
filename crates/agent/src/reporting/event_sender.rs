//! Sends Kubernetes Events on the PostgresCluster.
//!
//! The agent sends an Event when it has changed PostgreSQL or its data, or when a user has to correct
//! something. The main loop never waits for an Event to be sent.

use std::sync::Arc;
use std::time::Duration;

use api::PostgresCluster;
use api::health::Reason;
use ha::ServerActionKind;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::core::{PartialObjectMeta, PartialObjectMetaExt as _};
use kubernetes::Calls;
use kubernetes::events::{EventRecorder, Severity};

use crate::acts::act_slot::SlotAct;
use crate::acts::upkeep::Upkeep;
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

    pub(crate) fn send_act_succeeded(&self, act: SlotAct, cluster_uid: &str) {
        let (reason, note) = match act {
            SlotAct::Protocol(kind) => match kind {
                ServerActionKind::Initialise => (Reason::Initialised, "created the first data directory"),
                ServerActionKind::Promote => (Reason::Promoted, "was promoted to primary"),
                ServerActionKind::StartPrimary => (Reason::Started, "started as primary"),
                ServerActionKind::Clone => (Reason::Cloned, "copied the leader's data"),
                ServerActionKind::Rewind => {
                    (Reason::Rewound, "rewound its data and follows the leader again")
                }
                ServerActionKind::Reclone => {
                    (Reason::Rebuilt, "copied the leader's data again; diverged WAL is kept aside")
                }
                ServerActionKind::RestoreCopy => (Reason::Cloned, "restored a backup of the active site"),
                ServerActionKind::Adopt => {
                    (Reason::Converted, "took its files over to the new major version")
                }
                ServerActionKind::WipeUnrecorded
                | ServerActionKind::StartStandby
                | ServerActionKind::Follow
                | ServerActionKind::FetchWal
                | ServerActionKind::Stop
                | ServerActionKind::Seal
                | ServerActionKind::SetNames
                | ServerActionKind::HaltDecoding
                | ServerActionKind::Prepare
                | ServerActionKind::Provision
                | ServerActionKind::OpenGate
                | ServerActionKind::Receive
                | ServerActionKind::TrimSpool
                | ServerActionKind::StopForUpgrade
                | ServerActionKind::Convert
                | ServerActionKind::NoteTenure
                | ServerActionKind::ArchiveRest
                | ServerActionKind::Prove
                | ServerActionKind::Link
                | ServerActionKind::Revert
                | ServerActionKind::DiscardConversion => return,
            },
            SlotAct::Upkeep(Upkeep::Restart) => {
                (Reason::Restarted, "restarted PostgreSQL for parameters that need it")
            }
            SlotAct::Upkeep(_) => return,
        };
        let note = format!("{} {note}", self.config.pod_name);
        self.send(cluster_uid, Severity::Normal, reason, act.name(), note);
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
