//! Avoids repetition: sends an Event or logs a decision only if it differs from the previous one.

use ha::Decision;

use super::event_sender::EventSender;

#[derive(Debug, Default)]
pub(crate) struct ReportedEvents {
    refused: Option<String>,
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
