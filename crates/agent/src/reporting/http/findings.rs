//! Puts the findings into the page `/status`.

use api::agent_status::AgentWarning;
use api::health::Reason;
use serde::Serialize;

use crate::member::findings::{DivergedWal, Findings, Warnings};

/// The key `findings`. A new warning needs no field here, because the key `warnings` lists all of them.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct NamedFindings<'a> {
    lowered_durability: Vec<&'a str>,
    foreign_settings: Vec<&'a str>,
    many_savepoints: &'a [String],
    passwords_differ: Option<&'a str>,
    diverged_wal: &'a [DivergedWal],
    volume: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    outgrown: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    restore_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    failed_queries: Vec<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    collations: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    proxy_port: Option<&'a str>,
}

impl<'a> NamedFindings<'a> {
    pub(super) fn of(findings: &'a Findings) -> Self {
        let warnings = &findings.warnings;
        Self {
            lowered_durability: warnings.messages(Reason::DurabilityLowered).collect(),
            foreign_settings: warnings.messages(Reason::SettingsChanged).collect(),
            many_savepoints: &findings.many_savepoints,
            passwords_differ: warnings.message(Reason::PasswordsDiffer),
            diverged_wal: &findings.diverged_wal,
            volume: warnings.message(Reason::VolumeNearlyFull),
            outgrown: findings.outgrown,
            restore_bytes: findings.restore_bytes,
            failed_queries: warnings.messages(Reason::MonitoringQueryFailed).collect(),
            collations: warnings.message(Reason::CollationsDiffer),
            proxy_port: warnings.message(Reason::ProxyPortUnavailable),
        }
    }
}

/// The key `warnings`.
pub(super) fn list_warnings(warnings: &Warnings) -> Vec<AgentWarning> {
    let all = warnings.by_level().into_iter();
    all.map(|(reason, message)| AgentWarning { reason: reason.to_string(), message: message.to_owned() })
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::member::findings::SharedFindings;
    use crate::reporting::http::StatusHandle;

    #[test]
    fn a_warning_is_in_the_page_and_in_the_metrics_until_it_ends() {
        const GAUGE: &str = r#"matriarch_agent_warnings{reason="DurabilityLowered"} 1"#;
        let (findings, status) = (SharedFindings::default(), StatusHandle::default());
        findings.set(Reason::DurabilityLowered, Some("why".to_owned()));
        status.set_findings(&findings.get());
        let (page, metrics) = (status.document(), status.metrics().text().unwrap());
        assert_eq!(page["warnings"], json!([{"reason": "DurabilityLowered", "message": "why"}]));
        let named = json!({
            "loweredDurability": ["why"], "foreignSettings": [], "manySavepoints": [], "passwordsDiffer": null,
            "divergedWal": [], "volume": null,
        });
        assert_eq!(page["findings"], named);
        assert!(metrics.contains(GAUGE) && metrics.contains("agent_durability_lowered 1"), "{metrics}");

        findings.set(Reason::DurabilityLowered, None);
        status.set_findings(&findings.get());
        assert!(status.document().get("warnings").is_none());
        assert!(!status.metrics().text().unwrap().contains("DurabilityLowered"));
    }
}
