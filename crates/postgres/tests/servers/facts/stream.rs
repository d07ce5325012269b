//! Tests how streaming depends on reloads, application names and parameter values (P13, P14, P19).

use std::sync::Arc;
use std::time::{Duration, Instant};

use postgres::command::program::PgProgram;
use postgres::replication::standbys::{WalsenderRow, walsenders};
use postgres::server::Observation;
use postgres::settings::conninfo::ConnectionPurpose;
use rustix::process::Signal;

use crate::common::{
    INSERT, PgLab, PgMember, ShutdownMode, TIMEOUT, TestQueries, WaitingCommit, any_of, each_major,
    flushed_by, send_signal, user_parameters,
};

each_major!(p13_an_empty_upstream_does_not_end_the_receiver_while_replay_is_blocked, async |lab| {
    let (one, mut two) = PgMember::synchronous_pair(&lab).await;
    let client = one.client().await;
    client.batch_execute("CREATE TABLE public.t (x int)").await.unwrap();
    // Block replay as a recovery conflict would, but without a timeout.
    let startup = two.process("startup").await;
    send_signal(startup, Signal::STOP);
    two.settings.protocol.upstream = None;
    two.reload_protocol().await;
    let shown: String = two.session().await.get("SHOW primary_conninfo").await;
    assert_eq!(shown, "");
    let acknowledged = tokio::time::timeout(TIMEOUT, client.batch_execute(INSERT));
    acknowledged.await.expect("the standby acknowledges although its primary_conninfo is empty").unwrap();
    send_signal(startup, Signal::CONT);
    two.wait_for("no stream", |o| matches!(o, Observation::Standby(s) if !s.streaming)).await;
});

/// Returns a primary, a synchronous standby that was never started, and a commit that waits for that standby.
async fn commit_waiting_for_absent_standby(lab: &Arc<PgLab>) -> (PgMember, PgMember, WaitingCommit) {
    let mut one = PgMember::primary(lab, 1).await;
    one.make_table().await;
    let two = PgMember::new(lab, 2);
    one.admit(two.incarnation).await;
    one.set_names(any_of(&[&two])).await;
    let waiting = one.waiting_commit().await;
    (one, two, waiting)
}

each_major!(p14_a_clone_under_a_members_name_counts_as_that_member, async |lab| {
    let (one, two, waiting) = commit_waiting_for_absent_standby(&lab).await;
    // Clone with the `application_name` of the synchronous standby `two`. The agent never clones like this.
    let info = one.upstream().conninfo(two.incarnation, ConnectionPurpose::Stream, None);
    PgProgram::new(lab.binaries.program("pg_basebackup"))
        .option("--dbname", info)
        .option("--pgdata", lab.path().join("copy"))
        .arg("--wal-method=stream")
        .arg("--checkpoint=fast")
        // Slow the clone down. The primary asks it for its flush position only after half of
        // `wal_sender_timeout`. A faster clone would finish before that, and never acknowledge the commit.
        .arg("--max-rate=6M")
        .arg("--no-password")
        .run(TIMEOUT * 3, |_| {})
        .await
        .unwrap();
    let answer = tokio::time::timeout(TIMEOUT, waiting).await.expect("acknowledged by a copy").unwrap();
    assert_eq!(answer.unwrap(), 1);
});

each_major!(p14_a_walsender_can_stream_without_a_flush_position, async |lab| {
    let (one, two, waiting) = commit_waiting_for_absent_standby(&lab).await;
    let received = lab.path().join("received");
    std::fs::create_dir(&received).unwrap();
    // Without a slot, `pg_receivewal` never reports a flush position.
    let mut silent = tokio::process::Command::new(lab.binaries.program("pg_receivewal"))
        .args(["--no-loop", "--no-password", "--directory", &received.to_string_lossy(), "--dbname"])
        .arg(one.upstream().conninfo(two.incarnation, ConnectionPurpose::Stream, None))
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let session = one.session().await;
    let start = Instant::now();
    let rows = loop {
        let rows = walsenders(&session).await.unwrap();
        let unknown = |w: &WalsenderRow| w.member() == Some(two.incarnation) && w.flushed.is_none();
        if rows.iter().any(|w| w.is_streaming() && unknown(w)) {
            break rows;
        }
        assert!(start.elapsed() < TIMEOUT, "{rows:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    assert!(flushed_by(&rows, ha::Lsn(0)).is_empty(), "an unknown position counts: {rows:?}");
    assert!(!waiting.is_finished(), "PostgreSQL counts it");
    silent.kill().await.unwrap();
});

each_major!(p19_a_standby_that_met_a_higher_value_is_shut_down_by_its_promotion, async |lab| {
    let (mut one, mut two) = PgMember::pair(&lab).await;
    one.stop(ShutdownMode::Fast).await;
    one.settings.user = user_parameters(&[("max_connections", "150")], &[]);
    one.start_primary().await;
    two.wait_for("pause", |o| matches!(o, Observation::Standby(s) if s.paused)).await;
    let session = two.session().await;
    session.rows("promote", "SELECT pg_promote(false)", &[]).await.unwrap();
    assert!(two.ends_within(TIMEOUT).await, "it goes on\n{}", two.log());
    assert!(two.log().contains("insufficient parameter settings"), "{}", two.log());
});
