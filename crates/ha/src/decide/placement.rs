//! Computes how many acknowledgements make every commit leave the leader's node, and with `acrossZones` its zone (§6).

use crate::rules::Rule;
use crate::types::{MemberId, MemberName};

use super::context::DecisionContext;

/// How many of `standbys` must acknowledge a commit. This is never less than the settings ask for.
pub(super) fn acks_for<'a>(
    ctx: &DecisionContext<'_>,
    standbys: impl IntoIterator<Item = &'a MemberId> + Clone,
) -> u32 {
    let settings = &ctx.view.settings;
    let announced = |name: &MemberName| ctx.view.peers.get(name).map(|peer| &peer.announcement);
    let nodes = standbys.clone().into_iter().map(|it| announced(&it.name)?.node.as_ref());
    let zones = standbys
        .into_iter()
        .map(|it| settings.zones.get(&it.name).or_else(|| announced(&it.name)?.zone.as_ref()));
    let own_zone = settings.zones.get(&ctx.me().name).filter(|_| settings.across_zones);
    let near = count_near(&ctx.view.node, nodes).max(own_zone.and_then(|own| count_near(own, zones)));
    near.map_or(0, |near| near + u32::from(ctx.holds(Rule::AckFromElsewhere))).max(settings.acks)
}

/// How many standbys are in the leader's place. `None` if a place is unknown, or if no standby is elsewhere.
fn count_near<'a>(own: &str, places: impl Iterator<Item = Option<&'a String>>) -> Option<u32> {
    let (mut near, mut has_remote) = (0, false);
    for place in places {
        if place? == own {
            near += 1;
        } else {
            has_remote = true;
        }
    }
    has_remote.then_some(near)
}
