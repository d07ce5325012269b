//! Runs a script through a real `Session`. A new run is a new connection to the same server.

use std::time::Duration;

use proxy_sim::client::{Client, Step};
use proxy_sim::protocol::{Framer, Message};
use session::verdict::{Term, Verdict};
use session::{
    Action, Config, Database, Input, Login, Occurrence, Output, Phase, Primary, Rules, RunId, Session,
};

use crate::server::Server;

/// Whether the primary changes at a step of the script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failover {
    No,
    Before,
    /// When the session has sent the step's first request, which the server does not get.
    During,
}

pub(crate) struct Relay<'a, S> {
    pub(crate) server: &'a mut S,
    session: Session,
    database: Database,
    output: Output,
    run: RunId,
    now: Duration,
    to_server: Framer,
    from_server: Framer,
    /// Whether the server owes a `ReadyForQuery` for the last message that it got.
    is_server_busy: bool,
    pub(crate) client: Client,
    pub(crate) is_closed: bool,
    pub(crate) carried: usize,
}

impl<'a, S: Server> Relay<'a, S> {
    pub(crate) fn new(server: &'a mut S) -> Self {
        Self::in_mode(server, false)
    }

    /// A pool has one connection.
    pub(crate) fn in_mode(server: &'a mut S, is_pooled: bool) -> Self {
        let (run, config) = (
            RunId(1),
            Config {
                hold_timeout: Duration::from_secs(30),
                resolve_commits: true,
                is_pooled,
                is_reader: false,
                rules: Rules::default(),
            },
        );
        let login = Login::new(run, server.connect());
        let mut relay = Self {
            server,
            session: Session::new(
                config,
                login,
                Primary {
                    run,
                    phase: Phase::Open,
                    term: Term::default(),
                    continuity: session::Continuity::UNBROKEN,
                },
            ),
            database: Database::default(),
            output: Output::default(),
            run,
            now: Duration::ZERO,
            to_server: Framer::default(),
            from_server: Framer::default(),
            is_server_busy: false,
            client: Client::default(),
            is_closed: false,
            carried: 0,
        };
        relay.step(Input::Wake);
        relay.settle();
        relay
    }

    /// Returns the answers to this step.
    pub(crate) fn follow(&mut self, step: &Step, failover: Failover) -> &[Message] {
        let start = self.client.answers.len();
        if failover == Failover::Before {
            self.fail_over();
        }
        match step {
            _ if self.is_closed => {}
            Step::Send { messages, copy } => {
                self.client.send(messages, copy);
                self.read_client();
            }
            Step::Begin(block) => {
                self.client.begin(block);
                self.read_client();
            }
            Step::Commit(messages) => {
                self.client.commit(messages);
                self.read_client();
            }
            Step::Pause(pause) => self.now += *pause,
            Step::Migrate(migration) => self.server.migrate(*migration),
        }
        if failover == Failover::During {
            self.fail_over();
        }
        self.settle();
        &self.client.answers[start..]
    }

    fn fail_over(&mut self) {
        self.run.0 += 1;
        self.step(Input::Primary(Primary {
            run: self.run,
            phase: Phase::Open,
            term: Term::default(),
            continuity: session::Continuity::UNBROKEN,
        }));
    }

    fn read_client(&mut self) {
        let bytes = std::mem::take(&mut self.client.unsent);
        self.step(Input::Client(&bytes));
    }

    fn step(&mut self, input: Input<'_>) {
        self.session.step(input, self.now, &mut self.database, &mut self.output);
        self.client.receive(&std::mem::take(&mut self.output.to_client));
        for action in std::mem::take(&mut self.output.actions) {
            match action {
                Action::Attach(run) => {
                    let kept = self.output.released.take().filter(|login| login.run == run);
                    let login = kept.unwrap_or_else(|| Login::new(run, self.server.connect()));
                    self.step(Input::Attached(login));
                }
                // The server does not get the request during which it is lost.
                Action::Judge(_) => self.step(Input::Verdict(Verdict::NotCommitted)),
                Action::Detach => self.is_server_busy = false,
                Action::Close => self.is_closed = true,
                Action::Report(Occurrence::Carried) => self.carried += 1,
                _ => {}
            }
        }
    }

    /// Moves bytes until neither the client nor the session waits for the server.
    fn settle(&mut self) {
        while !self.is_closed {
            if !self.output.to_server.is_empty() {
                let bytes = std::mem::take(&mut self.output.to_server);
                self.to_server.push(&bytes);
                while let Some(message) = self.to_server.pop() {
                    self.is_server_busy |= message.ends_request();
                }
                self.server.write(&bytes);
            } else if !self.client.unsent.is_empty() {
                self.read_client();
            } else if self.is_server_busy || self.client.is_waiting() {
                let bytes = self.server.read();
                self.from_server.push(&bytes);
                while let Some(message) = self.from_server.pop() {
                    self.is_server_busy &= message.tag != b'Z';
                }
                self.step(Input::Server(&bytes));
            } else {
                break;
            }
        }
    }
}
