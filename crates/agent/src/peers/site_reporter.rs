//! Chooses the one member of a site that speaks for it, also while the site has no leader.

use ha::{Instant, MemberName, View};

use super::peer_presence::is_present;

/// Whether this member lists the group and writes the reports. Listing costs money, so only one does. The
/// former leader goes on after a switchover, because it is the first to know of the end notice.
pub(crate) fn is_reporter(view: &View, now: Instant) -> bool {
    let leader = view.newest_record().and_then(|record| match &record.leader {
        Some(leader) => Some(&leader.name),
        None => Some(&record.site.as_ref()?.progress.former()?.leader.name),
    });
    let rank = |lacks_data, is_passive, name: &MemberName| {
        (lacks_data, is_passive, leader != Some(name), name.clone())
    };
    let own = rank(!view.promise.has_whole_copy(), view.role.is_passive(), &view.member.name);
    let mut peers = view.peers.values().filter(|peer| is_present(peer, now)).map(|peer| &peer.announcement);
    peers.all(|said| own < rank(said.volume.unusable, said.passive, &said.member.name))
}
