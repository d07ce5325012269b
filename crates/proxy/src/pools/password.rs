//! Finds out whether a pool could log in again, before it closes connections that its sessions may need.
//!
//! Sessions outlive a change of their password, but their keys then open no connection. Setting a password, even the
//! same one, changes the salt that the leader's agent shows at the start of a login.

use std::cell::Cell;
use std::time::Duration;

use session::startup::Startup;
use tokio::time::Instant;
use wire::proxy::Reply;

use crate::access::AccessTable;
use crate::agents::Agents;

/// How long an answer counts.
const FRESH: Duration = Duration::from_secs(2);
const PAUSE_AFTER_CHANGE: Duration = Duration::from_secs(60);

pub(crate) struct PasswordCheck {
    user: String,
    database: String,
    salt: String,
    is_wanted: Cell<bool>,
    not_before: Cell<Instant>,
    /// How many connections may close, and until when.
    allowance: Cell<(usize, Instant)>,
}

/// The part of a `server-first-message` behind the nonce.
fn salt_of(server_first: &str) -> &str {
    server_first.split_once(',').unwrap_or_default().1
}

impl PasswordCheck {
    /// Takes the start of a login that has succeeded.
    pub(crate) fn new(startup: &Startup, server_first: &str) -> Self {
        let now = Instant::now();
        Self {
            user: startup.user.clone(),
            database: startup.database.clone(),
            salt: salt_of(server_first).to_owned(),
            is_wanted: false.into(),
            not_before: now.into(),
            allowance: (0, now).into(),
        }
    }

    /// Returns true if one connection may close now. Otherwise a check becomes due.
    pub(super) fn allow_close(&self, now: Instant) -> bool {
        let (count, until) = self.allowance.get();
        let is_allowed = count > 0 && now < until;
        self.allowance.set((count.saturating_sub(1), until));
        self.is_wanted.set(!is_allowed);
        is_allowed
    }

    pub(super) fn take_due(&self, now: Instant) -> bool {
        now >= self.not_before.get() && self.is_wanted.take()
    }

    /// The password can change right afterwards, so only half of the pool's `connections` may close.
    pub(super) async fn ask(&self, agents: &Agents, clients: &AccessTable, connections: usize) {
        let Some(client) = clients.find_admitted(&self.user, &self.database) else {
            // No session may use the connections.
            return self.allowance.set((connections, Instant::now() + FRESH));
        };
        // A refusal says nothing about the password. The next check asks for another client.
        let Some(Reply::Challenge { server_first }) = client.check(agents).await else { return };
        if salt_of(&server_first) == self.salt {
            self.allowance.set((connections.div_ceil(2), Instant::now() + FRESH));
        } else {
            self.not_before.set(Instant::now() + PAUSE_AFTER_CHANGE);
        }
    }
}
