//! Compares the copies of a standby site by the data that they hold.
//!
//! A copy joins the newest tenure before it has any of its WAL, for example after the restore of an
//! ancestor's old backup. Ranked by that tenure, it would displace copies with much later commits.

use crate::decide::context::DecisionContext;
use crate::site::{Ancestor, Tenure};
use crate::{Announcement, Position, Postgres, Standby, View};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank<'a> {
    /// The tenure that wrote the copy's last WAL.
    writer: Option<&'a Tenure>,
    end: Position,
}

/// The ancestors of this member's tenure whose forks its replay has not passed. The record cannot tell that
/// to the peers, because a later tenure may have left those ancestors earlier.
pub(super) fn forks_ahead(view: &View) -> Vec<Ancestor> {
    let Postgres::Standby(standby) = &view.postgres else { return Vec::new() };
    own_ancestors(view).iter().filter(|it| standby.replayed <= Some(it.fork.lsn)).cloned().collect()
}

fn own_ancestors(view: &View) -> &[Ancestor] {
    view.promise.site.copy.as_ref().map_or(&[], |copy| &copy.ancestors)
}

pub(super) fn own_at<'a>(ctx: &DecisionContext<'a>, end: Position) -> Rank<'a> {
    let view = ctx.view;
    at(ctx, view.promise.tenure(), own_ancestors(view), end)
}

pub(super) fn of_peer_at<'a>(ctx: &DecisionContext<'a>, said: &'a Announcement, end: Position) -> Rank<'a> {
    at(ctx, said.site.tenure.as_ref(), &said.site.forks_ahead, end)
}

/// The rank of a copy that has joined `tenure`, which has these `ancestors`, and whose WAL ends at `end`.
fn at<'a>(
    ctx: &DecisionContext<'a>,
    tenure: Option<&'a Tenure>,
    ancestors: &'a [Ancestor],
    end: Position,
) -> Rank<'a> {
    // Agents of revision 4 announce no ancestors, so the record stands in.
    let recorded = ctx.record().start_notice().zip(tenure).and_then(|(start, joined)| {
        let is_related = start.tenure == *joined || start.ancestors.iter().any(|it| it.tenure == *joined);
        start.ancestors.iter().find(|it| is_related && it.tenure <= *joined && end <= it.fork)
    });
    let ancestor = ancestors.iter().find(|it| end <= it.fork).or(recorded);
    Rank { writer: ancestor.map(|it| &it.tenure).or(tenure), end }
}

/// The rank of what a peer has replayed. `None` unless its server runs.
pub(super) fn of_peer<'a>(ctx: &DecisionContext<'a>, said: &'a Announcement) -> Option<Rank<'a>> {
    Some(of_peer_at(ctx, said, Position { timeline: said.timeline?, lsn: said.flushed? }))
}

/// What [`of_peer`] gives the peers for this member, so that all agree on the order.
pub(super) fn own<'a>(ctx: &DecisionContext<'a>, standby: &Standby) -> Option<Rank<'a>> {
    let view = ctx.view;
    let received = if view.promise.damaged_wal_end.is_some() {
        standby.end.map(|end| end.lsn)
    } else {
        standby.received
    };
    let end = Position { timeline: standby.timeline, lsn: received.max(standby.replayed)? };
    Some(own_at(ctx, end))
}
