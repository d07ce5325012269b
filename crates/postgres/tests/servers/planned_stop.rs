//! How frozen standbys and the archiver delay a planned stop, and how to end the delay (P17).

use std::time::{Duration, Instant};

use crate::common::{BOUND, Lab, Member, any_of, each_major, is_alive, run, send, wait_gone};
use postgres::command::controldata::ClusterState;
use postgres::replication::standbys::walsenders;
use postgres::server::StopMode;
use postgres::settings::Archive;
use postgres::{archiver, server};
use rustix::process::Signal;

/// Shorter than `wal_sender_timeout` (5 s), by which a frozen standby delays a stop.
const SOON: Duration = Duration::from_secs(4);

#[test]
fn p17_a_frozen_standby_holds_a_fast_stop_up() {
    run(module_path!(), "p17_a_frozen_standby_holds_a_fast_stop_up", |lab| {
        Box::pin(async move {
            let mut one = Member::primary(&lab, 1).await;
            let two = Member::standby_of(&mut one, 2).await;
            let receiver = two.process("walreceiver").await;
            send(receiver, Signal::STOP);
            server::stop(&one.layout, StopMode::Fast).unwrap();
            assert!(!one.ends_within(Duration::from_millis(1500)).await, "nobody waited for the frozen one");
            send(receiver, Signal::CONT);
            assert!(one.ends_within(BOUND).await);
        })
    });
}

/// A primary, a healthy standby, a standby with a frozen walreceiver, and the pids of both walsenders.
struct Trio {
    one: Member,
    two: Member,
    three: Member,
    good: i32,
    frozen: i32,
}

/// Starts the three members, freezes one walreceiver, and then runs the SQL in `much`.
async fn frozen(lab: &std::sync::Arc<Lab>, much: &str) -> Trio {
    let mut one = Member::primary(lab, 1).await;
    let two = Member::standby_of(&mut one, 2).await;
    let three = Member::standby_of(&mut one, 3).await;
    one.set_names(any_of(&[&two, &three])).await;
    send(three.process("walreceiver").await, Signal::STOP);
    one.client().await.batch_execute(much).await.unwrap();
    let session = one.session().await;
    session.batch("checkpoint", "CHECKPOINT").await.unwrap();
    let streams = walsenders(&session).await.unwrap();
    let of = |member: &Member| streams.iter().find(|w| w.member() == Some(member.incarnation)).unwrap().pid;
    let (good, frozen) = (of(&two), of(&three));
    Trio { one, two, three, good, frozen }
}

// The agent's stop relies on this: it watches the walsenders and the control file, and then kills the remaining
// processes (`crates/agent/src/driver/act/stop.rs`).
each_major!(p17_a_stop_may_be_killed_when_the_good_standbys_walsender_has_ended, async |lab| {
    let Trio { mut one, mut two, good, frozen, three: _three } =
        frozen(&lab, "CREATE TABLE public.t (x int)").await;
    let checkpointer = server::checkpointer_pid(&one.session().await).await.unwrap();
    server::stop(&one.layout, StopMode::Fast).unwrap();
    wait_gone(good, SOON).await;
    assert_eq!(
        is_alive(checkpointer),
        lab.binaries.major() >= postgres::Major(18),
        "the frozen one's walsender keeps it from 18 on"
    );
    // The walsender ends once its standby has flushed the last record. By then the control file shows the shutdown.
    let control = one.control().await;
    assert_eq!(control.state, ClusterState::ShutDown);
    assert!(is_alive(frozen) && !one.ends_within(Duration::ZERO).await, "nobody waits for the frozen one");
    one.kill().await;
    let end = one.reader().await.shutdown_end(&control, BOUND).await.unwrap();
    assert_eq!(two.seal().await, end, "the target has the whole log");
});

each_major!(p17_a_walsender_in_the_middle_of_a_write_holds_up_the_shutdown_checkpoint_itself, async |lab| {
    // More than fits into the buffers of a connection.
    let much = "CREATE TABLE public.t AS SELECT repeat('x', 1000) AS x FROM generate_series(1, 20000)";
    let Trio { mut one, mut two, good, frozen, three: _three } = frozen(&lab, much).await;
    server::stop(&one.layout, StopMode::Fast).unwrap();
    tokio::time::sleep(Duration::from_millis(700)).await;
    assert_ne!(one.control().await.state, ClusterState::ShutDown, "the checkpoint did not wait");
    assert!(is_alive(good), "its standby would lack the last record");
    // Signal the walsender, or it waits for wal_sender_timeout. One signal is not enough while it is still writing.
    let start = Instant::now();
    while is_alive(frozen) {
        assert!(start.elapsed() < SOON, "it does not end\n{}", one.log());
        send(frozen, Signal::TERM);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    println!("ended after {:?}", start.elapsed());
    assert!(one.ends_within(SOON).await, "{}", one.log());
    println!("stopped after {:?}", start.elapsed());
    let end = one.reader().await.shutdown_end(&one.control().await, BOUND).await.unwrap();
    assert_eq!(two.seal().await, end, "the target has the whole log");
});

#[test]
fn p17_a_slow_archive_command_holds_a_stop_up_unless_it_is_held() {
    run(module_path!(), "p17_a_slow_archive_command_holds_a_stop_up_unless_it_is_held", |lab| {
        Box::pin(async move {
            let mut one = Member::primary(&lab, 1).await;
            let session = one.session().await;
            // Suspending does nothing while archiving is off.
            archiver::suspend(&one.layout, &session, &one.settings, BOUND).await.unwrap();
            drop(session);
            one.stop(StopMode::Fast).await;
            one.settings.protocol.archive = Archive::Command("/bin/sleep 300 && false".to_owned());
            one.start_primary().await;
            let session = one.session().await;
            session.batch("fill a segment", "SELECT pg_logical_emit_message(false, 'x', 'x')").await.unwrap();
            session.rows("switch", "SELECT pg_switch_wal()::text", &[]).await.unwrap();
            let running =
                "SELECT wait_event = 'ArchiveCommand' FROM pg_stat_activity WHERE backend_type = 'archiver'";
            let start = Instant::now();
            while !session.value::<Option<bool>>("look", running, &[]).await.unwrap().unwrap_or(false) {
                assert!(start.elapsed() < BOUND, "nothing is archived");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            archiver::suspend(&one.layout, &session, &one.settings, BOUND).await.unwrap();
            let shown: String = one
                .session()
                .await
                .value(
                    "show",
                    "SELECT current_setting('archive_mode') || current_setting('archive_command')",
                    &[],
                )
                .await
                .unwrap();
            assert_eq!(shown, "always");
            drop(session);
            server::stop(&one.layout, StopMode::Fast).unwrap();
            assert!(one.ends_within(SOON).await, "the command holds the stop up\n{}", one.log());

            // Without the suspension, the stop waits for the segment that is still to be archived.
            one.start_primary().await;
            let session = one.session().await;
            while !session.value::<Option<bool>>("look", running, &[]).await.unwrap().unwrap_or(false) {
                assert!(start.elapsed() < BOUND + BOUND, "nothing is archived");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            drop(session);
            server::stop(&one.layout, StopMode::Fast).unwrap();
            assert!(!one.ends_within(Duration::from_millis(1500)).await, "nobody waited for the command");
        })
    });
}
