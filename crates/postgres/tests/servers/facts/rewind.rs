//! Tests of when a former primary can follow a new leader, and what `pg_rewind` needs (P12, P20, P22, P30).

use std::sync::Arc;
use std::time::Duration;

use ha::Timeline;
use postgres::Major;
use postgres::command::basebackup::CloneError;
use postgres::command::controldata::ClusterState;
use postgres::command::program::{PgProgram, ProgramError};
use postgres::command::rewind::{RewindError, Rewound, finish_recovery, is_dirty};
use postgres::server::{Observation, remove_stale_files};
use postgres::settings::conninfo::ConnectionPurpose;

use crate::common::{
    COPY_TIMEOUT, PgLab, PgMember, ShutdownMode, TIMEOUT, TestQueries, any_of, control_timeline, each_major,
    promote, wait_until_unused,
};

/// Returns a killed primary with an unacknowledged commit, and a sealed standby that lacks that commit.
async fn diverged(lab: &Arc<PgLab>) -> (PgMember, PgMember) {
    let (mut one, mut two) = PgMember::pair(lab).await;
    one.write_many_pages().await;
    one.set_names(any_of(&[&two])).await;
    one.commit("CREATE TABLE public.t AS SELECT 1 AS x").await;
    two.wait_replayed(one.flushed().await).await;
    let end = two.seal().await;
    let waiting = one.waiting_commit().await;
    assert!(one.flushed().await > end.lsn);
    one.kill().await;
    assert!(waiting.await.unwrap().is_err());
    (one, two)
}

each_major!(p12_a_standby_ahead_of_the_fork_does_not_follow, async |lab| {
    let (mut one, mut two) = diverged(&lab).await;
    two.promote(Timeline(2)).await;
    two.admit(one.incarnation).await;
    one.try_start_standby_of(&two).await;
    // `one` either fails to start, or keeps reconnecting without receiving anything. It may briefly report
    // the state `streaming`, so check its timelines rather than its state.
    let ended = one.ends_within(Duration::from_secs(2)).await;
    if !ended {
        let seen = one.observe_standby().await;
        assert_eq!(
            (seen.timeline, seen.received_timeline.unwrap_or(Timeline(1))),
            (Timeline(1), Timeline(1))
        );
        assert_eq!(one.count("t").await, 2, "it shows what its leader never had");
        one.kill().await;
    }
    let log = one.log();
    assert!(
        log.contains("before current recovery point")
            || log.contains("is not a child of this server's history")
            || log.contains("is not in this server's history"),
        "ended: {ended}\n{log}"
    );
});

each_major!(p20_only_the_named_members_own_certificate_will_do, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    let two = PgMember::new(&lab, 2);
    one.admit(two.incarnation).await;
    let mut upstream = one.upstream();
    "pgwrite.test".clone_into(&mut upstream.server_name);
    let clone = two.clone_data_from(&upstream, TIMEOUT, |_| {}).await;
    let Err(CloneError::Run(error)) = clone else { panic!("{clone:?}") };
    assert!(error.to_string().contains("does not match host name \"pgwrite.test\""), "{error}");
    assert!(!two.layout.has_data());
});

each_major!(p22_before_its_first_checkpoint_a_promoted_source_is_not_recognised_by_all, async |lab| {
    let (mut one, mut two) = diverged(&lab).await;
    let session = two.session().await;
    promote(&session, Timeline(2)).await.unwrap();
    assert_eq!(control_timeline(&session).await, Timeline(1));
    drop(session);
    two.settings.hba.members.insert(one.incarnation);
    let session = two.session().await;
    let members = std::collections::BTreeSet::from([one.incarnation]);
    postgres::catalog::roles::ensure_member_roles(&session, &members).await.unwrap();
    postgres::failover::gate::admit_members(&two.layout, &session, &two.settings, TIMEOUT).await.unwrap();
    remove_stale_files(&one.layout).unwrap();
    let found = one.rewind_to(&two).await.unwrap();
    let recognised = found != Rewound::NotRequired;
    assert_eq!(recognised, lab.binaries.major() >= Major(16), "{found:?}");
    assert_eq!(control_timeline(&session).await, Timeline(1), "there was no checkpoint");
    // After the checkpoint, every major version recognizes the promotion.
    two.checkpoint().await;
    assert_eq!(control_timeline(&session).await, Timeline(2));
    if !recognised {
        let found = one.rewind_to(&two).await.unwrap();
        assert!(matches!(found, Rewound::From { .. }), "{found:?}");
    }
    postgres::replication::slots::ensure_slots(&session, &members).await.unwrap();
    one.start_standby(Some(two.upstream())).await;
    one.wait_replayed(two.flushed().await).await;
    assert_eq!(one.count("t").await, 1, "the unacknowledged row is gone");
});

// If recovery is stopped halfway, the control file shows less WAL than the directory holds. `pg_rewind`
// trusts the control file and misses the divergence. So without `finish_recovery`, the server would try
// forever to stream from its leader.
each_major!(p30_a_recovery_that_was_stopped_half_way_is_finished_before_a_rewind, async |lab| {
    let (mut one, mut two) = PgMember::pair(&lab).await;
    let log = "CREATE TABLE public.t (x int); INSERT INTO public.t SELECT generate_series(1, 300000)";
    one.set_names(any_of(&[&two])).await;
    one.sql(log).await;
    two.wait_replayed(one.flushed().await).await;
    two.seal().await;
    let waiting = one.waiting_commit().await;
    one.kill().await;
    assert!(waiting.await.unwrap().is_err());
    two.promote(Timeline(2)).await;
    two.checkpoint().await;
    two.admit(one.incarnation).await;

    one.try_start_standby().await;
    let throttle = throttle::Throttle::process(one.startup().await, 4 << 20);
    one.wait_for("recovery", |seen| matches!(seen, Observation::Starting { .. })).await;
    while one.control().await.state != ClusterState::InCrashRecovery {}
    one.stop(ShutdownMode::Fast).await;
    drop(throttle);
    let control = one.control().await;
    assert_eq!((control.state, control.minimum_recovery_end), (ClusterState::ShutDownInRecovery, None));

    finish_recovery(&lab.binaries, &one.layout, COPY_TIMEOUT).await.unwrap();
    let found = one.rewind_to(&two).await.unwrap();
    assert!(matches!(found, Rewound::From { .. }), "{found:?}");
    one.start_standby(Some(two.upstream())).await;
    one.wait_replayed(two.flushed().await).await;
    assert_eq!(one.count("t").await, 300_000, "what its leader never had is gone");
});

/// Like [`diverged`], but the standby is promoted and ready to be the source of a rewind.
async fn ready_to_rewind(lab: &Arc<PgLab>) -> (PgMember, PgMember) {
    let (one, mut two) = diverged(lab).await;
    two.promote(Timeline(2)).await;
    two.checkpoint().await;
    two.admit(one.incarnation).await;
    remove_stale_files(&one.layout).unwrap();
    (one, two)
}

/// Builds a plain `pg_rewind` command. Unlike [`postgres::command::rewind::rewind`], it neither prepares the
/// data directory nor writes the marker file that indicates an unfinished rewind.
fn plain_rewind(one: &PgMember, two: &PgMember) -> PgProgram {
    PgProgram::new(one.lab.binaries.program("pg_rewind"))
        .option("--target-pgdata", one.layout.data())
        .option(
            "--source-server",
            two.upstream().conninfo(one.incarnation, ConnectionPurpose::Rewind, Some("postgres")),
        )
        .arg("--progress")
}

async fn assert_rewind_fails(one: &PgMember, two: &PgMember, why: &str) {
    let refused = plain_rewind(one, two).run(COPY_TIMEOUT, |_| {}).await;
    let Err(ProgramError::Failed { stderr, .. }) = refused else { panic!("{refused:?}") };
    assert!(stderr.contains(why), "{stderr}");
}

async fn kill_rewind_when(one: &PgMember, two: &PgMember, then: impl Fn(&str) -> bool) {
    let output = std::sync::Mutex::new(String::new());
    let program = plain_rewind(one, two);
    let rewinding = program.run(COPY_TIMEOUT, |line| output.lock().unwrap().push_str(line));
    let reached = async {
        while !then(&output.lock().unwrap()) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    // `select!` drops the unfinished future, which kills the program.
    tokio::select! {
        ended = rewinding => panic!("{ended:?}"),
        () = reached => {}
    }
    wait_until_unused(&one.layout.data()).await;
}

// Shows why the agent must never start a server after an interrupted rewind (P22). The result of such a
// start depends on when `pg_rewind` was killed:
// - Before any change: the server starts and serves its diverged rows.
// - Late: the server accepts no connections.
// - In between: either of the above, or the catalog is unreadable.
each_major!(p22_a_rewind_that_was_killed_leaves_a_server_with_its_own_rows_or_none_at_all, async |lab| {
    let (mut one, two) = ready_to_rewind(&lab).await;
    // Kill `pg_rewind` before it changes anything. The server then starts as if no rewind were needed.
    kill_rewind_when(&one, &two, |output| output.contains("connected to server")).await;
    one.start_standby(None).await;
    assert_eq!(one.count("t").await, 2, "with the row that nobody acknowledged");
    one.kill().await;
    remove_stale_files(&one.layout).unwrap();
    std::fs::remove_file(one.layout.standby_signal()).unwrap();

    // Kill `pg_rewind` halfway. By then it has truncated all files that it copies in full, including the WAL.
    let session = two.session().await;
    let much = "CREATE TABLE public.much AS SELECT repeat('x', 1000) AS x FROM generate_series(1, 30000)";
    session.sql(much).await;
    session.sql("CHECKPOINT").await;
    let file: String = session.get("SELECT pg_relation_filepath('public.much')").await;
    let file = one.layout.data().join(file);
    kill_rewind_when(&one, &two, |_| file.metadata().is_ok_and(|file| file.len() > 5_000_000)).await;
    assert_eq!(one.control().await.timeline, Timeline(1), "the control file comes last");
    one.try_start_standby().await;
    // The server either exits, or waits forever for the WAL that contains its last checkpoint.
    if !one.ends_within(Duration::from_secs(2)).await {
        let seen = one.observe().await;
        assert!(matches!(seen, Observation::Starting { .. }), "{seen:?}");
    }
});

each_major!(p22_a_rewind_needs_the_targets_log_back_to_the_common_checkpoint, async |lab| {
    let (mut one, two) = ready_to_rewind(&lab).await;
    one.start_primary().await;
    let session = one.session().await;
    let fork = one.control().await.segment.start(one.flushed().await);
    session.rows("switch", "SELECT pg_switch_wal()::text", &[]).await.unwrap();
    session.sql("CHECKPOINT").await;
    drop(session);
    one.stop(ShutdownMode::Fast).await;
    let control = one.control().await;
    assert!(control.redo.0 >= fork.0 + control.segment.bytes(), "{control:?}");
    // Remove the segment in which the timelines fork, as a checkpoint does if `wal_keep_size` is too small.
    let segment = one.layout.wal().join(control.segment.file_name(Timeline(1), fork));
    let aside = lab.path().join("aside");
    std::fs::rename(&segment, &aside).unwrap();
    let refused = one.rewind_to(&two).await;
    let Err(RewindError::Untouched(ProgramError::Failed { stderr, .. })) = refused else {
        panic!("{refused:?}")
    };
    println!("{stderr}");
    assert!(stderr.contains("could not find previous WAL record"), "{stderr}");
    assert!(!is_dirty(&one.layout));
    std::fs::rename(&aside, &segment).unwrap();
    let found = one.rewind_to(&two).await.unwrap();
    assert!(matches!(found, Rewound::From { .. }), "{found:?}");
});

each_major!(p22_a_rewind_needs_checksums_or_logged_hints_and_no_crashed_standby, async |lab| {
    let (one, two) = ready_to_rewind(&lab).await;
    // `pg_rewind` runs crash recovery in single-user mode, which fails if `standby.signal` exists.
    std::fs::write(one.layout.standby_signal(), "").unwrap();
    assert_rewind_fails(&one, &two, "standby mode is not supported by single-user servers").await;
    std::fs::remove_file(one.layout.standby_signal()).unwrap();

    let recover_single_user = |hints: &str| {
        PgProgram::new(lab.binaries.program("postgres"))
            .arg("--single")
            .option("-D", one.layout.data())
            .option("-c", format!("wal_log_hints={hints}"))
            .arg("template1")
    };
    recover_single_user("off").run(COPY_TIMEOUT, |_| {}).await.unwrap();
    let checksums = PgProgram::new(lab.binaries.program("pg_checksums"));
    checksums.arg("--disable").option("-D", one.layout.data()).run(COPY_TIMEOUT, |_| {}).await.unwrap();
    let control = one.control().await;
    assert!(!control.checksums && !control.wal_log_hints && control.state.is_clean(), "{control:?}");
    assert_rewind_fails(
        &one,
        &two,
        "target server needs to use either data checksums or \"wal_log_hints = on\"",
    )
    .await;
    recover_single_user("on").run(COPY_TIMEOUT, |_| {}).await.unwrap();

    // After a clean stop, `pg_rewind` needs no crash recovery, so it accepts a target with `standby.signal`.
    std::fs::write(one.layout.standby_signal(), "").unwrap();
    plain_rewind(&one, &two).run(COPY_TIMEOUT, |_| {}).await.unwrap();
});

each_major!(the_files_of_a_rewound_directory_show_which_wal_it_needs_next, async |lab| {
    let (one, mut two) = diverged(&lab).await;
    two.promote(Timeline(2)).await;
    two.admit(one.incarnation).await;
    two.checkpoint().await;
    let before = two.flushed().await;
    remove_stale_files(&one.layout).unwrap();
    one.rewind_to(&two).await.unwrap();
    let consistent = one.control().await.minimum_recovery_end.unwrap();
    // `far` imitates a rewind from a busy source: recovery becomes consistent long after the copied WAL ends.
    let far = ha::Position { lsn: ha::Lsn(consistent.lsn.0 + (1 << 30)), ..consistent };
    for position in [consistent, far] {
        let end = one.reader().await.end_around(position, TIMEOUT).await.unwrap().unwrap();
        assert!(before <= end && end <= consistent.lsn, "{before} {end} {consistent}");
    }
});
