//! One server connection: its backend, and the bytes on their way in both directions.

use crate::backend::{Backend, Store};
use crate::protocol::Framer;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    Alive,
    /// It closes when the proxy has read what is left.
    Closing,
    Silent,
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) backend: Backend,
    pub(super) health: Health,
    pub(super) to_server: Vec<u8>,
    pub(super) from_server: Vec<u8>,
    pub(super) read_by_server: usize,
    pub(super) read_by_proxy: usize,
    framer: Framer,
    /// For each commit, how many bytes the server had sent and how long the ledger was before.
    commits: Vec<(usize, usize)>,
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
            framer: Framer::default(),
            commits: Vec::new(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.health == Health::Alive
            && self.to_server.is_empty()
            && self.from_server.is_empty()
            && !self.backend.in_transaction()
    }

    /// Lets the server read and carry out this many bytes.
    pub(super) fn serve(&mut self, count: usize, store: &mut Store) {
        self.framer.push(&self.to_server[..count]);
        self.to_server.drain(..count);
        self.read_by_server += count;
        while let Some(message) = self.framer.pop() {
            let before = (self.read_by_proxy + self.from_server.len(), store.ledger.len());
            self.from_server.extend(self.backend.receive(&message, store));
            if store.ledger.len() > before.1 {
                self.commits.push(before);
            }
        }
    }

    /// Takes back the commits of which no sign has reached the proxy. The others were on a standby by then.
    pub(super) fn lose_commits(&self, store: &mut Store) {
        if let Some((_, length)) = self.commits.iter().find(|(sent, _)| *sent >= self.read_by_proxy) {
            store.ledger.truncate(*length);
        }
    }

    /// An idle backend ignores the signal.
    pub(super) fn cancel(&mut self) {
        if !self.to_server.is_empty() {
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
