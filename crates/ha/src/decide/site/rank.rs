//! Compares the copies of a standby site by the data that they hold.
//!
//! A copy joins the newest tenure before it has any of its WAL, for example after the restore of an ancestor's
//! old backup. Ranked by that tenure, it would displace copies with much later commits.

use crate::decide::context::DecisionContext;
use crate::site::Tenure;
use crate::{Announcement, Position, Standby};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank<'a> {
    /// The tenure that wrote the copy's last WAL.
    writer: Option<&'a Tenure>,
    end: Position,
}

/// The rank of a copy that has joined `tenure`, and whose WAL ends at `end`.
pub(super) fn at<'a>(ctx: &DecisionContext<'a>, tenure: Option<&'a Tenure>, end: Position) -> Rank<'a> {
    let ancestor = ctx.record().start_notice().zip(tenure).and_then(|(start, joined)| {
        let is_related = start.tenure == *joined || start.ancestors.iter().any(|it| it.tenure == *joined);
        start.ancestors.iter().find(|it| is_related && it.tenure <= *joined && end <= it.fork)
    });
    Rank { writer: ancestor.map(|it| &it.tenure).or(tenure), end }
}

/// The rank of what a peer has replayed. `None` unless its server runs.
pub(super) fn of_peer<'a>(ctx: &DecisionContext<'a>, said: &'a Announcement) -> Option<Rank<'a>> {
    Some(at(ctx, said.site.tenure.as_ref(), Position { timeline: said.timeline?, lsn: said.flushed? }))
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
    Some(at(ctx, view.promise.tenure(), end))
}
