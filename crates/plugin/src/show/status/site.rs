//! What `status` shows of a cluster that is one of two sites.

use api::PostgresCluster;
use api::site::{SiteRole, SiteStatus, describe_time};
use ha::Postgres;
use serde::Serialize;

use super::findings::Finding;
use crate::agent::Agents;
use crate::moment;
use crate::terminal::{bytes, cell, plain};

/// The names from `spec.site`, and the fields of `status.site`.
#[derive(Serialize)]
pub(super) struct SiteOverview {
    name: Option<String>,
    partner: Option<String>,
    #[serde(flatten)]
    status: Option<SiteStatus>,
}

impl SiteOverview {
    pub(super) fn of(cluster: &PostgresCluster) -> Option<Self> {
        let spec = cluster.spec.site.as_ref();
        let status = cluster.site_status();
        (spec.is_some() || status.is_some()).then(|| Self {
            name: spec.map(|site| site.name.clone()),
            partner: spec.map(|site| site.partner.clone()),
            status: status.cloned(),
        })
    }

    pub(super) fn is_standby(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.role == SiteRole::Standby)
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let status = self.status.as_ref();
        let role = match status.map(|status| status.role) {
            Some(SiteRole::Active) => "the active site",
            Some(SiteRole::Standby) => "the standby site",
            Some(SiteRole::Joining) => "not in its group yet",
            None => "not reported yet",
        };
        let heard = match status.and_then(|status| status.partner_reported_at.as_ref()) {
            Some(time) => format!("last report {}", moment::write(time.0)),
            None => "no report".to_owned(),
        };
        let mut lines = vec![
            format!("\nSite            {}, {role}", cell(self.name.as_ref())),
            format!("Partner         {}, {heard}", cell(self.partner.as_ref())),
        ];
        let Some(status) = status.filter(|status| status.role != SiteRole::Joining) else { return lines };
        lines.push(format!(
            "Site lag        {}; the last replayed commit is from {}",
            status.lag_bytes.map_or_else(|| "unknown".to_owned(), |lag| bytes(lag.unsigned_abs())),
            describe_time(status.last_replayed_commit.as_ref())
        ));
        if !status.earlier_directories.is_empty() {
            lines.push(plain(&format!("Earlier backups in {}", status.earlier_directories.join(", "))));
        }
        lines
    }
}

/// Adds the members' warnings, unless a condition in `found` repeats them already.
pub(super) fn add_findings(cluster: &PostgresCluster, found: &mut Vec<Finding>) {
    for warning in cluster.site_status().iter().flat_map(|site| &site.warnings) {
        if !found.iter().any(|known| known.message.contains(&warning.message)) {
            let subject = format!("{:?}", warning.reason);
            found.push(Finding { subject, message: warning.message.clone(), needs_attention: false });
        }
    }
}

/// How far a member of the standby site is behind the active site. The site's own lag is that of its best
/// member, so the distance to that member is added.
pub(super) fn lag_of_member(cluster: &PostgresCluster, agents: &Agents, member: &str) -> Option<u64> {
    let site = cluster.site_status().filter(|site| site.role == SiteRole::Standby)?;
    let replayed_by = |name: &str| {
        // An unready member may have WAL of another history, whose positions cannot be compared.
        agents.reports.get(name).filter(|report| report.status.ready == Some(true))?;
        let Postgres::Standby(standby) = &agents.view(name)?.postgres else { return None };
        standby.replayed.or(standby.received).map(|lsn| lsn.0)
    };
    let best = agents.reports.keys().filter_map(|name| replayed_by(name)).max()?;
    Some(site.lag_bytes?.unsigned_abs().saturating_add(best - replayed_by(member)?))
}
