//! A model of the WAL and of transaction ids. A run that begins gives out again the ids that its WAL lacks.

use session::verdict::{LaterRun, Restart, Term, XactStatus};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Record {
    Change(u64),
    Commit(u64),
}

/// A position is a number of records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Log {
    records: Vec<Record>,
    next_xid: u64,
    terms: Vec<Term>,
    /// Where each earlier timeline was left.
    forks: Vec<(u32, u64)>,
    restart: Option<Restart>,
}

impl Default for Log {
    fn default() -> Self {
        let terms = vec![Term { epoch: 1, timeline: 1 }];
        Self { records: Vec::new(), next_xid: 1, terms, forks: Vec::new(), restart: None }
    }
}

impl Log {
    pub fn term(&self) -> Term {
        self.terms.last().copied().unwrap_or_default()
    }

    pub fn end(&self) -> u64 {
        self.records.len() as u64
    }

    /// Logs the first change of a transaction, and returns its id.
    pub(super) fn begin(&mut self) -> u64 {
        self.records.push(Record::Change(self.next_xid));
        self.next_xid += 1;
        self.next_xid - 1
    }

    pub(super) fn commit(&mut self, xid: u64) {
        self.records.push(Record::Commit(xid));
    }

    /// Loses the records from `end` on, and with `changes` also those since the last commit.
    pub fn lose(&mut self, end: u64, changes: bool) {
        self.records.truncate(usize::try_from(end).unwrap_or(usize::MAX));
        while changes && self.records.pop_if(|last| matches!(last, Record::Change(_))).is_some() {}
    }

    /// The new run commits a few transactions at once, as an agent and other clients do.
    pub fn begin_run(&mut self, is_promoted: bool) {
        let logged = self.records.iter().map(|(Record::Change(xid) | Record::Commit(xid))| *xid);
        self.next_xid = logged.max().unwrap_or_default() + 1;
        let Term { epoch, timeline } = self.term();
        self.terms.push(Term { epoch: epoch + 1, timeline: timeline + u32::from(is_promoted) });
        self.forks.extend(is_promoted.then_some((timeline, self.end())));
        self.restart = (!is_promoted).then_some(Restart { epoch: epoch + 1, next_xid: self.next_xid });
        for _ in 0..3 {
            let xid = self.begin();
            self.commit(xid);
        }
    }

    /// The record keeps only the last terms.
    pub fn forget_terms(&mut self) {
        self.terms.drain(..self.terms.len() - 1);
    }

    /// For a transaction whose connection has ended.
    pub fn status(&self, xid: u64) -> XactStatus {
        if self.records.contains(&Record::Commit(xid)) {
            XactStatus::Committed
        } else if xid < self.next_xid {
            XactStatus::Aborted
        } else {
            XactStatus::InFuture
        }
    }

    pub fn evidence(&self, timeline: u32) -> LaterRun<'_> {
        let fork = self.forks.iter().find(|(left, _)| *left == timeline).map(|(_, at)| *at);
        LaterRun { terms: &self.terms, fork, restart: self.restart }
    }
}
