//! Commits and writes in flight.

use std::collections::BTreeSet;

use super::*;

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
