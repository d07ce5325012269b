//! Reads in flight, and the views that make them more than reads.

use super::*;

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
fn a_planned_stop_carries_no_block_whose_new_view_has_notified() {
    for mishap in [Mishap::Switchover, Mishap::FailedStop] {
        for (read, errors) in [(sql::COUNT, &[][..]), (sql::NOTIFYING_VIEW, &["40001"])] {
            let after = vec![Step::Pause(Duration::from_secs(1)), Step::query("COMMIT")];
            let block = Story { after, ..story(&["BEGIN", read], Moment::Idle, &[]) };
            block.with_new_views().with(&[mishap]).expect(errors, &[]);
        }
    }
}

#[test]
fn part_of_a_result_gets_08007() {
    story(&[], Moment::Answering(LARGE / 2), &[&sql::large_read(1000, LARGE / 1000)]).expect(&["08007"], &[]);
}

#[test]
fn half_a_message_closes_the_connection() {
    story(&[], Moment::Answering(LARGE / 2), &[&sql::large_read(LARGE, 1)]).expect(&[CLOSED], &[]);
}
