//! The conditions of a site.

use api::conditions::{reasons, types};
use api::site::{SiteRole, SiteState};
use kubernetes::conditions::WantedCondition;

use crate::dereference::ObservedCluster;

/// `Ready` of a standby site.
pub(crate) fn ready(observed: &ObservedCluster) -> WantedCondition {
    let is_ready = observed.facts.members.values().any(|member| member.ready);
    let message = if is_ready {
        "this is the standby site: it serves reads, and the condition StandbySiteCurrent says whether it keeps up"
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
    let (facts, is_standby) = (&observed.facts, observed.facts.leadership.is_standby_site());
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
}
