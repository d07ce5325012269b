//! One test for each row of the table of outcomes in docs/proxy.md. Each also passes the simulator's own checks,
//! so a session that continues has the state that it had.

mod round_trips;

use std::collections::BTreeSet;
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

#[test]
fn an_idle_session_continues_with_its_settings_role_and_statements() {
    let before = [
        "SET work_mem = '9MB'",
        &sql::set_config("app.tenant", "t"),
        "PREPARE q AS SELECT 5",
        "SET ROLE auditor",
    ];
    for mishap in [Mishap::Crash, Mishap::Silence, Mishap::FastStop, Mishap::Switchover] {
        let story = story(&before, Moment::Idle, &["SELECT 1"]).with(&[mishap]);
        let late = vec![Step::Pause(Duration::from_secs(3)), Step::query("EXECUTE q"), Step::query(PROBE)];
        let outcome = Story { after: late, ..story }.expect_carried(&[], &[]);
        assert_eq!(last_row(&outcome), "9MB|sim|t|||auditor|f|f|f|f|f|q");
    }
}

#[test]
fn an_unsent_request_waits_and_continues() {
    story(&[], Moment::Idle, &[&insert(1)]).expect_carried(&[], &[1]);
    let pipeline = vec![Step::send([Message::query("SELECT 1"), Message::query(insert(1))])];
    Story { after: pipeline, ..story(&[], ANSWERING, &[]) }.expect_carried(&[], &[1]);
}

#[test]
fn a_control_statement_in_flight_runs_again() {
    let outcome = story(&[], ANSWERING, &["SET work_mem = '9MB'", "SHOW work_mem"]).expect_carried(&[], &[]);
    assert_eq!(last_row(&outcome), "9MB");
}

#[test]
fn a_block_with_only_its_begin_answered_runs_again() {
    for moment in [Moment::Idle, Moment::Sending, ANSWERING] {
        story(&["BEGIN"], moment, &[&insert(1), &insert(2), "COMMIT"]).expect_carried(&[], &[1, 2]);
        story(&["BEGIN"], moment, &[&insert(1), "ROLLBACK"]).expect_carried(&[], &[]);
        story(&["BEGIN READ ONLY"], moment, &[&insert(1), "COMMIT"]).expect_carried(&[], &[]);
    }
}

#[test]
fn a_read_in_flight_runs_again_once() {
    let outcome = story(&[], ANSWERING, &["SELECT 7"]).expect_carried(&[], &[]);
    assert!(outcome.occurrences.contains(&Occurrence::RanAgain));
    Story { after: vec![extended("SELECT 7")], ..story(&[], ANSWERING, &[]) }.expect_carried(&[], &[]);
    story(&[], ANSWERING, &["SELECT 7"]).with(&[Mishap::Crash, Mishap::Crash]).expect(&["08007"], &[]);
}

#[test]
fn a_read_whose_new_view_has_written_or_notified_gets_08007() {
    for (view, entry) in [(sql::WRITING_VIEW, 0), (sql::NOTIFYING_VIEW, VIEWS_NOTIFICATION)] {
        for read in [Step::query(view), extended(view)] {
            for mishap in [
                Mishap::Crash,
                Mishap::Reset,
                Mishap::NoLeader,
                Mishap::RefusedLogin,
                Mishap::CancelWhileHeld,
            ] {
                let story = Story { after: vec![read.clone()], ..story(&[], ANSWERING, &[]) };
                story.with_new_views().with(&[mishap]).expect(&["08007"], &[entry]);
            }
        }
    }
    story(&["LISTEN news"], ANSWERING, &[sql::WRITING_VIEW]).with_new_views().expect(&["08007"], &[0]);
}

#[test]
fn a_read_of_a_view_that_is_known_to_write_or_notify_is_a_write() {
    for moment in [Moment::Sending, ANSWERING, Moment::Committing, Moment::Committed] {
        story(&[], moment, &[sql::WRITING_VIEW, "SELECT 7"]).expect_carried(&[], &[0]);
    }
    story(&[], ANSWERING, &[sql::NOTIFYING_VIEW]).expect_carried(&[], &[VIEWS_NOTIFICATION]);
    story(&[], Moment::Committed, &[sql::NOTIFYING_VIEW]).expect(&["08007"], &[VIEWS_NOTIFICATION]);
    story(&["BEGIN", sql::NOTIFYING_VIEW], Moment::Committing, &["COMMIT"]).expect(&["08007"], &[]);
}

#[test]
fn the_setting_of_a_view_is_carried() {
    let outcome = story(&[sql::SETTING_VIEW], Moment::Idle, &[PROBE]).expect_carried(&[], &[]);
    assert!(last_row(&outcome).contains("|viewed|"));
}

#[test]
fn a_commit_without_an_id_succeeds_only_if_its_run_has_ended() {
    let local = "SET LOCAL work_mem = '9MB'";
    story(&["BEGIN", local, sql::COUNT], Moment::Committing, &["COMMIT", "SELECT 7"])
        .expect_carried(&[], &[]);
    for mishap in [Mishap::Reset, Mishap::NoLeader] {
        let commit = story(&["BEGIN", local, sql::NOTIFYING_VIEW], Moment::Committing, &["COMMIT"]);
        commit.with_new_views().with(&[mishap]).expect(&["08007"], &[]);
    }
}

#[test]
fn a_guarded_commit_in_flight_gets_40001_unless_a_view_may_have_notified() {
    let commit = |read, moment| story(&["BEGIN", read], moment, &["COMMIT", "SELECT 7"]).with_new_views();
    for moment in [Moment::Sending, Moment::Committing, Moment::Committed] {
        commit(sql::COUNT, moment).expect_carried(&["40001"], &[]);
    }
    commit(sql::WRITING_VIEW, Moment::Sending).expect_carried(&["40001"], &[]);
    commit(sql::WRITING_VIEW, Moment::Committing).expect_carried(&["40001"], &[]);
    commit(sql::WRITING_VIEW, Moment::Committed).expect_carried(&[], &[0]);
    for mishap in [Mishap::Crash, Mishap::Reset, Mishap::NoLeader, Mishap::RefusedLogin] {
        commit(sql::NOTIFYING_VIEW, Moment::Committed)
            .with(&[mishap])
            .expect(&["08007"], &[VIEWS_NOTIFICATION]);
    }
}

#[test]
fn a_block_of_reads_whose_session_cannot_be_carried_gets_40001_for_its_commit() {
    for state in ["LISTEN news", sql::LOCK, sql::LOAD] {
        story(&[state, "BEGIN", sql::COUNT], Moment::Sending, &["COMMIT"]).expect(&["40001", "57P01"], &[]);
    }
}

#[test]
fn a_commit_with_an_early_ticket_gets_its_outcome() {
    let at = |moment| story(&["BEGIN", &insert(1), "SELECT 7"], moment, &["COMMIT", &insert(2)]);
    at(Moment::Sending).expect_carried(&["40001"], &[2]);
    at(Moment::Committed).expect_carried(&[], &[1, 2]);
    at(Moment::Committed).with(&[Mishap::CrashLosingCommits]).expect_carried(&["40001"], &[2]);
}

#[test]
fn a_planned_stop_carries_no_block_whose_new_view_has_notified() {
    for mishap in [Mishap::Switchover, Mishap::FailedStop] {
        for (read, errors) in [(sql::COUNT, &[][..]), (sql::NOTIFYING_VIEW, &["40001"])] {
            let after = vec![Step::Pause(Duration::from_secs(1)), Step::query("COMMIT")];
            let block = Story { after, ..story(&["BEGIN", read], Moment::Idle, &[]) };
            block.with_new_views().with(&[mishap]).expect(errors, &[]);
        }
    }
}

/// The ends that a commit's wait comes to in several worlds: the proxy's errors, and whether the row has survived.
fn ends_of_wait(text: &str, omits_tickets: bool, mishap: Mishap) -> BTreeSet<(String, bool)> {
    let workload =
        Workload { steps: queries(&[text]), omits_tickets, hides_views: true, ..Workload::default() };
    let end = |seed| {
        let faults = vec![Fault { connection: 0, trigger: Trigger::ToServer(0), mishap }];
        let case = Case { workload: &workload, faults, seed, rules: Rules::default() };
        let outcome = case.run().map_err(|_| case.transcript()).unwrap();
        assert!(outcome.answers.iter().all(|answer| answer.tag != b'N'), "{}", case.transcript());
        (outcome.errors.join(" "), !outcome.ledger.is_empty())
    };
    (0..24).map(end).collect()
}

#[test]
fn a_commit_without_a_ticket_whose_wait_has_ended_gets_08007() {
    for (text, omits_tickets) in [
        (insert(1), true),
        (format!("BEGIN; {}; COMMIT", insert(1)), false),
        (sql::commit_inside(1), false),
        (sql::WRITING_VIEW.to_owned(), false),
    ] {
        let ends = ends_of_wait(&text, omits_tickets, Mishap::CancelledWait);
        assert_eq!(ends, [false, true].map(|survives| ("08007".to_owned(), survives)).into(), "{text}");
    }
}

#[test]
fn a_cancelled_commit_that_goes_on_waiting_gets_its_outcome() {
    // A lost write runs again, and a terminated one gets its success before its session ends.
    let ends = ends_of_wait(&insert(1), false, Mishap::GuardedWait);
    assert_eq!(ends, ["", "57P01"].map(|errors| (errors.to_owned(), true)).into());
}

#[test]
fn an_open_transaction_gets_40001_for_every_statement_up_to_its_commit() {
    for moment in [Moment::Idle, Moment::Sending, ANSWERING] {
        let after = [&insert(2), &insert(3), "COMMIT", &insert(4)];
        let outcome = story(&["BEGIN", &insert(1)], moment, &after).expect_carried(&["40001"; 3], &[4]);
        assert_eq!(statuses(&outcome), "TTEEII");
    }
}

#[test]
fn a_commit_in_any_form_gets_40001_after_an_ignored_error_and_ends_the_block() {
    let alone = ["COMMIT", "END", "COMMIT AND CHAIN"];
    let strings = ["DEALLOCATE ALL; COMMIT", "ROLLBACK TO s; COMMIT", "COMMIT; BEGIN"];
    let prepared = Step::send([Message::bind("", "c", &[]), Message::execute("", 0), Message::sync()]);
    for commit in [queries(&alone), alone.map(extended).into(), queries(&strings), vec![prepared]].concat() {
        for ignored in [Step::query("DEALLOCATE ALL"), extended("SELECT 7")] {
            let mut lost = story(&["BEGIN", &insert(1), "SAVEPOINT s"], Moment::Idle, &[]);
            lost.before.insert(0, Step::send([Message::parse("c", "COMMIT"), Message::sync()]));
            lost.after = vec![ignored, commit.clone(), Step::query(insert(2))];
            assert_eq!(statuses(&lost.expect_carried(&["40001"; 2], &[2])), "ITTTEII", "{commit}");
        }
    }
}

#[test]
fn a_string_that_begins_with_rollback_leaves_a_lost_block() {
    let after = ["SELECT 7", "SELECT 7; ROLLBACK", &format!("ROLLBACK; BEGIN; {}; COMMIT", insert(2))];
    story(&["BEGIN", &insert(1)], Moment::Idle, &after).expect_carried(&["40001"; 2], &[2]);
}

#[test]
fn rollback_of_a_lost_transaction_succeeds() {
    for moment in [Moment::Idle, ANSWERING] {
        story(&["BEGIN", &insert(1)], moment, &["ROLLBACK", &insert(2)]).expect_carried(&[], &[2]);
    }
}

#[test]
fn rollback_to_a_lost_savepoint_gets_40001() {
    let after = ["ROLLBACK TO s", "COMMIT"];
    story(&["BEGIN", &insert(1), "SAVEPOINT s"], Moment::Idle, &after).expect_carried(&["40001"; 2], &[]);
}

#[test]
fn a_commit_that_was_not_sent_gets_40001_and_ends_the_block() {
    story(&["BEGIN", &insert(1)], Moment::Idle, &["COMMIT", &insert(2)]).expect_carried(&["40001"], &[2]);
    let after = vec![extended("COMMIT"), Step::query(insert(2))];
    Story { after, ..story(&["BEGIN", &insert(1)], Moment::Idle, &[]) }.expect_carried(&["40001"], &[2]);
}

#[test]
fn a_commit_in_flight_gets_its_outcome() {
    for commit in [Step::query("COMMIT"), extended("COMMIT")] {
        let after = vec![commit, Step::query(insert(2))];
        let at = |moment| Story { after: after.clone(), ..story(&["BEGIN", &insert(1)], moment, &[]) };
        at(Moment::Sending).expect_carried(&["40001"], &[2]);
        at(Moment::Committed).expect_carried(&[], &[1, 2]);
        at(Moment::Committed).with(&[Mishap::CrashLosingCommits]).expect_carried(&["40001"], &[2]);
        at(Moment::Committed).with(&[Mishap::Reset]).expect(&["08006"], &[1]);
        let outcome = at(Moment::Committed).with(&[Mishap::NoLeader]).expect(&["08007"], &[1]);
        assert!(outcome.closed_at.is_some_and(|at| at >= HOLD_TIMEOUT));
    }
}

#[test]
fn a_write_outside_a_block_takes_effect_exactly_once() {
    let pipeline = |texts: &[&str]| {
        Step::send(
            texts.iter().flat_map(|text| unnamed(text, &[])).chain([Message::sync()]).collect::<Vec<_>>(),
        )
    };
    for (write, rows) in [
        (Step::query(insert(1)), &[1][..]),
        (extended(&insert(1)), &[1]),
        (pipeline(&[&insert(1), &insert(2)]), &[1, 2]),
        (pipeline(&["BEGIN", &insert(1), "COMMIT"]), &[1]),
    ] {
        for moment in [Moment::Sending, ANSWERING, Moment::Committing, Moment::Committed] {
            for mishap in [Mishap::Crash, Mishap::CrashLosingCommits, Mishap::Silence] {
                let after = vec![write.clone(), Step::query("SELECT 7")];
                Story { after, ..story(&[], moment, &[]) }.with(&[mishap]).expect_carried(&[], rows);
            }
        }
    }
}

#[test]
fn a_write_that_is_lost_twice_or_was_answered_gets_40001() {
    let twice = story(&[], ANSWERING, &[&insert(1), &insert(2)]).with(&[Mishap::Crash, Mishap::Crash]);
    twice.expect_carried(&["40001"], &[2]);
    let large = story(&[], Moment::Committed, &[&sql::large_insert(1, LARGE), &insert(2)]);
    large.with(&[Mishap::CrashLosingCommits]).expect_carried(&["40001"], &[2]);
}

#[test]
fn without_tickets_a_commit_in_flight_gets_08007_and_does_not_run_again() {
    for (moment, rows) in [(Moment::Sending, &[][..]), (ANSWERING, &[1])] {
        story(&["BEGIN", &insert(1)], moment, &["COMMIT"]).without_tickets().expect(&["08007"], rows);
        story(&[], moment, &[&insert(1)]).without_tickets().expect(&["08007"], rows);
    }
}

#[test]
fn an_opaque_statement_that_could_commit_gets_08007() {
    story(&[], ANSWERING, &[&sql::commit_inside(1)]).expect(&["08007"], &[1]);
    story(&["BEGIN", &insert(1)], ANSWERING, &["COMMIT AND CHAIN"]).expect(&["08007"], &[1]);
    story(&["BEGIN"], ANSWERING, &[&format!("{}; COMMIT", insert(1))]).expect(&["08007"], &[1]);
}

#[test]
fn part_of_a_result_gets_08007() {
    story(&[], Moment::Answering(LARGE / 2), &[&sql::large_read(1000, LARGE / 1000)]).expect(&["08007"], &[]);
}

#[test]
fn half_a_message_closes_the_connection() {
    story(&[], Moment::Answering(LARGE / 2), &[&sql::large_read(LARGE, 1)]).expect(&[CLOSED], &[]);
}

#[test]
fn waiting_ends_with_57p03_at_the_hold_timeout() {
    let outcome = story(&[], Moment::Idle, &["SELECT 7"]).with(&[Mishap::NoLeader]).expect(&["57P03"], &[]);
    assert_eq!(outcome.closed_at, Some(Duration::from_millis(500) + HOLD_TIMEOUT));
}

#[test]
fn a_session_that_is_terminated_on_its_run_is_not_carried() {
    story(&[], Moment::Idle, &["SELECT 7"]).with(&[Mishap::Terminate]).expect(&["57P01"], &[]);
    story(&["BEGIN", &insert(1)], Moment::Sending, &["COMMIT"])
        .with(&[Mishap::Terminate])
        .expect(&["57P01"], &[]);
}

#[test]
fn a_commit_that_is_terminated_gets_its_verdict_first() {
    for (moment, errors, rows) in
        [(Moment::Committing, &["40001", "57P01"][..], &[][..]), (Moment::Committed, &["57P01"], &[1])]
    {
        story(&["BEGIN", &insert(1)], moment, &["COMMIT", "SHOW work_mem"])
            .with(&[Mishap::Terminate])
            .expect(errors, rows);
        story(&[], moment, &[&insert(1), "SHOW work_mem"]).with(&[Mishap::Terminate]).expect(errors, rows);
    }
}

#[test]
fn a_session_whose_state_cannot_be_carried_gets_57p01() {
    for text in [sql::CREATE_TEMP, sql::LOCK, sql::DECLARE, "LISTEN news", sql::LOAD, &sql::set_computed("h")]
    {
        story(&[text], Moment::Idle, &[PROBE]).expect(&["57P01"], &[]);
    }
    story(&[&sql::set_config("app.tenant", "t")], Moment::Answered, &[PROBE]).expect(&["57P01"], &[]);
}

#[test]
fn a_session_that_must_end_waits_a_second_to_tell_of_its_lost_transaction() {
    let lost = |next| story(&["BEGIN", "SET work_mem = '9MB'", &insert(1)], Moment::Idle, &[next]);
    for (next, shown) in [(PROBE, "TTTE"), ("ROLLBACK TO s", "TTTE"), ("COMMIT", "TTTI")] {
        let outcome = lost(next).expect(&["40001", "57P01"], &[]);
        assert_eq!(statuses(&outcome), shown);
        let tags: Vec<u8> = outcome.answers.iter().map(|answer| answer.tag).collect();
        assert!(tags.ends_with(b"EZE"), "libpq would report only the FATAL error");
    }
    let mut late = lost("COMMIT");
    late.after.insert(0, Step::Pause(Duration::from_secs(2)));
    assert_eq!(late.expect(&["57P01"], &[]).closed_at, Some(Duration::from_secs(1)));
}

#[test]
fn a_session_that_called_a_new_function_is_carried_once_a_scan_has_found_it() {
    let before = vec![
        Step::query("SELECT 1"),
        Step::Migrate(Migration::CreateFunction),
        Step::query("SELECT enter('e')"),
    ];
    Story { before: before.clone(), ..story(&[], Moment::Answered, &[PROBE]) }.expect(&["57P01"], &[]);
    let outcome = Story { before, ..story(&[], Moment::Idle, &[PROBE]) }.expect_carried(&[], &[]);
    assert!(last_row(&outcome).contains("|e|"));
    let outcome =
        story(&[sql::CREATE_FUNCTION, "SELECT enter('e')"], Moment::Idle, &[PROBE]).expect_carried(&[], &[]);
    assert!(last_row(&outcome).contains("|e|"));
}

#[test]
fn a_refused_login_or_a_failed_restore_gets_57p01() {
    for mishap in [Mishap::RefusedLogin, Mishap::AlteredSetting] {
        story(&[&sql::set_config("work_mem", "9MB")], Moment::Idle, &[PROBE])
            .with(&[mishap])
            .expect(&["57P01"], &[]);
    }
}

#[test]
fn a_statement_whose_columns_have_changed_gets_0a000() {
    let before =
        vec![Step::send([Message::parse("s", sql::SHAPE), Message::describe(b'S', "s"), Message::sync()])];
    let run = Step::send([Message::bind("", "s", &[]), Message::execute("", 0), Message::sync()]);
    let after = vec![Step::Migrate(Migration::AddColumn), run];
    let outcome = Story { before, after, ..story(&[], Moment::Idle, &[]) }.expect_carried(&[], &[]);
    assert_eq!(outcome.answers.iter().find_map(Message::sqlstate), Some("0A000"));
}

#[test]
fn a_switchover_lets_a_short_transaction_finish() {
    story(&["BEGIN", &insert(1)], Moment::Idle, &[&insert(2), "COMMIT"])
        .with(&[Mishap::Switchover])
        .expect(&[], &[1, 2]);
}

#[test]
fn a_drain_ends_the_session_after_its_transaction() {
    story(&["BEGIN", &insert(1)], Moment::Idle, &["COMMIT"]).with(&[Mishap::Drain]).expect(&["57P01"], &[1]);
}

#[test]
fn a_held_request_that_is_cancelled_gets_57014() {
    story(&[], Moment::Sending, &["SHOW work_mem", &insert(1)])
        .with(&[Mishap::CancelWhileHeld])
        .expect_carried(&["57014"], &[1]);
}

#[test]
fn the_resets_of_pools_do_not_cost_a_session_its_survival() {
    for reset in [sql::ASYNCPG_RESET, sql::NPGSQL_RESET, "DISCARD ALL"] {
        let before = ["SET work_mem = '9MB'", sql::LOCK, sql::DECLARE, "LISTEN news", reset];
        let outcome = story(&before, Moment::Answered, &[PROBE]).expect_carried(&[], &[]);
        assert_eq!(last_row(&outcome), "4MB|sim||||none|f|f|f|f|f|");
        let outcome =
            story(&["SET work_mem = '9MB'", reset], ANSWERING, &[reset, PROBE]).expect_carried(&[], &[]);
        assert!(!outcome.occurrences.contains(&Occurrence::Census));
    }
}

#[test]
fn a_cancelled_census_is_repeated_after_the_next_request() {
    let steps = queries(&[&sql::set_config("app.tenant", "t"), "SELECT 7", "SELECT 7", PROBE]);
    // Each of these statements has four answers.
    let faults = [(4, Mishap::LateCancel), (12, Mishap::Crash)].map(|(answers, mishap)| Fault {
        connection: 0,
        trigger: Trigger::Answers(answers),
        mishap,
    });
    let workload = Workload { steps, ..Workload::default() };
    let outcome =
        Case { workload: &workload, faults: faults.into(), seed: 0, rules: Rules::default() }.run().unwrap();
    let count = |wanted| outcome.occurrences.iter().filter(|occurrence| **occurrence == wanted).count();
    assert_eq!((count(Occurrence::Census), count(Occurrence::Carried)), (2, 1));
    assert!(last_row(&outcome).contains("|t|"));
}

#[test]
fn with_dblink_no_write_runs_again() {
    let workload = Workload {
        has_dblink: true,
        steps: queries(&["BEGIN", &insert(1), "COMMIT"]),
        ..Workload::default()
    };
    let baseline =
        Case { workload: &workload, faults: Vec::new(), seed: 0, rules: Rules::default() }.run().unwrap();
    let before_commit = baseline.sizes_to_server.iter().sum::<usize>() - Message::query("COMMIT").size();
    let faults =
        vec![Fault { connection: 0, trigger: Trigger::ToServer(before_commit), mishap: Mishap::Crash }];
    let outcome = Case { workload: &workload, faults, seed: 0, rules: Rules::default() }.run().unwrap();
    assert_eq!((outcome.errors, outcome.ledger), (vec!["40001".to_owned(); 2], Vec::new()));
}

#[test]
fn a_write_that_fails_just_before_a_stop_is_answered_whole() {
    let after = ["SELECT enter('no such function')", "SELECT 7"];
    let workload = Workload { steps: queries(&after), ..Workload::default() };
    let case = |faults, seed| Case { workload: &workload, faults, seed, rules: Rules::default() };
    let sent: usize = case(Vec::new(), 0).run().unwrap().sizes_to_server.iter().sum();
    for (bytes, seed) in (sent - 800..sent).step_by(7).zip(0..) {
        let case = case(
            vec![Fault { connection: 0, trigger: Trigger::ToServer(bytes), mishap: Mishap::FastStop }],
            seed,
        );
        assert!(case.run().is_ok(), "{}", case.transcript());
    }
}

#[test]
fn a_session_that_cannot_be_carried_gets_its_verdict_first() {
    let commit = || story(&["LISTEN news", "BEGIN", &insert(1)], Moment::Committed, &["COMMIT"]);
    commit().expect(&["57P01"], &[1]);
    commit().with(&[Mishap::CrashLosingCommits]).expect(&["40001", "57P01"], &[]);
}

#[test]
fn a_careless_client_is_deceived_only_without_a_rule() {
    for (rule, setting, skips_commit_when_idle) in [
        (Rule::BlockStaysLost, "SET LOCAL work_mem = '9MB'", false),
        (Rule::LastAnswerShowsBlock, "SET work_mem = '9MB'", true),
    ] {
        let mut steps = vec![Step::Begin(CarelessBlock { rows: vec![1], skips_commit_when_idle })];
        steps.extend(queries(&[setting, &insert(1), "SELECT 7"]));
        steps.push(Step::Commit(vec![Message::query("COMMIT")]));
        let workload = Workload { steps, ..Workload::default() };
        // The three statements up to the insert have two answers each.
        let fault = Fault { connection: 0, trigger: Trigger::Answers(6), mishap: Mishap::Crash };
        let run = |rules| Case { workload: &workload, faults: vec![fault], seed: 0, rules }.run();
        assert!(run(Rules::default()).unwrap().ledger.is_empty());
        let violation = format!("{:#}", run(Rules::default().without(rule)).unwrap_err());
        assert!(violation.contains("believes that it has committed 1"), "{rule:?}: {violation}");
    }
}

#[test]
fn an_unlogged_table_that_a_cancelled_scan_missed_ends_the_session_at_its_next_request() {
    let workload = Workload { durability: Durability::Unlogged, ..Workload::generate(20291) };
    let run = |faults| Case { workload: &workload, faults, seed: 0, rules: Rules::default() }.run().unwrap();
    let fault = |trigger, mishap| Fault { connection: 0, trigger, mishap };
    let mut ended = 0;
    for answers in 0..=run(Vec::new()).answers.len() {
        let cancel = fault(Trigger::ToServer(18), Mishap::LateCancel);
        let outcome = run(vec![cancel, fault(Trigger::Answers(answers), Mishap::Crash)]);
        let has_missed = outcome.occurrences.contains(&Occurrence::ScanFailed);
        ended += usize::from(has_missed && outcome.errors == ["57P01"]);
    }
    assert!(ended > 0);
}
