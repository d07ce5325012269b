//! P27: who streams from a standby that is promoted.

use std::time::{Duration, Instant};

use crate::common::{BOUND, Member, any_of, each_major, flushed_by, send};
use ha::Timeline;
use postgres::promote::promote;
use postgres::replication::standbys::walsenders;
use rustix::process::Signal;

/// Makes `three` stream from the standby `two`, whose commits will wait for it.
async fn attach(two: &mut Member, three: &mut Member) {
    two.admit(three.incarnation).await;
    two.settings.protocol.names = any_of(&[three]);
    two.settings.write_protocol(&two.layout).await.unwrap();
    postgres::reload::reload(&two.layout, &two.session().await, BOUND).await.unwrap();
    three.settings.protocol.upstream = Some(two.upstream());
    let session = three.session().await;
    postgres::standby_mode::follow_upstream(&three.layout, &session, &three.settings, BOUND).await.unwrap();
    three.wait_streaming().await;
}

each_major!(p27_what_was_flushed_of_a_lost_record_passes_for_the_new_timelines_first_one, async |lab| {
    let mut one = Member::with_small_buffers(&lab, 1).await;
    let mut two = Member::standby_of(&mut one, 2).await;
    let mut three = Member::standby_of(&mut one, 3).await;
    let part = one.kill_in_a_record(&two).await;
    let end = two.seal().await;
    three.seal().await;
    attach(&mut two, &mut three).await;
    let session = two.session().await;
    let start = Instant::now();
    while !flushed_by(&walsenders(&session).await.unwrap(), part).contains(&three.incarnation) {
        assert!(start.elapsed() < BOUND, "the part is not handed on");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    // It hears of no new timeline.
    let receiver = three.process("walreceiver").await;
    send(receiver, Signal::STOP);
    let promoted = promote(&session, Timeline(2), BOUND).await.unwrap();
    assert!(promoted.first_record > end.lsn && promoted.first_record < part);
    let seen = walsenders(&session).await.unwrap();
    assert!(
        flushed_by(&seen, promoted.first_record).contains(&three.incarnation),
        "PostgreSQL has learnt to tell them apart: {seen:?}"
    );
    send(receiver, Signal::CONT);
});
