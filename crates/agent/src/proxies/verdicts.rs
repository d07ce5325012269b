//! Tells proxies what has become of their commits in flight. The rules are in [`session::verdict`].
//!
//! Verdicts have a session of their own, because one can wait for the standbys as long as any commit does.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use postgres::server::commit_status::{CommitInspector, CommitStatus};
use postgres::server::primary_start_time;
use postgres::wal::timeline_history::History;
use session::Rules;
use session::verdict::{self, LaterRun, Verdict, XactStatus};
use tokio::sync::Mutex;
use wire::proxy::{Reply, Run, Ticket};

use super::Proxies;
use super::role::Term;

const SQL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for its turn, before the proxy is told to ask again.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Verdicts {
    proxies: Proxies,
    inspector: Mutex<Option<(Run, CommitInspector)>>,
}

impl Verdicts {
    pub(super) fn new(proxies: Proxies) -> Self {
        Self { proxies, inspector: Mutex::default() }
    }

    /// The work goes on if the proxy leaves, so that its session is not abandoned while it waits for standbys.
    pub(super) async fn answer(self: Arc<Self>, ticket: Ticket, proxy: IpAddr) -> Reply {
        let judge = async move {
            let verdict = self.judge(ticket, proxy).await.unwrap_or_else(|error| {
                tracing::debug!(error = format!("{error:#}"), "no verdict for a proxy yet");
                None
            })?;
            let (xid, epoch) = (ticket.xid, ticket.epoch.0);
            tracing::info!(xid, epoch, ?verdict, "told a proxy what has become of a commit in flight");
            Some(verdict)
        };
        match tokio::spawn(judge).await.ok().flatten() {
            Some(Verdict::Committed) => Reply::Committed,
            Some(Verdict::NotCommitted) => Reply::NotCommitted,
            Some(Verdict::Unknown) => Reply::OutcomeUnknown,
            None => Reply::Unavailable,
        }
    }

    pub(super) fn close_idle_session(&self) {
        if let Ok(mut inspector) = self.inspector.try_lock() {
            *inspector = None;
        }
    }

    async fn judge(&self, ticket: Ticket, proxy: IpAddr) -> anyhow::Result<Option<Verdict>> {
        let mut kept = tokio::time::timeout(QUEUE_TIMEOUT, self.inspector.lock()).await?;
        let term = self.proxies.role.borrow().term.clone().filter(|term| term.epoch >= ticket.epoch);
        let Some((run, term)) = self.proxies.open_run().zip(term) else { return Ok(None) };
        let inspector = match kept.take().filter(|(of, it)| *of == run && !it.session().is_closed()) {
            Some((_, inspector)) => inspector,
            None => self.open_inspector(run).await?,
        };
        let (_, inspector) = &*kept.insert((run, inspector));
        let status = match inspector.status(ticket.xid).await? {
            CommitStatus::Committed => XactStatus::Committed,
            CommitStatus::Aborted => XactStatus::Aborted,
            CommitStatus::InProgress => XactStatus::InProgress,
            CommitStatus::InFuture => XactStatus::InFuture,
            CommitStatus::TooOld => XactStatus::TooOld,
        };
        let verdict = if run == ticket.run {
            match verdict::in_same_run(status) {
                Some(Verdict::Committed) => {
                    inspector.wait_for_standbys().await?.then_some(Verdict::Committed)
                }
                None => inspector.end_abandoned(ticket.xid, proxy).await.map(|()| None)?,
                other => other,
            }
        } else {
            Some(self.judge_in_later_run(ticket, status, &term).await?)
        };
        Ok(verdict.filter(|_| self.proxies.open_run() == Some(run)))
    }

    async fn open_inspector(&self, run: Run) -> anyhow::Result<CommitInspector> {
        let inspector = CommitInspector::open(&self.proxies.server.layout, SQL_TIMEOUT).await?;
        let started = primary_start_time(inspector.session()).await?;
        anyhow::ensure!(started == Some(run.started), "the server is not the announced primary");
        Ok(inspector)
    }

    async fn judge_in_later_run(
        &self,
        ticket: Ticket,
        status: XactStatus,
        term: &Term,
    ) -> anyhow::Result<Verdict> {
        let upgrade = self.proxies.role.borrow().upgrade;
        if let Some(verdict) = upgrade.and_then(|upgrade| upgrade.judge(ticket, status)) {
            return Ok(verdict);
        }
        let server = &self.proxies.server;
        let plain =
            |epoch: ha::Epoch, timeline: ha::Timeline| verdict::Term { epoch: epoch.0, timeline: timeline.0 };
        let terms: Vec<_> = term.history.iter().map(|entry| plain(entry.epoch, entry.timeline)).collect();
        let fork = if term.timeline == ticket.timeline {
            None
        } else {
            let history = History::read(server.layout.wal(), term.timeline).await?;
            history.context("the timeline has no history file")?.fork_of(ticket.timeline)
        };
        let run =
            LaterRun { terms: &terms, fork: fork.map(|lsn| lsn.0), restart: server.facts.get().restart };
        let ticket = verdict::Ticket {
            term: plain(ticket.epoch, ticket.timeline),
            xid: ticket.xid,
            lsn: ticket.lsn.0,
        };
        Ok(verdict::in_later_run(ticket, status, run, Rules::default()))
    }
}
