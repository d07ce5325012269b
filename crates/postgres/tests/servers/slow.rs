//! The agent waits for work that is slow but makes progress, and gives up work that has stalled.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use throttle::Throttle;
use tokio::sync::oneshot;

use crate::common::{BOUND, Lab, Member, any_of, child, each_major, send};
use postgres::checkpoint::{CheckpointError, checkpoint};
use postgres::command::basebackup::{CloneError, clone_from};
use postgres::process_work::ProcessWork;
use postgres::program::ProgramError;
use postgres::replication::standbys::{Walsender, walsenders};
use postgres::seal;
use postgres::server::Observation;
use postgres::stall::{Sample, run_unless_stalled};

/// Longer than any pause of a throttled process, but shorter than its total work in these tests.
const PATIENCE: Duration = Duration::from_millis(1500);
/// Writes some megabytes of WAL in small records, which are slow to replay. With large records, replay could finish
/// before the throttle pauses it on a busy machine.
const WAL: &str = "CREATE TABLE public.log (x int); INSERT INTO public.log SELECT generate_series(1, 300000)";

fn sample(member: &Member) -> impl FnMut() -> Sample + use<> {
    let postmaster = member.pid().cast_signed();
    move || Sample {
        position: ProcessWork::of_server(postmaster).map(|work| work.run_time),
        patience: PATIENCE,
    }
}

each_major!(a_recovery_that_moves_is_waited_for_and_a_frozen_one_is_not, async |lab| {
    let mut one = Member::primary(&lab, 1).await;
    one.session().await.batch("write", WAL).await.unwrap();
    one.kill().await;

    one.try_start_standby().await;
    let start = Instant::now();
    let throttle = Throttle::process(one.startup().await, 8 << 20);
    let answers = |o: &Observation| matches!(o, Observation::Standby(_));
    run_unless_stalled(one.wait_for("an answer", answers), sample(&one)).await.unwrap();
    assert!(start.elapsed() > PATIENCE, "it was not slow");
    drop(throttle);
    one.kill().await;

    one.try_start_standby().await;
    send(one.startup().await, Signal::STOP);
    assert!(run_unless_stalled(one.wait_for("an answer", answers), sample(&one)).await.is_err());
});

// `tests/agent` shows that the agent waits for a checkpoint that makes progress.
each_major!(a_frozen_checkpoint_is_given_up, async |lab| {
    let one = Member::primary(&lab, 1).await;
    checkpoint(&one.layout, sample(&one)).await.unwrap();
    send(one.process("checkpointer").await, Signal::STOP);
    let frozen = checkpoint(&one.layout, sample(&one)).await;
    assert!(matches!(frozen, Err(CheckpointError::Stalled(_))), "{frozen:?}");
});

each_major!(the_end_of_a_log_is_told_long_before_it_is_replayed, async |lab| {
    let mut one = Member::primary(&lab, 1).await;
    let mut two = Member::standby_of(&mut one, 2).await;
    one.set_names(any_of(&[&two])).await;
    let startup = two.process("startup").await;
    send(startup, Signal::STOP);
    one.session().await.batch("write", WAL).await.unwrap();
    one.client().await.batch_execute("CREATE TABLE public.t (x int)").await.unwrap();
    let acknowledged = one.flushed().await;
    // The stream is cut by hand: stopping it properly needs the startup process.
    one.kill().await;
    two.settings.protocol.upstream = None;
    two.settings.write_protocol(&two.layout).await.unwrap();
    let session = two.session().await;
    postgres::reload::reload(&two.layout, &session, BOUND).await.unwrap();

    let throttle = Throttle::process(startup, 1 << 20);
    let reader = two.reader().await;
    let mut connection = postgres::replication_connection::ReplicationConnection::new(&two.layout);
    let end =
        seal::find_end_of_wal(&two.layout, &session, &mut connection, &reader, "pg", PATIENCE).await.unwrap();
    let Observation::Standby(seen) = two.observe().await else { panic!("no standby") };
    assert!(end.lsn >= acknowledged, "{end}, acknowledged {acknowledged}");
    assert!(seen.replayed < Some(end.lsn), "{end} is replayed: it was not slow");
    drop(throttle);
    two.wait_replayed(end.lsn).await;
    assert_eq!(two.find_end_of_wal().await, end, "replay ends there, too");
});

/// A primary with enough data that a clone takes a moment.
async fn large(lab: &std::sync::Arc<Lab>) -> Member {
    let one = Member::primary(lab, 1).await;
    let fill = "CREATE TABLE public.t AS SELECT repeat('x', 1000) AS x FROM generate_series(1, 200000)";
    one.session().await.batch("fill", fill).await.unwrap();
    one
}

each_major!(a_clone_whose_disk_stands_still_is_not_ended_by_the_bound_for_standbys, async |lab| {
    let mut one = large(&lab).await;
    one.override_setting("wal_sender_timeout = '500ms'").await;
    let two = Member::new(&lab, 2);
    one.admit(two.incarnation).await;
    one.override_setting("wal_sender_timeout = '500ms'").await;
    let (upstream, session) = (one.upstream(), one.session().await);
    let cloning = clone_from(&lab.binaries, &two.layout, &upstream, two.incarnation, BOUND, |_| {});
    let freezing = async {
        let target = two.layout.unfinished_data().to_string_lossy().into_owned();
        let program = child(std::process::id(), &target).await;
        let receiver = child(program.cast_unsigned(), &target).await;
        while !walsenders(&session).await.unwrap().iter().any(Walsender::is_streaming) {}
        send(receiver, Signal::STOP);
        tokio::time::sleep(PATIENCE).await;
        send(receiver, Signal::CONT);
    };
    let (cloned, ()) = tokio::join!(cloning, freezing);
    cloned.unwrap();
});

each_major!(a_clone_from_a_source_that_stands_still_is_given_up, async |lab| {
    let mut one = large(&lab).await;
    let two = Member::new(&lab, 2);
    one.admit(two.incarnation).await;
    let (begun, begins) = oneshot::channel();
    let (mut begun, session) = (Some(begun), one.session().await);
    let upstream = one.upstream();
    let cloning = clone_from(&lab.binaries, &two.layout, &upstream, two.incarnation, PATIENCE, |seen| {
        if let Some(begun) = begun.take_if(|_| seen.copied > 0) {
            begun.send(()).unwrap();
        }
    });
    let freezing = async {
        let source = "SELECT pid FROM pg_stat_progress_basebackup";
        let source: i32 = loop {
            if let [row] = session.rows("find the source", source, &[]).await.unwrap().as_slice() {
                break row.get(0);
            }
        };
        // `pg_basebackup` reports its progress once per second.
        let throttle = Throttle::process(source, 64 << 20);
        begins.await.unwrap();
        drop(throttle);
        send(source, Signal::STOP);
    };
    let (cloned, ()) = tokio::join!(cloning, freezing);
    assert!(matches!(cloned, Err(CloneError::Run(ProgramError::Timeout { .. }))), "{cloned:?}");
    assert!(!two.layout.has_data());
});
