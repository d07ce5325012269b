//! Models the agent's tasks that use the stores (`crates/agent/src/sites`). Each runs late by chance.

mod archiver;
mod feed;
mod listing;
mod restore;
mod surveys;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use ha::Instant;
use ha::site::Preparation;

use super::stores::Link;
use super::world::Pair;

/// For how long the agent waits for a store that is silent, or asks again after errors.
const RETRY_PERIOD: Duration = Duration::from_secs(30);

/// What an agent's tasks know. A restart loses it.
#[derive(Default)]
pub(super) struct Tasks {
    /// The last listing of each store, by its index.
    listings: BTreeMap<usize, listing::Listing>,
    fed: Option<feed::FeedProgress>,
    surveys: Option<surveys::Surveys>,
    restores: restore::Restores,
    rescue_failed_at: Option<Instant>,
}

/// Whether the agent has given up a store that has not answered for this long.
fn gives_up(link: Link, waited: Duration) -> bool {
    !link.is_up() && waited >= RETRY_PERIOD
}

impl Pair {
    pub(super) fn use_stores(&mut self, s: usize, m: usize) -> Result<()> {
        self.archive_and_back_up(s, m);
        if self.sites[s].members[m].lacks_site {
            return Ok(());
        }
        self.exchange_notices(s, m);
        self.prepare_switchover(s, m);
        self.survey(s, m);
        if self.sites[s].members[m].volume.works(self.now) {
            self.feed(s, m)?;
            self.stage(s, m);
            self.download(s, m)?;
        }
        self.sites[s].members[m].publish_surveys(self.now);
        Ok(())
    }

    /// Safety must not depend on the partner's report, so this hardly looks at the partner.
    fn prepare_switchover(&mut self, s: usize, m: usize) {
        let partner = &self.sites[1 - s].record;
        if let Some(epoch) = self.sites[s].members[m].orders.prepares_switchover
            && partner.is_standby_site()
            && self.dice.permille(300)
        {
            let ready = Preparation::Ready { partner: partner.cluster_uid.clone() };
            self.sites[s].members[m].site().preparation = Some((epoch, ready));
        }
    }
}
