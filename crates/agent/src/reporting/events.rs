//! Avoids repetition: sends an Event or logs a decision only if it differs from the previous one.

use api::health::Reason;
use ha::Decision;

use super::event_sender::EventSender;
use crate::reporting::http::Findings;

#[derive(Debug, Default)]
pub(crate) struct ReportedEvents {
    refused: Option<String>,
    findings: Findings,
    passed_time: Option<String>,
    decided: Option<(Vec<&'static str>, Vec<ha::Reason>)>,
}

impl ReportedEvents {
    pub(crate) fn report_refused_parameters(
        &mut self,
        event_sender: &EventSender,
        cluster_uid: &str,
        why: Option<&String>,
        has_good: bool,
    ) {
        if self.refused.as_ref() != why {
            if let Some(why) = why {
                event_sender.send_parameters_refused(cluster_uid, why, has_good);
            }
            self.refused = why.cloned();
        }
    }

    pub(crate) fn report_passed_time(
        &mut self,
        event_sender: &EventSender,
        cluster_uid: &str,
        why: Option<&String>,
    ) {
        if self.passed_time.as_ref() != why {
            if let Some(why) = why {
                event_sender.send_warning(cluster_uid, Reason::ReplayTimePassed, why);
            }
            self.passed_time = why.cloned();
        }
    }

    pub(crate) fn report_findings(&mut self, event_sender: &EventSender, cluster_uid: &str, found: Findings) {
        let lowered = found.lowered_durability.join("; ");
        if found.lowered_durability != self.findings.lowered_durability && !lowered.is_empty() {
            event_sender.send_warning(cluster_uid, Reason::DurabilityLowered, &lowered);
        }
        let foreign = found.foreign_settings.join("; ");
        if found.foreign_settings != self.findings.foreign_settings && !foreign.is_empty() {
            event_sender.send_warning(cluster_uid, Reason::SettingsChanged, &foreign);
        }
        if let Some(differ) = found.passwords_differ.as_ref()
            && found.passwords_differ != self.findings.passwords_differ
        {
            event_sender.send_warning(cluster_uid, Reason::PasswordsDiffer, differ);
        }
        for kept in found.diverged_wal.iter().filter(|kept| !self.findings.diverged_wal.contains(kept)) {
            let what = format!("{} bytes of diverged WAL are kept in {}", kept.bytes, kept.path);
            event_sender.send_warning(cluster_uid, Reason::DivergedWalKept, &what);
        }
        if let Some(volume) = found.volume.as_ref().filter(|_| found.volume != self.findings.volume) {
            event_sender.send_warning(cluster_uid, Reason::VolumeNearlyFull, volume);
        }
        if let Some(why) = found.proxy_port.as_ref().filter(|_| found.proxy_port != self.findings.proxy_port)
        {
            event_sender.send_warning(cluster_uid, Reason::ProxyPortUnavailable, why);
        }
        for why in found.failed_queries.iter().filter(|why| !self.findings.failed_queries.contains(why)) {
            event_sender.send_warning(cluster_uid, Reason::MonitoringQueryFailed, why);
        }
        self.findings = found;
    }

    /// Logs a decision if its actions or reasons have changed. Numbers within a reason are not compared.
    pub(crate) fn log_changed_decision(&mut self, decision: &Decision) {
        let actions: Vec<_> = decision.actions.iter().map(ha::Action::name).collect();
        let is_unchanged = self.decided.as_ref().is_some_and(|(last, because)| {
            *last == actions && ha::Reason::are_alike(because, &decision.because)
        });
        if !is_unchanged {
            let because = serde_json::to_string(&decision.because).unwrap_or_default();
            if let Some(fault) = decision.volume.fault {
                tracing::warn!(?actions, because, ?fault, "decided, with a faulty volume");
            } else if decision.because.iter().any(|why| matches!(why, ha::Reason::ManyElectorates { .. })) {
                tracing::warn!(?actions, because, "decided, but older electorates accumulate in the record");
            } else {
                tracing::info!(?actions, because, "decided");
            }
            self.decided = Some((actions, decision.because.clone()));
        }
    }
}
