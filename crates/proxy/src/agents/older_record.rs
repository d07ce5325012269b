//! Notices that the cluster goes on from an older record, as after a restore of etcd.
//!
//! The proxy ignores a leader below the highest epoch that it has heard. Commits may be lost, and epochs will be
//! used again, so neither its sessions nor its tickets are valid any longer.

use std::time::Duration;

use tokio::time::sleep;
use wire::proxy::Phase;

use super::Agents;

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// A deposed leader can claim to serve for a moment, while its successor is not heard.
const LOOKS_IN_A_ROW: usize = 10;

impl Agents {
    pub(crate) async fn wait_for_older_record(&self) {
        let mut looks = 0;
        while looks < LOOKS_IN_A_ROW {
            sleep(LOOK_INTERVAL).await;
            looks = if self.hears_only_older_leader() { looks + 1 } else { 0 };
        }
    }

    fn hears_only_older_leader(&self) -> bool {
        let highest = self.follower.borrow().highest_epoch();
        let heard = self.heard.borrow();
        let newest = heard.values().filter_map(|(_, event)| event.leader.as_ref()).max_by_key(|it| it.epoch);
        newest.is_some_and(|leader| leader.phase == Phase::Open && Some(leader.epoch) < highest)
    }
}
