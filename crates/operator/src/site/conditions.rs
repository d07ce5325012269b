//! The conditions of a site.

use api::health::{Kind, Need, Reason, WantedCondition};
use api::site::{SiteRole, SiteState, SiteWarning, SiteWarningReason};

use crate::dereference::ObservedCluster;

/// `Ready` of a standby site. If both sites are standby sites, no other `Ready` would show that writes fail.
pub(crate) fn ready(observed: &ObservedCluster) -> WantedCondition {
    let is_ready = observed.facts.members.values().any(|member| member.ready);
    let report = observed.cluster.site_status().filter(|it| is_ready && it.role == SiteRole::Standby);
    if let Some(report) = report.filter(|it| it.state == SiteState::RolesDiffer) {
        let message = format!("this is the standby site, and it serves reads, but {}", report.message);
        return WantedCondition::new(Kind::Ready, false, Reason::NoMaster, message);
    }
    let message = if is_ready {
        "this is the standby site: it serves reads, and the condition StandbySiteCurrent says whether it \
         keeps up"
    } else {
        "this is the standby site, and no member serves reads yet; the condition Degraded says why"
    };
    WantedCondition::new(Kind::Ready, is_ready, Reason::StandbySite, message)
}

/// Adds the conditions of a site to `all`, and removes those that are about a primary which it does not have.
pub(crate) fn amend(observed: &ObservedCluster, all: &mut Vec<WantedCondition>) {
    let facts = &observed.facts;
    let is_standby = facts.leadership.is_standby_site();
    if is_standby {
        all.retain(|condition| !condition.type_.needs(Need::ActiveSite));
    } else if observed.cluster.spec.site.is_none() {
        return;
    }
    let report = observed.cluster.site_status();
    let is_live = facts.members.values().any(|member| member.ready);
    let current = report.filter(|it| {
        (it.role == SiteRole::Standby) == is_standby && (is_live || it.state != SiteState::Current)
    });
    let type_ = Kind::StandbySiteCurrent;
    all.push(match current {
        Some(it) if it.state == SiteState::Unknown => {
            WantedCondition::unknown(type_, Reason::Unknown, &it.message)
        }
        Some(it) => WantedCondition::new(type_, it.state == SiteState::Current, it.state.into(), &it.message),
        None => WantedCondition::unknown(type_, Reason::Unknown, "no member reports on the sites now"),
    });
    let conflict = report.and_then(|it| it.conflict.as_ref());
    all.extend(conflict.map(|why| WantedCondition::new(Kind::SiteConflict, true, Reason::ForeignFiles, why)));
    if let Some(report) = report {
        add_warnings(&report.warnings, all);
    }
}

fn add_warnings(warnings: &[SiteWarning], all: &mut Vec<WantedCondition>) {
    let Some(first) = warnings.first() else { return };
    let messages: Vec<&str> = warnings.iter().map(|it| it.message.as_str()).collect();
    all.push(WantedCondition::new(Kind::SiteWarning, true, first.reason.into(), messages.join("; ")));

    let Some(warning) = warnings.iter().find(|it| it.reason == SiteWarningReason::PasswordsDiffer) else {
        return;
    };
    let type_ = Kind::PasswordsDiffer;
    match all.iter_mut().find(|it| it.type_ == type_) {
        Some(by_sql) => by_sql.message = format!("{}; {}", by_sql.message, warning.message),
        None => all.push(WantedCondition::new(type_, true, Reason::ChangedByTakeover, &warning.message)),
    }
}
