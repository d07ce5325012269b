//! Finds the members' addresses, and keeps one subscription for each.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep};

use super::{Agents, subscription};

const TICK: Duration = Duration::from_millis(500);
/// While a member is heard, its events tell of new addresses, and DNS is only a safeguard.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// An address that nobody has named for this long may belong to another pod by now.
const FORGET_AFTER: Duration = Duration::from_secs(15);

pub(super) async fn keep_resolving(agents: Rc<Agents>, name: String) {
    let (mut addresses, mut has_warned) = (Vec::new(), false);
    loop {
        match lookup_host(&name).await {
            Ok(found) => (addresses, has_warned) = (found.collect(), false),
            Err(error) if !std::mem::replace(&mut has_warned, true) => {
                tracing::warn!(name, %error, "cannot resolve the members' name; using the known addresses");
            }
            Err(_) => {}
        }
        for &address in &addresses {
            subscribe(&agents, address);
        }
        let looked_up = Instant::now();
        sleep(TICK).await;
        while !agents.heard.borrow().is_empty() && looked_up.elapsed() < LOOKUP_INTERVAL {
            sleep(TICK).await;
        }
    }
}

pub(super) fn subscribe(agents: &Rc<Agents>, member: SocketAddr) {
    if agents.named.borrow_mut().insert(member, Instant::now()).is_none() {
        spawn_local(keep_subscribed(Rc::clone(agents), member));
    }
}

async fn keep_subscribed(agents: Rc<Agents>, member: SocketAddr) {
    let mut logged = String::new();
    while is_wanted(&agents, member) {
        let Err(error) = subscription::run(&agents, member).await;
        let error = telemetry::report(&error);
        if agents.lose(member) || error != logged {
            tracing::warn!(%member, error, "cannot hear a member");
            logged = error;
        }
        sleep(RECONNECT_PAUSE).await;
    }
    agents.named.borrow_mut().remove(&member);
}

/// If no member is heard, nobody could name an address, so none is forgotten.
fn is_wanted(agents: &Agents, member: SocketAddr) -> bool {
    let is_named = agents.named.borrow().get(&member).is_some_and(|named| named.elapsed() < FORGET_AFTER);
    is_named || agents.heard.borrow().is_empty()
}
