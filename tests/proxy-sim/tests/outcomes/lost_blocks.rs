//! Transaction blocks that are open when their server is lost.

use super::*;

#[test]
fn a_block_with_only_its_begin_answered_runs_again() {
    for moment in [Moment::Idle, Moment::Sending, ANSWERING] {
        story(&["BEGIN"], moment, &[&insert(1), &insert(2), "COMMIT"]).expect_carried(&[], &[1, 2]);
        story(&["BEGIN"], moment, &[&insert(1), "ROLLBACK"]).expect_carried(&[], &[]);
        story(&["BEGIN READ ONLY"], moment, &[&insert(1), "COMMIT"]).expect_carried(&[], &[]);
    }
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
