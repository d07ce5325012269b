//! A write that was in flight does not run again in a database where it may have committed on another server.

use std::time::Duration;

use session::verdict::Term;
use session::{
    Action, Config, Database, Input, Login, Occurrence, Output, Phase, Primary, Rules, RunId, Session,
    message,
};

/// Answers all that the session has sent. Each Execute is a scan, and each Query a `BEGIN`.
fn answer(mut requests: &[u8], scanned_kinds: &[&str]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut write = |tag, content: &[u8]| message::write(&mut out, tag, |body| body.extend(content));
    while let Some((tag, _)) = message::take_message(&mut requests) {
        match tag {
            b'P' => write(b'1', b""),
            b'B' => write(b'2', b""),
            b'C' => write(b'3', b""),
            b'E' => {
                for kind in scanned_kinds {
                    write(
                        b'D',
                        &[&[0, 6], &kind.len().to_be_bytes()[4..], kind.as_bytes(), &[0; 20]].concat(),
                    );
                }
                write(b'C', b"SELECT 1\0");
            }
            b'Q' => {
                write(b'C', b"BEGIN\0");
                write(b'Z', b"T");
            }
            _ => write(b'Z', b"I"),
        }
    }
    out
}

/// Loses the primary during the first write of a block, and returns what the session reports.
fn lose_first_write(scanned_kinds: &[&str]) -> Vec<Action> {
    let open = |run| Primary {
        run: RunId(run),
        phase: Phase::Open,
        term: Term::default(),
        continuity: session::Continuity::UNBROKEN,
    };
    let config = Config {
        hold_timeout: Duration::from_secs(30),
        resolve_commits: true,
        is_pooled: false,
        is_reader: false,
        rules: Rules::default(),
    };
    let mut session = Session::new(config, Login::new(RunId(1), Vec::new()), open(1));
    let (mut database, mut output) = (Database::default(), Output::default());
    let mut step = |input: Input<'_>| {
        session.step(input, Duration::ZERO, &mut database, &mut output);
        std::mem::take(&mut output.to_server)
    };
    let query = |text: &str| {
        let mut out = Vec::new();
        message::write(&mut out, b'Q', |body| message::put_string(body, text.as_bytes()));
        out
    };
    let mut sent = [step(Input::Wake), step(Input::Client(&query("BEGIN")))].concat();
    while !sent.is_empty() {
        sent = step(Input::Server(&answer(&sent, scanned_kinds)));
    }
    let write = query("INSERT INTO t VALUES (1)");
    assert_eq!(step(Input::Client(&write)), write);
    step(Input::ServerClosed);
    step(Input::Primary(open(2)));
    output.actions
}

#[test]
fn with_dblink_the_first_write_of_a_block_fails_instead_of_running_again() {
    let outcome = |actions: Vec<Action>| {
        [Occurrence::RanAgain, Occurrence::Error("40001")].map(|it| actions.contains(&Action::Report(it)))
    };
    assert_eq!(outcome(lose_first_write(&["fingerprint"])), [true, false]);
    assert_eq!(outcome(lose_first_write(&["dblink", "fingerprint"])), [false, true]);
}
