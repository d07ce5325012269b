//! Counts how often a session waits for its server. PgBouncer waits once for each request.

use std::time::Duration;

use proxy_sim::backend::{Backend, Store};
use proxy_sim::client::Client;
use proxy_sim::protocol::{Framer, Message, list};
use proxy_sim::sql::{self, insert};
use proxy_sim::workload::unnamed;
use session::verdict::Verdict;
use session::{Action, Config, Database, Input, Login, Output, Phase, Primary, Rules, RunId, Session};

/// pgbench's ways to send a statement.
#[derive(Debug, Clone, Copy)]
enum Protocol {
    Simple,
    Extended,
    Prepared,
}

const PROTOCOLS: [Protocol; 3] = [Protocol::Simple, Protocol::Extended, Protocol::Prepared];

/// A session whose server answers at once. A pool has one connection.
struct Wire {
    session: Session,
    primary: Primary,
    database: Database,
    output: Output,
    backend: Backend,
    store: Store,
}

impl Wire {
    fn new(is_pooled: bool) -> Self {
        let (backend, store) = (Backend::new(1), Store { hides_views: true, ..Store::default() });
        let primary = Primary {
            run: RunId(1),
            phase: Phase::Open,
            term: store.log.term(),
            continuity: session::Continuity::UNBROKEN,
        };
        let config = Config {
            hold_timeout: Duration::from_secs(10),
            resolve_commits: true,
            is_pooled,
            is_reader: false,
            rules: Rules::default(),
        };
        let session = Session::new(config, Login::new(primary.run, backend.parameters()), primary);
        let mut wire = Self {
            session,
            primary,
            database: Database::default(),
            output: Output::default(),
            backend,
            store,
        };
        wire.settle(Input::Wake);
        wire
    }

    fn step(&mut self, input: Input<'_>) {
        self.session.step(input, Duration::ZERO, &mut self.database, &mut self.output);
        if self.output.actions.drain(..).any(|action| matches!(action, Action::Attach(_))) {
            let kept = self.output.released.take();
            let login = kept.unwrap_or_else(|| Login::new(self.primary.run, self.backend.parameters()));
            self.step(Input::Attached(login));
        }
    }

    /// Returns the number of round trips that `input` causes.
    fn settle(&mut self, input: Input<'_>) -> usize {
        self.step(input);
        let mut round_trips = 0;
        while !self.output.to_server.is_empty() {
            let (mut framer, mut answers) = (Framer::default(), Vec::new());
            framer.push(&std::mem::take(&mut self.output.to_server));
            while let Some(message) = framer.pop() {
                answers.extend(self.backend.receive(&message, &mut self.store));
            }
            self.step(Input::Server(&answers));
            round_trips += 1;
        }
        round_trips
    }

    /// The request must succeed.
    fn request(&mut self, messages: &[Message]) -> usize {
        let mut client = Client::default();
        client.send(messages, &[]);
        let round_trips = self.settle(Input::Client(&client.unsent));
        client.receive(&std::mem::take(&mut self.output.to_client));
        let has_failed = client.is_waiting() || client.answers.iter().any(|answer| answer.tag == b'E');
        assert!(!has_failed, "{} got {}", list(messages), list(&client.answers));
        round_trips
    }

    /// Returns the round trips beyond one for each statement.
    fn run(&mut self, texts: &[&str], protocol: Protocol) -> usize {
        let mut extra = 0;
        for &text in texts {
            let messages = match protocol {
                Protocol::Simple => vec![Message::query(text)],
                Protocol::Extended => [unnamed(text, &[]), vec![Message::sync()]].concat(),
                Protocol::Prepared => {
                    let bind = Message::bind("", text, &[]);
                    vec![bind, Message::describe(b'P', ""), Message::execute("", 0), Message::sync()]
                }
            };
            extra += self.request(&messages) - 1;
        }
        extra
    }
}

/// Repeats the transaction until the proxy keeps its own statements prepared.
#[track_caller]
fn expect_extra_round_trips(texts: &[&str], protocols: &[Protocol], expected: usize) {
    for is_pooled in [false, true] {
        let mut wire = Wire::new(is_pooled);
        for &text in texts {
            wire.request(&[Message::parse(text, text), Message::sync()]);
        }
        for &protocol in protocols {
            for turn in 0..20 {
                let extra = wire.run(texts, protocol);
                assert_eq!(extra, expected, "{protocol:?}, pooled: {is_pooled}, turn {turn}");
            }
        }
    }
}

#[test]
fn the_standard_transaction_of_pgbench_needs_no_more_round_trips_than_requests() {
    let texts = ["BEGIN", &insert(1), sql::COUNT, &insert(2), &insert(3), &insert(4), "END"];
    expect_extra_round_trips(&texts, &PROTOCOLS, 0);
}

#[test]
fn a_block_that_only_reads_needs_no_more_round_trips_than_requests() {
    expect_extra_round_trips(&["BEGIN", sql::COUNT, "COMMIT"], &PROTOCOLS, 0);
}

#[test]
fn a_block_with_one_write_needs_another_round_trip_only_for_simple_queries() {
    let texts = ["BEGIN", &insert(1), "COMMIT"];
    expect_extra_round_trips(&texts, &[Protocol::Extended, Protocol::Prepared], 0);
    expect_extra_round_trips(&texts, &[Protocol::Simple], 1);
}

#[test]
fn a_ticket_of_an_earlier_term_is_read_again() {
    let mut wire = Wire::new(false);
    assert_eq!(wire.run(&["BEGIN", &insert(1)], Protocol::Extended), 0);
    wire.primary.term.epoch += 1;
    let primary = wire.primary;
    wire.settle(Input::Primary(primary));
    assert_eq!(wire.run(&["COMMIT"], Protocol::Extended), 1);
}

#[test]
fn a_write_by_an_unknown_view_commits_behind_its_ticket() {
    for protocol in [Protocol::Simple, Protocol::Extended] {
        let mut wire = Wire::new(false);
        assert_eq!(wire.run(&["BEGIN", sql::WRITING_VIEW, "COMMIT"], protocol), 2);
        // The proxy has given up the guard, so that the server logs its error only once.
        assert_eq!(wire.run(&["BEGIN", sql::WRITING_VIEW, "COMMIT"], protocol), 1);
        assert_eq!(wire.store.ledger, [0, 0]);
    }
}

#[test]
fn all_sessions_of_a_database_give_up_the_guard_until_its_catalog_changes() {
    let mut first = Wire::new(false);
    first.run(&["BEGIN", sql::WRITING_VIEW, "COMMIT"], Protocol::Simple);
    let mut second = Wire { database: first.database, ..Wire::new(false) };
    assert_eq!(second.run(&["BEGIN", sql::WRITING_VIEW, "COMMIT"], Protocol::Simple), 1);
    second.run(&[sql::CREATE_FUNCTION], Protocol::Simple);
    assert_eq!(second.run(&["BEGIN", sql::COUNT, "COMMIT"], Protocol::Simple), 0);
}

#[test]
fn a_commit_that_has_not_waited_gets_all_its_answers_from_the_verdict() {
    let (mut wire, mut client) = (Wire::new(false), Client::default());
    wire.run(&["BEGIN", &insert(1)], Protocol::Extended);
    client.send(&[unnamed("COMMIT", &[]), vec![Message::sync()]].concat(), &[]);
    for input in [Input::Client(&client.unsent), Input::ServerClosed, Input::Verdict(Verdict::Committed)] {
        wire.step(input);
    }
    client.receive(&wire.output.to_client);
    assert_eq!(list(&client.answers), "1[] 2[] n[] C[COMMIT] Z[I]");
}
