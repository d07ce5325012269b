//! One test for each row of the table of outcomes in docs/proxy.md. Each also passes the simulator's own checks,
//! so a session that continues has the state that it had.

mod commits;
mod lost_blocks;
mod reads;
mod round_trips;
mod sessions;

use std::time::Duration;

use proxy_sim::backend::{Durability, Migration, VIEWS_NOTIFICATION};
use proxy_sim::belief::CarelessBlock;
use proxy_sim::client::Step;
use proxy_sim::fault::{Fault, Mishap, Trigger};
use proxy_sim::protocol::Message;
use proxy_sim::sql::{self, PROBE, insert};
use proxy_sim::table::CLOSED;
use proxy_sim::workload::{LARGE, Workload, unnamed};
use proxy_sim::world::{Case, HOLD_TIMEOUT, Outcome};
use session::{Occurrence, Rule, Rules};

/// When the fault strikes, relative to the first step of [`Story::after`].
#[derive(Debug, Clone, Copy)]
enum Moment {
    /// Just when the last step of [`Story::before`] has been answered, before any census has.
    Answered,
    Idle,
    /// The server has one byte of the request.
    Sending,
    /// The server has carried out the request, and the proxy has this many bytes of the answer.
    Answering(usize),
    /// The server has just carried out the request up to its commit.
    Committed,
    /// The server has all but the last byte of that.
    Committing,
}

struct Story {
    before: Vec<Step>,
    moment: Moment,
    mishaps: Vec<Mishap>,
    after: Vec<Step>,
    omits_tickets: bool,
    hides_views: bool,
}

fn queries(texts: &[&str]) -> Vec<Step> {
    texts.iter().map(Step::query).collect()
}

fn story(before: &[&str], moment: Moment, after: &[&str]) -> Story {
    Story {
        before: queries(before),
        moment,
        mishaps: vec![Mishap::Crash],
        after: queries(after),
        omits_tickets: false,
        hides_views: false,
    }
}

fn extended(text: &str) -> Step {
    Step::send([unnamed(text, &[]), vec![Message::sync()]].concat())
}

impl Story {
    /// A later mishap strikes when the next connection gets a statement.
    fn with(self, mishaps: &[Mishap]) -> Self {
        Self { mishaps: mishaps.to_vec(), ..self }
    }

    fn without_tickets(self) -> Self {
        Self { omits_tickets: true, ..self }
    }

    fn with_new_views(self) -> Self {
        Self { hides_views: true, ..self }
    }

    /// Checks the proxy's errors and the committed rows, in several orders of events.
    #[track_caller]
    fn expect(&self, errors: &[&str], ledger: &[u32]) -> Outcome {
        let pause = Step::Pause(Duration::from_millis(500));
        let mut workload = Workload {
            steps: self.before.clone(),
            omits_tickets: self.omits_tickets,
            hides_views: self.hides_views,
            ..Workload::default()
        };
        let prefix =
            Case { workload: &workload, faults: Vec::new(), seed: 0, rules: Rules::default() }.run().unwrap();
        let (sent, received): (usize, usize) =
            (prefix.sizes_to_server.iter().sum(), prefix.sizes_from_server.iter().sum());
        let trigger = match self.moment {
            Moment::Answered => Trigger::Answers(prefix.answers.len()),
            Moment::Idle => Trigger::FromServer(received),
            Moment::Sending => Trigger::ToServer(sent + 1),
            Moment::Answering(count) => Trigger::FromServer(received + count),
            Moment::Committed | Moment::Committing => {
                let steps = [&self.before[..], &self.after[..1]].concat();
                let workload = Workload { steps, ..workload.clone() };
                let case = Case { workload: &workload, faults: Vec::new(), seed: 0, rules: Rules::default() };
                let sent: usize = case.run().unwrap().sizes_to_server.iter().sum();
                Trigger::ToServer(sent - usize::from(matches!(self.moment, Moment::Committing)))
            }
        };
        workload.steps.extend([pause].into_iter().chain(self.after.clone()));
        let triggers = [trigger, Trigger::Execution].into_iter().zip(&self.mishaps).enumerate();
        let faults: Vec<_> =
            triggers.map(|(connection, (trigger, &mishap))| Fault { connection, trigger, mishap }).collect();
        let outcomes = (0..8).map(|seed| {
            let case = Case { workload: &workload, faults: faults.clone(), seed, rules: Rules::default() };
            let outcome =
                case.run().ok().filter(|outcome| outcome.errors == errors && outcome.ledger == ledger);
            assert!(outcome.is_some(), "{}\nexpected {errors:?} and the rows {ledger:?}", case.transcript());
            outcome.unwrap()
        });
        outcomes.collect::<Vec<_>>().remove(0)
    }

    /// Like [`Self::expect`], for a session that goes on on another run.
    #[track_caller]
    fn expect_carried(&self, errors: &[&str], ledger: &[u32]) -> Outcome {
        let outcome = self.expect(errors, ledger);
        assert!(outcome.occurrences.contains(&Occurrence::Carried) && outcome.closed_at.is_none());
        outcome
    }
}

fn last_row(outcome: &Outcome) -> String {
    outcome.answers.iter().rfind(|answer| answer.tag == b'D').unwrap().reader().values().remove(0)
}

/// The status of each `ReadyForQuery`.
fn statuses(outcome: &Outcome) -> String {
    outcome.answers.iter().filter(|it| it.tag == b'Z').map(|it| char::from(it.body[0])).collect()
}

const ANSWERING: Moment = Moment::Answering(1);
