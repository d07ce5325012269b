//! Asks a member's agent whether its run is open, once for all sessions that want to know.

use std::cell::RefCell;
use std::collections::HashSet;
use std::rc::Rc;
use std::time::Duration;

use session::RunId;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use wire::proxy::{Reply, Request};

use super::{Agents, Route};
use crate::sessions::{Mailbox, Notice};

const TIMEOUT: Duration = Duration::from_secs(2);
/// Limits the queries that sessions can cause on a member.
const PAUSE: Duration = Duration::from_millis(20);

/// The sessions of one route that wait for an answer.
#[derive(Default)]
pub(super) struct Unconfirmed {
    sessions: RefCell<Vec<(RunId, Rc<Mailbox>)>>,
    is_wanted: Notify,
}

impl Unconfirmed {
    pub(super) fn add(&self, run: RunId, mailbox: Rc<Mailbox>) {
        self.sessions.borrow_mut().push((run, mailbox));
        self.is_wanted.notify_one();
    }
}

pub(super) async fn keep_confirming(agents: Rc<Agents>, route: Route) {
    let unconfirmed = agents.unconfirmed(route);
    loop {
        unconfirmed.is_wanted.notified().await;
        // A session that asks later waits for the next round, because the query must begin after its request.
        let waiting = unconfirmed.sessions.take();
        for run in waiting.iter().map(|(run, _)| *run).collect::<HashSet<_>>() {
            let open = confirm(&agents, route, run).await;
            for (_, mailbox) in waiting.iter().filter(|(asked, _)| *asked == run) {
                mailbox.post(Notice::Confirmed { run, open });
            }
        }
        drop(waiting);
        sleep(PAUSE).await;
    }
}

async fn confirm(agents: &Agents, route: Route, run: RunId) -> bool {
    let Some(target) = agents.find(route, run).filter(|target| !target.is_superseded) else { return false };
    let Some(link) = agents.link_to(&target) else { return false };
    let request = if target.is_standby { Request::ConfirmStandby } else { Request::ConfirmRun };
    tokio::select! {
        reply = timeout(TIMEOUT, link.ask(request(target.run))) => matches!(reply, Ok(Some((_, Reply::Confirmed)))),
        () = agents.wait_for_loss(&target) => false,
    }
}
