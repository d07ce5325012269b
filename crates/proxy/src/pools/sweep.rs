//! Closes the connections of pools that nobody needs, that are old or that have ended, and keeps the metrics current.

use std::rc::Rc;
use std::time::Duration;

use session::RunId;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep};

use super::Pool;
use crate::process::Proxy;

const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// For a pool without clients. `DROP DATABASE` waits five seconds for its connections.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(2);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn keep_sweeping(proxy: Rc<Proxy>) {
    loop {
        sleep(SWEEP_INTERVAL).await;
        // Without pools, this only keeps the names from piling up.
        let reached = proxy.agents.reached_limits.take();
        let Some(pools) = &proxy.pools else { continue };
        let mut idle = 0;
        let mut used = 0;
        pools.by_login.borrow_mut().retain(|(route, _), pool| {
            let has_clients = Rc::strong_count(pool) > 1;
            let is_at_limit = pool.limits.iter().any(|limit| reached.contains(limit));
            pool.sweep(|run| proxy.agents.find(*route, run).is_some(), has_clients, is_at_limit);
            if pool.password.take_due(Instant::now()) {
                let count = pool.connections.borrow().len();
                let pool = Rc::clone(pool);
                let proxy = Rc::clone(&proxy);
                spawn_local(async move { pool.password.ask(&proxy.agents, &proxy.access, count).await });
            }
            idle += pool.idle.borrow().len();
            used += pools.size - pool.permits.available_permits();
            used += pools.max_pinned - pool.pinned_permits.available_permits();
            !pool.idle.borrow().is_empty() || has_clients
        });
        proxy.metrics.pool_idle.set(i64::try_from(idle).unwrap_or(i64::MAX));
        proxy.metrics.pool_used.set(i64::try_from(used).unwrap_or(i64::MAX));
    }
}

impl Pool {
    fn sweep(&self, is_current: impl Fn(RunId) -> bool, has_clients: bool, is_at_limit: bool) {
        let limit = match (is_at_limit, has_clients) {
            (true, _) => SWEEP_INTERVAL,
            (false, false) => UNUSED_TIMEOUT,
            (false, true) => IDLE_TIMEOUT,
        };
        let now = Instant::now();
        self.idle.borrow_mut().retain_mut(|(since, server)| {
            let is_due = since.elapsed() >= limit || self.is_old(&server.connection, now);
            // Sessions with an old password can go on with one connection, and another proxy needs the room.
            let is_spare = is_at_limit && self.unpinned_connections_to(server.login.run) > 1;
            let closes = is_due && (!has_clients || is_spare || self.password.allow_close(now));
            !closes && is_current(server.login.run) && server.is_usable()
        });
        self.connections.borrow_mut().retain(|(_, connection)| connection.strong_count() > 0);
        // Only a connection keeps a greeting up to date.
        self.greetings.borrow_mut().retain(|run, _| is_current(*run) && self.connections_to(*run) > 0);
    }
}
