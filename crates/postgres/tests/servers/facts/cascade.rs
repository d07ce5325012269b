//! Tests what a cascading standby reports when its upstream standby is promoted (P27).

use ha::Timeline;
use postgres::replication::standbys::walsenders;
use rustix::process::Signal;

use crate::common::{PgMember, any_of, each_major, flushed_by, promote, send_signal, wait_until};

/// Makes `three` stream from the standby `two`, as its synchronous standby.
async fn attach(two: &mut PgMember, three: &mut PgMember) {
    two.admit(three.incarnation).await;
    two.settings.protocol.names = any_of(&[three]);
    two.reload_protocol().await;
    three.follow(two).await;
    three.wait_streaming().await;
}

each_major!(p27_what_was_flushed_of_a_lost_record_passes_for_the_new_timelines_first_one, async |lab| {
    let mut one = PgMember::with_small_buffers(&lab, 1).await;
    let mut two = PgMember::standby_of(&mut one, 2).await;
    let mut three = PgMember::standby_of(&mut one, 3).await;
    let part = one.kill_in_a_record(&two).await;
    let end = two.seal().await;
    three.seal().await;
    attach(&mut two, &mut three).await;
    let session = two.session().await;
    wait_until("the partial record reaches the cascading standby", async || {
        flushed_by(&walsenders(&session).await.unwrap(), part).contains(&three.incarnation)
    })
    .await;
    // Freeze the walreceiver, so that `three` receives nothing of the new timeline.
    let receiver = three.process("walreceiver").await;
    send_signal(receiver, Signal::STOP);
    let promoted = promote(&session, Timeline(2)).await.unwrap();
    assert!(promoted.first_record > end.lsn && promoted.first_record < part);
    let seen = walsenders(&session).await.unwrap();
    assert!(
        flushed_by(&seen, promoted.first_record).contains(&three.incarnation),
        "PostgreSQL now distinguishes flush positions by timeline: {seen:?}"
    );
    send_signal(receiver, Signal::CONT);
});
