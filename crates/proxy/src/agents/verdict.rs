//! Asks the leader's agent what has become of a commit in flight.

use std::time::Duration;

use ha::{Epoch, Lsn, Timeline};
use session::verdict::{Ticket, Verdict};
use tokio::time::timeout;
use wire::proxy::{self, Reply, Request, Run};

use super::{Agents, Route};
use crate::server::Backoff;

const TIMEOUT: Duration = Duration::from_secs(5);

impl Agents {
    /// Asks until there is a verdict. The caller has to apply a timeout.
    pub(crate) async fn judge(&self, run: Run, Ticket { term, xid, lsn }: Ticket) -> Verdict {
        let (epoch, timeline) = (Epoch(term.epoch), Timeline(term.timeline));
        let ticket = proxy::Ticket { run, epoch, timeline, xid, lsn: Lsn(lsn) };
        let mut backoff = Backoff::default();
        loop {
            let target = self.wait_for_open(Route::Write).await;
            let ask = async { Some(self.link_to(&target)?.ask(Request::Judge(ticket)).await?.1) };
            let reply = tokio::select! {
                reply = timeout(TIMEOUT, ask) => reply.ok().flatten(),
                () = self.wait_for_loss(&target) => continue,
            };
            match reply {
                Some(Reply::Committed) => return Verdict::Committed,
                Some(Reply::NotCommitted) => return Verdict::NotCommitted,
                Some(Reply::OutcomeUnknown) => return Verdict::Unknown,
                _ => backoff.pause(self).await,
            }
        }
    }
}
