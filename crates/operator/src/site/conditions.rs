//! The conditions of a site.

use api::conditions::{reasons, types};
use api::site::{SiteRole, SiteState, SiteWarning, SiteWarningReason};
use kubernetes::conditions::WantedCondition;

use crate::dereference::ObservedCluster;

/// `Ready` of a standby site. If both sites are standby sites, no other `Ready` would show that writes fail.
pub(crate) fn ready(observed: &ObservedCluster) -> WantedCondition {
    let is_ready = observed.facts.members.values().any(|member| member.ready);
    let report = observed.cluster.site_status().filter(|it| is_ready && it.role == SiteRole::Standby);
    if let Some(report) = report.filter(|it| it.state == SiteState::RolesDiffer) {
        let message = format!("this is the standby site, and it serves reads, but {}", report.message);
        return WantedCondition::new(types::READY, false, reasons::NO_MASTER, message);
    }
    let message = if is_ready {
        "this is the standby site: it serves reads, and the condition StandbySiteCurrent says whether it \
         keeps up"
    } else {
        "this is the standby site, and no member serves reads yet; the condition Degraded says why"
    };
    WantedCondition::new(types::READY, is_ready, reasons::STANDBY_SITE, message)
}

/// Adds the conditions of a site to `all`, and removes those that are about a primary which it does not have.
pub(crate) fn amend(observed: &ObservedCluster, all: &mut Vec<WantedCondition>) {
    const OF_PRIMARY: [&str; 6] = [
        types::QUORUM_AVAILABLE,
        types::BACKUP_HEALTHY,
        types::ARCHIVE_GAP,
        types::PROXY_READY,
        types::SURVIVES_ZONE_LOSS,
        types::LOGICAL_SLOTS_PROTECTED,
    ];
    let facts = &observed.facts;
    let is_standby = facts.leadership.is_standby_site();
    if is_standby {
        all.retain(|condition| !OF_PRIMARY.contains(&condition.type_.as_str()));
    } else if observed.cluster.spec.site.is_none() {
        return;
    }
    let report = observed.cluster.site_status();
    let is_live = facts.members.values().any(|member| member.ready);
    let current = report.filter(|it| {
        (it.role == SiteRole::Standby) == is_standby && (is_live || it.state != SiteState::Current)
    });
    let type_ = types::STANDBY_SITE_CURRENT;
    all.push(match current {
        Some(it) if it.state == SiteState::Unknown => {
            WantedCondition::unknown(type_, reasons::UNKNOWN, &it.message)
        }
        Some(it) => WantedCondition::new(
            type_,
            it.state == SiteState::Current,
            format!("{:?}", it.state),
            &it.message,
        ),
        None => WantedCondition::unknown(type_, reasons::UNKNOWN, "no member reports on the sites now"),
    });
    let conflict = report.and_then(|it| it.conflict.as_ref());
    all.extend(
        conflict.map(|why| WantedCondition::new(types::SITE_CONFLICT, true, reasons::FOREIGN_FILES, why)),
    );
    if let Some(report) = report {
        add_warnings(&report.warnings, all);
    }
}

fn add_warnings(warnings: &[SiteWarning], all: &mut Vec<WantedCondition>) {
    let Some(first) = warnings.first() else { return };
    let messages: Vec<&str> = warnings.iter().map(|it| it.message.as_str()).collect();
    let reason = format!("{:?}", first.reason);
    all.push(WantedCondition::new(types::SITE_WARNING, true, reason, messages.join("; ")));

    let Some(warning) = warnings.iter().find(|it| it.reason == SiteWarningReason::PasswordsDiffer) else {
        return;
    };
    let type_ = types::PASSWORDS_DIFFER;
    match all.iter_mut().find(|it| it.type_ == type_) {
        Some(by_sql) => by_sql.message = format!("{}; {}", by_sql.message, warning.message),
        None => all.push(WantedCondition::new(type_, true, reasons::CHANGED_BY_TAKEOVER, &warning.message)),
    }
}
