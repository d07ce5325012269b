//! Tells the tasks what the last decision expects of them.

use ha::site::{CopyState, SiteOrders};
use ha::{Announcement, Condition, Instant, Postgres, View};

use super::shared::Duties;
use super::{SiteContext, promotion};
use crate::peers::peer_presence::is_present;
use crate::peers::site_reporter::is_reporter;

/// Whether the partner reports that it prepares a switchover. Only the reporter reads that regularly.
pub(crate) fn is_partner_switching(context: &SiteContext) -> bool {
    context.site.duties.borrow().is_reporter
        && context.protocol.last_known_record().is_some_and(|record| {
            context
                .site
                .facts
                .borrow()
                .group
                .partner(&record)
                .is_some_and(|it| it.standing.is_switching && it.is_recent())
        })
}

/// Passes a decision on to the tasks, with what this member and its peers have announced.
pub(crate) fn assign_duties(
    context: &SiteContext,
    view: &View,
    orders: SiteOrders,
    own: &Announcement,
    now: Instant,
) {
    if view.site.is_none() {
        return;
    }
    let peers = || view.peers.values().filter(|peer| is_present(peer, now)).map(|peer| &peer.announcement);
    let notes = context.channel.notes();
    let record = view.newest_record();
    let is_switching = orders.prepares_switchover.is_some()
        || record.and_then(|it| it.handover.as_ref()).is_some_and(|it| it.to_site.is_some());
    let hears_of_it = peers().any(|said| notes.get(&said.member.name).is_some_and(|it| it.site_hurries));
    let is_reporter = is_reporter(view, now);
    let duties = Duties {
        orders,
        is_reporter,
        polls: is_reporter || record.is_some_and(|it| !it.phase.has_data()),
        hurries: is_switching || hears_of_it || is_partner_switching(context),
    };
    let members: Vec<&Announcement> = peers().chain([own]).collect();
    note_measurements(context, view, &members, is_switching);
    promotion::status::note_progress(context, &members, now);
    context.site.duties.send_if_modified(|before| std::mem::replace(before, duties) != duties);
}

/// Sums up the members for the site's report. Only one that leads or could take over gives it a position.
fn note_measurements(context: &SiteContext, view: &View, members: &[&Announcement], is_switching: bool) {
    let all = || members.iter().copied();
    let counts = |said: &&Announcement| {
        let can_take_over = view.settings.electable.contains(&said.member.name) && !said.volume.is_disabled();
        said.leads.is_some() || (said.site.state == Some(CopyState::Following) && can_take_over)
    };
    context.site.measurements.send_modify(|it| {
        it.serves = all().any(|said| said.condition == Condition::Leading);
        it.is_switching = is_switching;
        it.awaits_rescue = all().any(|said| said.site.state == Some(CopyState::AwaitsRescue));
        it.position = all().filter(counts).filter_map(|said| said.flushed).max();
        if let Postgres::Standby(standby) = &view.postgres {
            it.replayed = standby
                .replayed
                .or(standby.received)
                .map(|lsn| ha::Position { timeline: standby.timeline, lsn });
        }
    });
}
