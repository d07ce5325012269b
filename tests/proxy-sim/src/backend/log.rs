//! A model of the WAL and of transaction ids. A run that begins gives out again the ids that its WAL lacks.

use session::verdict::{LaterRun, Restart, Term, XactStatus};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Record {
    Change(u64),
    Commit(u64),
    /// It belongs to no transaction, as when a page is pruned.
    Other,
}

/// A position is a number of records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Log {
    records: Vec<Record>,
    next_xid: u64,
    /// The ids that others have committed when a run began.
    foreign_xids: Vec<u64>,
    terms: Vec<Term>,
    /// Where each earlier timeline was left.
    forks: Vec<(u32, u64)>,
    restart: Option<Restart>,
}

impl Default for Log {
    fn default() -> Self {
        let terms = vec![Term { epoch: 1, timeline: 1 }];
        Self {
            records: Vec::new(),
            next_xid: 1,
            foreign_xids: Vec::new(),
            terms,
            forks: Vec::new(),
            restart: None,
        }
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
        self.assign_xid()
    }

    /// An id leaves no trace in the WAL until its transaction logs something.
    pub(super) fn assign_xid(&mut self) -> u64 {
        self.next_xid += 1;
        self.next_xid - 1
    }

    pub(super) fn commit(&mut self, xid: u64) {
        self.records.push(Record::Commit(xid));
    }

    pub(super) fn add_other_record(&mut self) {
        self.records.push(Record::Other);
    }

    pub fn is_foreign(&self, xid: u64) -> bool {
        self.foreign_xids.contains(&xid)
    }

    /// Loses the records from `end` on, and with `changes` also those since the last commit.
    pub fn lose(&mut self, end: u64, changes: bool) {
        self.records.truncate(usize::try_from(end).unwrap_or(usize::MAX));
        while changes && self.records.pop_if(|last| matches!(last, Record::Change(_))).is_some() {}
    }

    /// The new run commits a few transactions at once, as an agent and other clients do.
    pub fn begin_run(&mut self, is_promoted: bool) {
        let next_xid = |counts_changes: bool| {
            let logged = self.records.iter().filter_map(|record| match *record {
                Record::Change(xid) => counts_changes.then_some(xid),
                Record::Commit(xid) => Some(xid),
                Record::Other => None,
            });
            logged.max().unwrap_or_default() + 1
        };
        // A standby's snapshot ends behind the last transaction that has completed.
        let bound = next_xid(!is_promoted);
        self.next_xid = next_xid(true);
        let Term { epoch, timeline } = self.term();
        self.terms.push(Term { epoch: epoch + 1, timeline: timeline + u32::from(is_promoted) });
        self.forks.extend(is_promoted.then_some((timeline, self.end())));
        self.restart = Some(Restart { epoch: epoch + 1, next_xid: bound });
        for _ in 0..3 {
            let xid = self.begin();
            self.commit(xid);
            self.foreign_xids.push(xid);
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
