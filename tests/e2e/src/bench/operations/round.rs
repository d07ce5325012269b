//! Times the operations of one round, and writes down their results.

use std::cell::RefCell;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::LocalBoxFuture;
use jiff::Timestamp;
use tokio::sync::Notify;

use super::Arguments;
use super::catalog::{Group, Operation};
use super::data::Size;
use super::observer::Observer;
use super::report::{Conditions, OperationLine};
use super::timeline::{Step, Timeline};
use crate::bench::line;
use crate::bench::machine::Machine;
use crate::bench::peer::Peer;
use crate::cluster::Cluster;
use crate::snapshot::ClusterSnapshot;
use crate::wait;
use crate::world::{E2eWorld, now};

/// A burst of changes causes one check in this time.
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
/// For what no watch reports.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Round<'a> {
    pub(super) world: &'a E2eWorld,
    pub(super) conditions: &'a Conditions,
    pub(super) peer: &'a Peer,
    arguments: &'a Arguments,
    machine: &'a Machine,
    repetition: usize,
    /// The operations that have neither a result nor a failure in this round.
    pending: RefCell<Vec<Operation>>,
    /// Steps of the running operation that the observer cannot see.
    notes: RefCell<Vec<Step>>,
    changed: Notify,
}

impl<'a> Round<'a> {
    pub(super) fn new(
        world: &'a E2eWorld,
        arguments: &'a Arguments,
        conditions: &'a Conditions,
        machine: &'a Machine,
        peer: &'a Peer,
        repetition: usize,
        pending: Vec<Operation>,
    ) -> Self {
        let (pending, notes, changed) = (RefCell::new(pending), RefCell::default(), Notify::new());
        Self { world, conditions, peer, arguments, machine, repetition, pending, notes, changed }
    }

    pub(super) fn wants(&self, operation: Operation) -> bool {
        self.pending.borrow().contains(&operation)
    }

    pub(super) fn wants_any(&self, operations: &[Operation]) -> bool {
        operations.iter().any(|operation| self.wants(*operation))
    }

    pub(super) fn pending_of(&self, group: Group) -> Vec<Operation> {
        self.pending.borrow().iter().copied().filter(|operation| operation.group == group).collect()
    }

    /// The two sides of a comparison take turns at going first.
    pub(super) fn in_turn(&self, one: Operation, other: Operation) -> [Operation; 2] {
        if self.repetition.is_multiple_of(2) { [other, one] } else { [one, other] }
    }

    /// Only a wait that hangs takes this long.
    pub(super) fn timeout(&self) -> Duration {
        Duration::from_mins(if self.conditions.size == Size::Small { 4 } else { 15 })
    }

    /// Adds a step to the timeline of the running operation.
    pub(super) fn note(&self, text: String) {
        self.notes.borrow_mut().push(Step { at: now(), text });
    }

    /// Times `work`. The time counts only if `check` passes afterwards.
    pub(super) fn measure<'b>(
        &'b self,
        operation: Operation,
        namespace: &'b str,
        work: impl Future<Output = Result<()>> + 'b,
        check: impl Future<Output = Result<()>> + 'b,
    ) -> LocalBoxFuture<'b, Result<()>> {
        self.record(operation, namespace, async move {
            let began = now();
            work.await?;
            let period = began..now();
            check.await.map(|()| period)
        })
    }

    /// Like [`Self::measure`], for work that returns the period that counts, in microseconds since 1970.
    /// An operation that is not wanted runs without a result, because later ones may build on it.
    pub(super) fn record<'b>(
        &'b self,
        operation: Operation,
        namespace: &'b str,
        work: impl Future<Output = Result<Range<u64>>> + 'b,
    ) -> LocalBoxFuture<'b, Result<()>> {
        Box::pin(async move {
            let mut observer = Observer::start(self.world, namespace).await?;
            let began = now();
            let outcome = tokio::select! {
                outcome = work => outcome,
                never = observer.run(&self.changed) => match never {},
            };
            let period = outcome.as_ref().map_or_else(|_| began..now(), Range::clone);
            let mut steps = observer.finish().await;
            steps.append(&mut self.notes.borrow_mut());
            let result = outcome.as_ref().map(|period| period.end.saturating_sub(period.start) / 1000);
            self.write(operation, result, Timeline::new(steps, began, &period))?;
            outcome.map(drop).context(operation.name)
        })
    }

    /// Records that these operations could not be prepared.
    pub(super) fn give_up(&self, operations: &[Operation], error: &anyhow::Error) -> Result<()> {
        operations.iter().try_for_each(|operation| self.write(*operation, Err(error), Timeline::default()))
    }

    fn write(&self, operation: Operation, ms: Result<u64, &anyhow::Error>, steps: Timeline) -> Result<()> {
        if !self.wants(operation) {
            return Ok(());
        }
        self.pending.borrow_mut().retain(|other| *other != operation);
        let result = OperationLine {
            operation: operation.name.to_owned(),
            peer: self.peer.name().to_owned(),
            conditions: self.conditions.clone(),
            at: Timestamp::now(),
            machine: self.machine.clone(),
            ms: ms.ok(),
            failure: ms.err().map(|error| format!("{error:#}")),
            steps,
        };
        print!("{}", result.describe(self.arguments.steps));
        line::append(&mut line::append_to(&self.arguments.out)?, &result)
    }

    /// Like [`wait::until`], but checks when the observer has seen a change. Quick polling would take a part of
    /// the processors that are being measured, and slow polling would add to the time.
    pub(super) async fn until<T>(
        &self,
        what: &str,
        mut check: impl AsyncFnMut() -> wait::Check<T>,
    ) -> Result<T> {
        let mut seen = String::new();
        let checks = async {
            loop {
                seen = match Box::pin(check()).await {
                    Ok(Ok(found)) => return found,
                    Ok(Err(other)) => other,
                    Err(error) => format!("{error:#}"),
                };
                tokio::time::sleep(SHORTEST_PAUSE).await;
                let _ = tokio::time::timeout(LONGEST_PAUSE, self.changed.notified()).await;
            }
        };
        let found = tokio::time::timeout(self.timeout(), checks).await;
        found.with_context(|| format!("{what}: not within {:?}; last seen: {seen}", self.timeout()))
    }

    pub(super) async fn wait_until(
        &self,
        cluster: &Cluster,
        what: &str,
        is_reached: impl Fn(&ClusterSnapshot) -> bool,
    ) -> Result<()> {
        self.until(what, async || {
            let seen = cluster.snapshot(self.world).await?;
            wait::when(is_reached(&seen), || seen.to_string())
        })
        .await
    }

    pub(super) async fn wait_until_whole(&self, cluster: &Cluster, instances: usize) -> Result<()> {
        self.wait_until(cluster, "the cluster is whole", |seen| seen.deficiency(instances).is_none()).await
    }

    /// Waits until the cluster is whole, and has none of the pods of `before`.
    pub(super) async fn wait_until_replaced(
        &self,
        cluster: &Cluster,
        before: &ClusterSnapshot,
    ) -> Result<()> {
        let is_replaced = |seen: &ClusterSnapshot| {
            let are_new = seen.pods().all(|new| before.pods().all(|old| old.uid != new.uid));
            are_new && seen.deficiency(before.members.len()).is_none()
        };
        self.wait_until(cluster, "every pod is replaced", is_replaced).await
    }
}
