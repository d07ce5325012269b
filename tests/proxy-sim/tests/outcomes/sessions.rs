//! Which sessions continue, with which state, and how their requests wait.

use super::*;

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
fn a_session_whose_state_cannot_be_carried_gets_57p01() {
    for text in [sql::CREATE_TEMP, sql::LOCK, sql::DECLARE, "LISTEN news", sql::LOAD, &sql::set_computed("h")]
    {
        story(&[text], Moment::Idle, &[PROBE]).expect(&["57P01"], &[]);
    }
    story(&[&sql::set_config("app.tenant", "t")], Moment::Answered, &[PROBE]).expect(&["57P01"], &[]);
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
