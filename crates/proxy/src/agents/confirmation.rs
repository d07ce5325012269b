//! Asks the leader's agent whether a run is open, once for all sessions that want to know.

use std::rc::Rc;
use std::time::Duration;

use session::RunId;
use tokio::time::{sleep, timeout};
use wire::proxy::{Reply, Request};

use super::Agents;
use crate::sessions::Notice;

const TIMEOUT: Duration = Duration::from_secs(2);
/// Limits the queries that sessions can cause on the leader.
const PAUSE: Duration = Duration::from_millis(20);

pub(super) async fn keep_confirming(agents: Rc<Agents>) {
    loop {
        agents.confirmation_wanted.notified().await;
        // A session that asks later waits for the next round, because the query must begin after its request.
        let waiting = agents.unconfirmed.take();
        if waiting.is_empty() {
            continue;
        }
        let confirmed = confirm(&agents).await;
        for (run, mailbox) in waiting {
            mailbox.post(Notice::Confirmed { run, open: confirmed == Some(run) });
        }
        sleep(PAUSE).await;
    }
}

async fn confirm(agents: &Agents) -> Option<RunId> {
    let target = agents.target.borrow().clone().filter(|target| !target.is_superseded)?;
    let link = agents.link_to(&target)?;
    tokio::select! {
        reply = timeout(TIMEOUT, link.ask(Request::ConfirmRun(target.run))) => {
            matches!(reply, Ok(Some((_, Reply::Confirmed)))).then_some(target.id)
        }
        () = agents.wait_for_loss(&target) => None,
    }
}
