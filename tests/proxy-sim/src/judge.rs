//! Repeats a session on a direct connection, and compares what the client got and what has committed.
//!
//! Where the proxy gave 40001 or 57014, the direct connection gets the same error at the same message. All later
//! answers must be equal again, so the session must have exactly the state that it had.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};

use crate::backend::{Backend, Store, VIEWS_NOTIFICATION};
use crate::client::{Act, Client};
use crate::protocol::{Message, list};
use crate::sql::Sql;
use crate::table::{CLOSED, Names, Outcomes, names_nothing};

/// The errors after which a session continues.
const SURVIVABLE: [&str; 2] = ["40001", "57014"];

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Evidence<'a> {
    pub client: &'a Client,
    pub store_at_start: Store,
    /// The rows that have survived, unless another session writes them.
    pub ledger: Option<&'a [u32]>,
    pub allowed: &'a Outcomes,
    /// The answers, counted from 1, between the verdict that a commit has succeeded and the next connection.
    pub answered_by_verdict: &'a [usize],
    /// A server has got the last request, which is a read outside a block or a commit without an id. Then 08007 may
    /// stand for any other error, because a view may have done more than the proxy knows.
    pub is_in_doubt: bool,
    /// A run has ended on which the proxy did not know the views.
    pub has_lost_unknown_views: bool,
    /// Whether the proxy has closed the session.
    pub is_closed: bool,
    /// Nothing has happened, so even notices and reported parameters must be the same.
    pub is_exact: bool,
}

/// The client's answers that have not been compared yet.
struct Answers<'a> {
    rest: &'a [Message],
    is_exact: bool,
    /// A listener ends with its server, and may miss a notification. The ledger shows whether that was committed.
    may_lack_notifications: bool,
    parameters: BTreeMap<String, String>,
}

impl<'a> Answers<'a> {
    fn is_ignored(&self, message: &Message) -> bool {
        !self.is_exact && matches!(message.tag, b'S' | b'N')
            || self.may_lack_notifications && message.tag == b'A'
    }

    fn peek(&mut self) -> Option<&'a Message> {
        while let Some(message) = self.rest.first().filter(|message| self.is_ignored(message)) {
            self.consume(message);
        }
        self.rest.first()
    }

    fn consume(&mut self, message: &Message) {
        if message.tag == b'S' {
            let mut fields = message.reader();
            self.parameters.insert(fields.text(), fields.text());
        }
        self.rest = &self.rest[1..];
    }

    /// Consumes as much of `expected` as is there. Returns whether all of it was.
    fn take(&mut self, expected: &[Message]) -> bool {
        for wanted in expected {
            if self.is_ignored(wanted) {
                continue;
            }
            let is_same = |got: &&Message| {
                *got == wanted
                    || (!got.is_fatal() && wanted.sqlstate().is_some_and(|code| got.sqlstate() == Some(code)))
            };
            let Some(got) = self.peek().filter(is_same) else { return false };
            self.consume(got);
        }
        true
    }
}

/// Returns the errors of the proxy that the client got, in order.
pub fn judge(evidence: &Evidence<'_>) -> Result<Vec<String>> {
    if let Some(ledger) = evidence.ledger
        && let Some(row) = evidence.client.believed_rows().find(|row| !ledger.contains(row))
    {
        bail!("the application believes that it has committed {row}, but only {ledger:?} have survived");
    }
    judge_lost_blocks(&evidence.client.answers)?;
    compare_with_direct(evidence)
}

/// From a 40001 to the end of its block, no statement but a rollback succeeds, and none gets another error.
fn judge_lost_blocks(answers: &[Message]) -> Result<()> {
    let mut is_lost = false;
    for answer in answers.iter().filter(|answer| !answer.is_fatal()) {
        match (answer.tag, &answer.body[..], answer.sqlstate()) {
            (b'E', _, Some("40001")) => is_lost = true,
            (b'Z', b"I", _) | (b'C', b"ROLLBACK\0", _) => is_lost = false,
            (b'Z', b"E", _) | (b'E', _, Some("57014" | "08007")) => {}
            (b'Z' | b'C' | b'E', ..) => ensure!(!is_lost, "the client got {answer} in a lost block"),
            _ => {}
        }
    }
    Ok(())
}

fn compare_with_direct(evidence: &Evidence<'_>) -> Result<Vec<String>> {
    let client = evidence.client;
    let (mut direct, mut store, mut names) =
        (Backend::new(1), evidence.store_at_start.clone(), Names::default());
    let parameters =
        direct.parameters().into_iter().map(|(name, value)| (text(&name), text(&value))).collect();
    let may_lack_notifications = evidence.is_closed && !evidence.answered_by_verdict.is_empty();
    let mut answers =
        Answers { rest: &client.answers, is_exact: evidence.is_exact, may_lack_notifications, parameters };
    let may_resume =
        client.answers.iter().any(|answer| answer.sqlstate().is_some_and(|code| SURVIVABLE.contains(&code)));
    let (mut errors, mut uses_unknown_name) = (Vec::new(), false);
    let may_lose_block = SURVIVABLE.iter().any(|code| evidence.allowed.contains(code));
    for (index, act) in client.acts.iter().enumerate() {
        let message = match act {
            Act::Sent(message) => message,
            Act::Migrated(migration) => {
                store.migrate(*migration);
                continue;
            }
        };
        let before = may_resume.then(|| (direct.clone(), store.clone(), names.executed_by(message)));
        let acknowledged = store.ledger.len();
        let mut expected = direct.answer(message, &mut store);
        // The proxy forgets the portals of a failed block.
        let is_dead_portal = |answer: &Message| message.tag == b'E' && answer.sqlstate() == Some("25P02");
        uses_unknown_name |= expected.iter().any(|answer| names_nothing(answer) || is_dead_portal(answer));

        // A Sync may already show that the block is lost. The next statement must still get its 40001.
        if may_lose_block
            && message.tag == b'S'
            && expected == [ready("T")]
            && answers.peek() == Some(&ready("E"))
        {
            expected = vec![ready("E")];
        }
        if !answers.take(&expected) {
            let error = answers.peek().filter(|error| !error.is_fatal()).and_then(Message::sqlstate);
            let Some((sqlstate, before)) =
                SURVIVABLE.into_iter().find(|code| Some(*code) == error).zip(before)
            else {
                let mut is_same_request = !message.ends_request();
                for act in &client.acts[index + 1..] {
                    if let Act::Sent(message) = act {
                        uses_unknown_name |=
                            direct.answer(message, &mut store).iter().any(names_nothing) && is_same_request;
                        is_same_request &= !message.ends_request();
                    }
                }
                let ending = judge_ending(evidence, answers.rest, &expected, uses_unknown_name)?;
                judge_ledger(evidence, &store.ledger, acknowledged, &ending)?;
                return Ok([errors, vec![ending]].concat());
            };
            ensure!(
                evidence.allowed.contains(sqlstate),
                "{message} got {sqlstate}, allowed: {:?}",
                evidence.allowed
            );
            errors.push(sqlstate.to_owned());

            let executed;
            (direct, store, executed) = before;
            if sqlstate == "40001" {
                if let Some((status, rest)) = behind_last_answer(answers.rest) {
                    let may_be_idle = !direct.in_block() || has_commit(&executed);
                    ensure!(may_be_idle || *status == ready("E"), "a lost block is shown as {status}");
                    let ending = judge_ending(evidence, rest, &[], uses_unknown_name)?;
                    judge_ledger(evidence, &store.ledger, acknowledged, "40001")?;
                    return Ok([errors, vec![ending]].concat());
                }
                ensure!(executed != [Sql::Rollback], "ROLLBACK got 40001, and the session goes on");
                let keeps_block = keeps_block(&direct, &executed, answers.rest)?;
                direct.lose_transaction(keeps_block);
            } else if executed == [Sql::Commit { chain: false }]
                && answers.peek().is_some_and(Message::is_from_model)
            {
                direct.lose_transaction(keeps_block_after_ticket(evidence, answers.rest)?);
            }
            expected = direct.refuse(message, sqlstate, answers.peek().is_some_and(Message::is_from_model));
            if !answers.take(&expected) {
                let ending = judge_ending(evidence, answers.rest, &expected, uses_unknown_name)?;
                judge_ledger(evidence, &store.ledger, acknowledged, &ending)?;
                return Ok([errors, vec![ending]].concat());
            }
        }
        if expected.last().is_some_and(|last| last.tag == b'Z') {
            uses_unknown_name = false;
            // Until it has a server again, the proxy does not know what a `SET LOCAL` had hidden.
            let is_verdict =
                evidence.answered_by_verdict.contains(&(client.answers.len() - answers.rest.len()));
            if is_verdict || may_lose_block && expected.last() == Some(&ready("E")) {
                continue;
            }
            judge_parameters(&direct, &answers, message)?;
        }
    }
    if answers.peek().is_some() || evidence.is_closed {
        errors.push(judge_ending(evidence, answers.rest, &[], false)?);
    }
    judge_ledger(evidence, &store.ledger, store.ledger.len(), "")?;
    Ok(errors)
}

fn judge_parameters(direct: &Backend, answers: &Answers<'_>, message: &Message) -> Result<()> {
    for (name, value) in direct.parameters().into_iter().filter(|(name, _)| name != b"server_version") {
        let (name, value) = (text(&name), text(&value));
        let told = answers.parameters.get(&name);
        ensure!(
            told == Some(&value),
            "after {message}, the client believes that {name} is {told:?}, not {value}"
        );
    }
    Ok(())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The `ReadyForQuery` behind an error and what follows it, if the session ends there with no commit in doubt.
fn behind_last_answer(answers: &[Message]) -> Option<(&Message, &[Message])> {
    let [_, status, rest @ ..] = answers else { return None };
    let last = rest.iter().find(|answer| answer.tag != b'N').filter(|last| last.is_fatal())?;
    (status.tag == b'Z' && last.sqlstate() != Some("08007")).then_some((status, rest))
}

fn has_commit(executed: &[Sql]) -> bool {
    executed.iter().any(|sql| matches!(sql, Sql::Commit { .. }))
}

fn ready(status: &str) -> Message {
    Message::new(b'Z').bytes(status)
}

/// Whether the client is in a failed block after a 40001 for these statements.
fn keeps_block(direct: &Backend, executed: &[Sql], answers: &[Message]) -> Result<bool> {
    let told = answers.iter().find(|answer| answer.tag == b'Z').map(|ready| ready.body == b"E");
    if !direct.in_block() {
        return Ok(told.unwrap_or(false));
    }
    let wanted = !has_commit(executed);
    ensure!(
        told.is_none_or(|told| told == wanted),
        "after 40001, the block must {}",
        if wanted { "fail" } else { "end" }
    );
    Ok(wanted)
}

/// A cancel request has hit the ticket of a `COMMIT`. Only a loss right afterwards leaves the block open.
fn keeps_block_after_ticket(evidence: &Evidence<'_>, answers: &[Message]) -> Result<bool> {
    let is_open = answers.iter().find(|answer| answer.tag == b'Z').is_some_and(|ready| ready.body == b"E");
    ensure!(!is_open || evidence.allowed.contains("40001"), "a COMMIT that fails must end its block");
    Ok(is_open)
}

/// `rest` is what the client got instead of `expected`. It may only be the end of the session.
fn judge_ending(
    evidence: &Evidence<'_>,
    rest: &[Message],
    expected: &[Message],
    uses_unknown_name: bool,
) -> Result<String> {
    if !evidence.is_closed || rest.iter().any(|answer| !matches!(answer.tag, b'E' | b'S' | b'N')) {
        bail!("a direct connection answers {}\nbut the client got {}", list(expected), list(rest));
    }
    let ending = rest.iter().find_map(Message::sqlstate).unwrap_or(CLOSED);
    let may_fail = evidence.allowed.iter().any(|other| !["40001", CLOSED].contains(other))
        || !evidence.is_exact && expected.iter().any(|answer| answer.tag == b'E');
    let is_allowed = evidence.allowed.contains(ending)
        || (uses_unknown_name && ["08007", "57P01"].contains(&ending))
        || (ending == "08007" && evidence.is_in_doubt && may_fail);
    ensure!(is_allowed, "the session ended with {ending}, allowed: {:?}", evidence.allowed);
    ensure!(
        ending == CLOSED || rest.last().is_some_and(Message::is_fatal),
        "the session ended without a FATAL error"
    );
    Ok(ending.to_owned())
}

/// The first `acknowledged` rows of `possible` must have survived. More may only if the client was left in doubt.
fn judge_ledger(evidence: &Evidence<'_>, possible: &[u32], acknowledged: usize, ending: &str) -> Result<()> {
    let Some(ledger) = evidence.ledger else { return Ok(()) };
    let known = &possible[..acknowledged];
    // The end of a run disconnects its listeners, so nobody can tell that such a commit was lost with it.
    let may_be_lost = evidence.has_lost_unknown_views.then_some(VIEWS_NOTIFICATION);
    let lasting = |entries: &[u32]| -> Vec<u32> {
        entries.iter().copied().filter(|entry| Some(*entry) != may_be_lost).collect()
    };
    let is_part_of = |whole: &[u32]| {
        let (part, rest) = (lasting(ledger), lasting(whole));
        rest.starts_with(&part) && ledger.len() - part.len() <= whole.len() - rest.len()
    };
    ensure!(
        lasting(ledger).starts_with(&lasting(known)),
        "the client was told of the commits {known:?}, but {ledger:?} have survived"
    );
    ensure!(is_part_of(possible), "{ledger:?} have committed, but the client sent only {possible:?}");
    ensure!(
        is_part_of(known) || ["08007", CLOSED].contains(&ending),
        "{ledger:?} have committed, but the client knows only of {known:?} and got {ending}"
    );
    Ok(())
}
