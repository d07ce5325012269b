//! Keeps clients writing for a cluster's whole life, and remembers what became of each row.
//!
//! A client reads its password once. So clients are replaced, as the pods of an
//! application are. An old one stops only when its successor writes.

pub(crate) mod ledger;
pub(crate) mod subscriber;
mod writer;

use std::cell::{Cell, Ref, RefCell};
use std::convert::Infallible;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use api::{PostgresCluster, RepositoryStatus};
use futures::future::join_all;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::Life;
use crate::cluster::Cluster;
use crate::world::E2eWorld;
use ledger::Ledger;
use subscriber::Subscriber;
use writer::{Route, Writer};

/// How often the logs are copied. A client whose pod is deleted takes this much of its log along.
const INTERVAL: Duration = Duration::from_secs(3);
/// Ends a pass that hangs on a stopped API server.
const PASS_TIMEOUT: Duration = Duration::from_secs(30);

/// All times are in microseconds since 1970.
#[derive(Default)]
pub(crate) struct Clients {
    /// The oldest first.
    writers: RefCell<Vec<Rc<Writer>>>,
    ledger: RefCell<Ledger>,
    last_error: RefCell<Option<String>>,
    /// The judges have seen all commits before this time in every repository.
    pub(crate) archived_until: Cell<u64>,
    pub(crate) subscriber: Subscriber,
}

impl Clients {
    /// The cluster went back to the start of `period`. No primary ran at its end.
    pub(crate) fn give_up(&self, period: Range<u64>) {
        self.ledger.borrow_mut().given_up.push(period);
        self.expect_lost_slot();
    }

    /// A disaster may have taken the rows of `period`. No primary ran at its end.
    pub(crate) fn may_lose(&self, period: Range<u64>) {
        self.ledger.borrow_mut().at_risk.push(period);
        self.expect_lost_slot();
    }

    /// The manual allows this round to lose the subscriber's slot.
    pub(crate) fn expect_lost_slot(&self) {
        self.subscriber.may_lose_slot.set(true);
    }

    /// Draws a moment that the repository can restore. The status moves the end of the window only every five
    /// minutes, so what the judges have seen in the archive counts too.
    pub(crate) fn draw_moment(&self, repository: &RepositoryStatus, dice: u64) -> Result<u64> {
        let from = repository.restorable_from.as_ref().context("the repository has no restorable window")?;
        let until = repository.restorable_until.as_ref().map_or(0, micros).max(self.archived_until.get());
        self.ledger().draw_moment(micros(from)..until, dice).context("no row was acknowledged")
    }

    pub(crate) fn ledger(&self) -> Ref<'_, Ledger> {
        self.ledger.borrow()
    }

    /// Must run beside the rounds. Clients write to each site that calls itself active.
    pub(crate) async fn keep_writing(&self, life: &Life<'_>) -> Infallible {
        loop {
            self.copy_logs(life.world).await;
            let sites = (0..life.expected().sites.len()).map(|site| life.cluster_at(site));
            for cluster in sites.filter(|cluster| !cluster.namespace.is_empty()) {
                let pass = Box::pin(self.replace_writers(life.world, &cluster, &life.spared_node));
                // Faults make passes fail. If that lasts, the judges miss the writes and show the error.
                if let Ok(Err(error)) = tokio::time::timeout(PASS_TIMEOUT, pass).await {
                    self.last_error.replace(Some(format!("{error:#}")));
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Describes a route on which the present Secret has not logged in and written after `since`.
    pub(crate) async fn silent_route(
        &self,
        world: &E2eWorld,
        cluster: &Cluster,
        since: u64,
    ) -> Result<Option<String>> {
        let object = world.api::<PostgresCluster>(&cluster.namespace).get(&cluster.name).await?;
        let routes = Route::all(world, cluster, &object).await?;
        self.copy_logs(world).await;
        let writers = self.writers_of(cluster);
        Ok(routes.iter().find_map(|route| {
            let on_route = || writers.iter().filter(|writer| writer.route == *route);
            if on_route().any(|writer| writer.wrote_at() > since) {
                return None;
            }
            let failures: Vec<_> = on_route().map(|writer| writer.last_failure()).collect();
            Some(format!(
                "{}: {failures:?}; last error of the test: {:?}",
                route.host,
                self.last_error.borrow()
            ))
        }))
    }

    fn writers_of(&self, cluster: &Cluster) -> Vec<Rc<Writer>> {
        self.writers.borrow().iter().filter(|it| it.namespace == cluster.namespace).cloned().collect()
    }

    /// A client that starts or is cut off does not answer, and is asked again next time.
    async fn copy_logs(&self, world: &E2eWorld) {
        let writers = self.writers.borrow().clone();
        join_all(writers.iter().map(|writer| writer.copy_log(world, &self.ledger))).await;
    }

    async fn replace_writers(&self, world: &E2eWorld, cluster: &Cluster, node: &str) -> Result<()> {
        let object = world.api::<PostgresCluster>(&cluster.namespace).get(&cluster.name).await?;
        let routes = Route::all(world, cluster, &object).await?;
        let writers = self.writers_of(cluster);
        let status = object.status.unwrap_or_default();
        for route in &routes {
            let is_served = writers.iter().any(|it| it.route == *route && !it.is_old());
            if !is_served && status.leader.master.is_some() {
                let writer = Writer::start(world, cluster, route, node).await?;
                self.writers.borrow_mut().push(Rc::new(writer));
            }
        }
        for (index, writer) in writers.iter().enumerate() {
            if !routes.contains(&writer.route) {
                // A client with an old password fails although the status is right.
                world.status_judge.remove_client(&writer.pod);
            }
            let host = &writer.route.host;
            let is_relieved =
                writers.iter().skip(index + 1).any(|it| it.route.host == *host && it.wrote_at() > 0);
            let is_needed = !is_relieved && routes.iter().any(|route| route.host == *host);
            if writer.has_ended(world).await?
                || (!is_needed && writer.stop(world, &self.ledger).await.is_ok())
            {
                writer.delete(world).await?;
                self.writers.borrow_mut().retain(|it| it.pod != writer.pod);
            }
        }
        Ok(())
    }
}

pub(crate) fn micros(time: &Time) -> u64 {
    u64::try_from(time.0.as_microsecond()).unwrap_or_default()
}
