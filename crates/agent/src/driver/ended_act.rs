//! Reports the end of an act: in the log, in a metric, and in an Event if the act has changed much.

use api::health::Reason;
use ha::ServerActionKind;

use super::Driver;
use super::act_slot::{EndedAct, SlotAct};
use crate::acts::upkeep::Upkeep;

impl Driver {
    pub(super) fn report_ended_act(&self, ended: &EndedAct) {
        let act = ended.act.name();
        let millis = u64::try_from(ended.took.as_millis()).unwrap_or(u64::MAX);
        if let Err(error) = &ended.outcome {
            tracing::warn!(act, millis, error = format!("{error:#}"), "an act has failed");
            return;
        }
        if ended.act.is_periodic() {
            tracing::debug!(act, millis, "an act has succeeded");
        } else {
            tracing::info!(act, millis, "an act has succeeded");
        }
        if ended.act.starts_postgres() {
            self.reporter.status.metrics().count_postgres_start();
        }
        if let Some((reason, what)) = describe_success(ended.act)
            && let Some(wanted) = self.member.cluster_config.get().settings
        {
            self.reporter.event_sender.send_change(&wanted.cluster.uid, reason, act, what);
        }
    }
}

/// The reason and the message of the act's Event, if it has one.
fn describe_success(act: SlotAct) -> Option<(Reason, &'static str)> {
    let event = match act {
        SlotAct::Protocol(kind) => match kind {
            ServerActionKind::Initialise => (Reason::Initialised, "created the first data directory"),
            ServerActionKind::Promote => (Reason::Promoted, "was promoted to primary"),
            ServerActionKind::StartPrimary => (Reason::Started, "started as primary"),
            ServerActionKind::Clone => (Reason::Cloned, "copied the leader's data"),
            ServerActionKind::Rewind => (Reason::Rewound, "rewound its data and follows the leader again"),
            ServerActionKind::Reclone => {
                (Reason::Rebuilt, "copied the leader's data again; diverged WAL is kept aside")
            }
            ServerActionKind::RestoreCopy => (Reason::Cloned, "restored a backup of the active site"),
            ServerActionKind::Adopt => (Reason::Converted, "took its files over to the new major version"),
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
            | ServerActionKind::DiscardConversion => return None,
        },
        SlotAct::Upkeep(Upkeep::Restart) => {
            (Reason::Restarted, "restarted PostgreSQL for parameters that need it")
        }
        SlotAct::Upkeep(_) => return None,
    };
    Some(event)
}
