//! One server connection: its backend, and the bytes on their way in both directions.

use crate::backend::{Backend, Store};
use crate::protocol::{Framer, Message};

/// Whether this is the last cleaning statement of a reset that a request follows at once.
pub(super) fn is_part_of_reset(message: &Message) -> bool {
    message.tag == b'P' && message.body.starts_with(b"\0DISCARD TEMP\0")
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    Alive,
    /// It closes when the proxy has read what is left.
    Closing,
    Silent,
}

/// The state before a commit.
#[derive(Debug)]
struct Commit {
    /// How many bytes the server had sent. The commit is on a standby once the proxy has more.
    sent: usize,
    rows: usize,
    log_end: u64,
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) backend: Backend,
    pub(super) health: Health,
    pub(super) to_server: Vec<u8>,
    pub(super) from_server: Vec<u8>,
    pub(super) read_by_server: usize,
    pub(super) read_by_proxy: usize,
    messages_sent: usize,
    messages_served: usize,
    /// The number of the last message of the reset in front of a request. It is `usize::MAX` until its `COMMIT` is sent.
    reset_end: usize,
    framer: Framer,
    commits: Vec<Commit>,
    /// No standby answers the next commit of rows at once.
    pub(super) delays_commit: bool,
    /// The backend before the commit that waits, and that commit's answers. The server reads nothing meanwhile.
    waiting: Option<(Backend, Vec<u8>)>,
}

impl Connection {
    pub(super) fn new(run: u64) -> Self {
        Self {
            backend: Backend::new(run),
            health: Health::Alive,
            to_server: Vec::new(),
            from_server: Vec::new(),
            read_by_server: 0,
            read_by_proxy: 0,
            messages_sent: 0,
            messages_served: 0,
            reset_end: 0,
            framer: Framer::default(),
            commits: Vec::new(),
            delays_commit: false,
            waiting: None,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.health == Health::Alive
            && self.to_server.is_empty()
            && self.from_server.is_empty()
            && !self.backend.in_transaction()
            && !self.is_waiting()
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// A standby has the commit. A server that was terminated meanwhile exits without answering.
    pub(super) fn end_wait(&mut self, is_terminated: bool, store: &mut Store) {
        let Some((mut before, answers)) = self.waiting.take() else { return };
        if is_terminated {
            self.from_server.extend(before.terminate("57P01"));
            self.health = Health::Closing;
        } else {
            self.from_server.extend(answers);
            self.serve(0, store);
        }
    }

    /// Must see every message that the proxy sends.
    pub(super) fn follow_reset(&mut self, message: &Message) {
        self.messages_sent += 1;
        if is_part_of_reset(message) {
            self.reset_end = usize::MAX;
        } else if self.reset_end == usize::MAX
            && message.tag == b'P'
            && message.body.starts_with(b"\0COMMIT\0")
        {
            // Bind, Execute and Close follow.
            self.reset_end = self.messages_sent + 3;
        }
    }

    /// Whether the server has not come to the request behind a reset.
    pub(super) fn is_resetting(&self) -> bool {
        self.messages_served < self.reset_end
    }

    /// Lets the server read and carry out this many bytes.
    pub(super) fn serve(&mut self, count: usize, store: &mut Store) {
        self.framer.push(&self.to_server[..count]);
        self.to_server.drain(..count);
        self.read_by_server += count;
        while !self.is_waiting()
            && let Some(message) = self.framer.pop()
        {
            self.messages_served += 1;
            let (sent, rows) = (self.read_by_proxy + self.from_server.len(), store.ledger.len());
            let before = self.delays_commit.then(|| self.backend.clone());
            let answers = self.backend.receive(&message, store);
            let has_rows = store.ledger[rows..].iter().copied().any(Store::is_row);
            if let Some(before) = before.filter(|_| has_rows) {
                (self.waiting, self.delays_commit) = (Some((before, answers)), false);
            } else {
                self.from_server.extend(answers);
            }
            if store.ledger.len() > rows {
                self.commits.push(Commit { sent, rows, log_end: store.log.end() - 1 });
            }
        }
    }

    /// Takes back the commits of which no sign has reached the proxy. The others were on a standby by then.
    /// With `changes`, the new run does not even see that their transactions have begun.
    pub(super) fn lose_commits(&self, store: &mut Store, changes: bool) {
        let lost = self.commits.iter().find(|commit| commit.sent >= self.read_by_proxy);
        store.ledger.truncate(lost.map_or(usize::MAX, |commit| commit.rows));
        store.log.lose(lost.map_or(u64::MAX, |commit| commit.log_end), changes);
    }

    /// The lengths of the ledger and the log before the last commit.
    pub(super) fn before_last_commit(&self) -> Option<(usize, u64)> {
        self.commits.last().map(|commit| (commit.rows, commit.log_end))
    }

    /// An idle backend ignores the signal, and so does a commit that waits.
    pub(super) fn cancel(&mut self) {
        if !self.to_server.is_empty() && !self.is_waiting() {
            self.backend.cancel();
        }
    }

    pub(super) fn cut(&mut self, health: Health) {
        if self.health == Health::Alive {
            self.from_server.clear();
            self.health = health;
        }
    }

    pub(super) fn terminate(&mut self) {
        if self.health == Health::Alive {
            self.from_server.extend(self.backend.terminate("57P01"));
            self.health = Health::Closing;
        }
    }
}
