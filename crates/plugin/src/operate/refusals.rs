//! Words refusals for a user of the plugin. The operator's messages advise those who write annotations by hand.

use api::requests::{Promote, Reclone, Request, RequestReason};
use api::site::{SitePromote, SiteSwitchover};

/// `None` where the operator's own message serves.
pub(super) fn reword<R: Request>(reason: RequestReason) -> Option<&'static str> {
    Some(match reason {
        // The operator's messages about sites name the cause, and advise the plugin's commands.
        _ if [SitePromote::NAME, SiteSwitchover::NAME].contains(&R::NAME) => return None,
        RequestReason::EpochOver if R::NAME == Promote::NAME => {
            "the leader still serves, or another was elected meanwhile; `kubectl matriarch switchover --to MEMBER` changes the leader without a loss"
        }
        RequestReason::EpochOver | RequestReason::EpochAhead => {
            "the leader has changed, restarted or given up a switchover meanwhile; see `kubectl matriarch status`, and repeat the command if you still need it"
        }
        RequestReason::IsLeader => {
            "that member is the leader; name a standby, or run `kubectl matriarch switchover` first"
        }
        RequestReason::NotElectable => {
            "that member may not lead, because it is being removed, or its pool is delayed or for reporting; name another one"
        }
        RequestReason::VolumeFaulty => {
            "that member's volume is faulty, as `kubectl matriarch status` shows; name another one"
        }
        RequestReason::UnknownMember => "the spec no longer has that member; name another one",
        RequestReason::Stopped => "the cluster is stopped; run `kubectl matriarch start` first",
        RequestReason::OtherClaim => {
            "the member's volume claim was replaced meanwhile; repeat the command to delete the current one"
        }
        RequestReason::TooFewMembers if R::NAME == Reclone::NAME => {
            "without that member, too few standbys would have a copy of the data; raise spec.instances and repeat the command, or delete its claim and its pod yourself, which destroys that copy of the data"
        }
        _ => return None,
    })
}
