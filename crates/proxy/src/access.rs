//! Keeps track of whether `pg_hba.conf` still admits the clients that have sessions.
//!
//! PostgreSQL sees only the proxy's address, so it would give a rejected client one connection after another. The
//! proxy therefore begins a login with the leader's agent again, in the background, so that no admitted client waits.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::{Rc, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use wire::proxy::{Reply, Request};

use crate::agents::{Agents, HbaVersion, Link};
use crate::process::Proxy;

/// Before the password, the agent gives this code only for `pg_hba.conf`.
const NOT_AUTHORIZED: &str = "28000";
/// The `client-first-message-bare` of a login that is never finished.
const FIRST_MESSAGE: &str = "n=,r=check";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Lines with `+group` change their meaning without a new file, and agents before revision 5 announce no file.
const MAX_ANSWER_AGE: Duration = Duration::from_secs(60);
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// An agent keeps 1024 unfinished logins. At this pace, checks displace no client's within its ten seconds.
const PAUSE_BETWEEN_CHECKS: Duration = Duration::from_millis(10);
/// A new primary first serves the sessions that have waited for it.
const PAUSE_AFTER_OPENING: Duration = Duration::from_secs(1);
/// How long a rejected client waits for a new answer, before the last one counts.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);

/// What `pg_hba.conf` can tell clients apart by.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct ClientIdentity {
    pub(crate) user: String,
    pub(crate) database: String,
    pub(crate) address: IpAddr,
    pub(crate) tls: bool,
}

/// It has an entry for as long as a login or a session has that identity.
#[derive(Clone, Default)]
pub(crate) struct AccessTable(Rc<RefCell<HashMap<ClientIdentity, Weak<ClientAccess>>>>);

/// The agent's last answer for the clients with one identity.
pub(crate) struct ClientAccess {
    identity: ClientIdentity,
    table: AccessTable,
    /// The agent's message.
    rejection: RefCell<Option<String>>,
    /// The file that was announced before the question, and the time of the answer.
    answered: Cell<Option<(Option<HbaVersion>, Instant)>>,
}

impl AccessTable {
    pub(crate) fn register(&self, identity: ClientIdentity) -> Rc<ClientAccess> {
        let mut entries = self.0.borrow_mut();
        let entry = entries.entry(identity.clone()).or_default();
        let access = entry.upgrade().unwrap_or_else(|| {
            Rc::new(ClientAccess {
                identity,
                table: self.clone(),
                rejection: RefCell::default(),
                answered: Cell::default(),
            })
        });
        *entry = Rc::downgrade(&access);
        access
    }

    /// Finds a client of this role and database that is not known to be rejected.
    pub(crate) fn find_admitted(&self, user: &str, database: &str) -> Option<Rc<ClientAccess>> {
        self.0.borrow().values().filter_map(Weak::upgrade).find(|access| {
            access.identity.user == user && access.identity.database == database && !access.is_rejected()
        })
    }

    fn outdated(&self, version: Option<HbaVersion>) -> Vec<Weak<ClientAccess>> {
        let now = Instant::now();
        let is_outdated = |access: Rc<ClientAccess>| {
            access
                .answered
                .get()
                .is_some_and(|(checked, at)| checked != version || now >= at + MAX_ANSWER_AGE)
        };
        self.0.borrow().values().filter(|entry| entry.upgrade().is_some_and(is_outdated)).cloned().collect()
    }
}

impl ClientAccess {
    /// Like [`Link::ask`]. The answer also counts for the open sessions with this identity.
    pub(crate) async fn begin_login(
        &self,
        agents: &Agents,
        leader: &Link,
        client_first_bare: &str,
    ) -> Option<(u64, Reply)> {
        let ClientIdentity { user, database, address: client, tls } = self.identity.clone();
        let client_first_bare = client_first_bare.to_owned();
        let version = agents.hba_version();
        let (id, reply) =
            leader.ask(Request::BeginLogin { user, database, client, tls, client_first_bare }).await?;
        match &reply {
            Reply::Challenge { .. } => *self.rejection.borrow_mut() = None,
            Reply::Refused { sqlstate, message, .. } if sqlstate == NOT_AUTHORIZED => {
                *self.rejection.borrow_mut() = Some(message.clone());
            }
            _ => return Some((id, reply)),
        }
        self.answered.set(Some((version, Instant::now())));
        Some((id, reply))
    }

    /// Begins a login without a client. Returns `None` if the leader's agent cannot answer now.
    pub(crate) async fn check(&self, agents: &Agents) -> Option<Reply> {
        let leader = agents.link_to_leader()?;
        let was_rejected = self.is_rejected();
        let (_, reply) =
            timeout(ANSWER_TIMEOUT, self.begin_login(agents, &leader, FIRST_MESSAGE)).await.ok()??;
        if self.is_rejected() && !was_rejected {
            let ClientIdentity { user, database, address, .. } = &self.identity;
            tracing::info!(client = %address, user, database, "pg_hba.conf no longer admits a client that has sessions");
        }
        (reply != Reply::Unavailable).then_some(reply)
    }

    /// Fails with the reason for the client if its session may not get another server connection. That ends the
    /// session, so the agent is asked once more.
    pub(crate) async fn ensure_admitted(&self, agents: &Agents) -> Result<(), String> {
        if self.is_rejected() {
            let confirm = async {
                while self.check(agents).await.is_none() {
                    sleep(LOOK_INTERVAL).await;
                }
            };
            // The box keeps this future small, which each pooled transaction allocates.
            let _ = Box::pin(timeout(CONFIRMATION_TIMEOUT, confirm)).await;
        }
        self.rejection.borrow().clone().map_or(Ok(()), Err)
    }

    pub(crate) fn is_rejected(&self) -> bool {
        self.rejection.borrow().is_some()
    }
}

impl Drop for ClientAccess {
    fn drop(&mut self) {
        self.table.0.borrow_mut().remove(&self.identity);
    }
}

pub(crate) async fn keep_checking(proxy: Rc<Proxy>) {
    let agents = &proxy.agents;
    loop {
        sleep(LOOK_INTERVAL).await;
        for entry in proxy.access.outdated(agents.hba_version()) {
            if !agents.has_been_open_for(PAUSE_AFTER_OPENING) {
                break;
            }
            let Some(access) = entry.upgrade() else { continue };
            access.check(agents).await;
            sleep(PAUSE_BETWEEN_CHECKS).await;
        }
    }
}
