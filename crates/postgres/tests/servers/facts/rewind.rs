//! P12, P20, P22: who can follow whom, and who must rewind.

use std::time::Duration;

use crate::common::{BOUND, Member, any_of, each_major};
use ha::Timeline;
use postgres::command::basebackup::{CloneError, clone_from};
use postgres::command::controldata::ClusterState;
use postgres::command::rewind::{RewindError, Rewound, finish_recovery, is_dirty, rewind};
use postgres::conninfo::Purpose;
use postgres::program::{Program, ProgramError};
use postgres::server::{Observation, StopMode, remove_stale_files};
use postgres::{Major, promote};

const REWIND: Duration = Duration::from_secs(120);

/// A primary that wrote what nobody acknowledged, dead, and its promoted successor, which has not checkpointed yet.
async fn diverged(lab: &std::sync::Arc<crate::common::Lab>) -> (Member, Member) {
    let mut one = Member::primary(lab, 1).await;
    let mut two = Member::standby_of(&mut one, 2).await;
    one.write_many_pages().await;
    one.set_names(any_of(&[&two])).await;
    one.client().await.batch_execute("CREATE TABLE public.t AS SELECT 1 AS x").await.unwrap();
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
    let session = two.session().await;
    promote::promote(&session, Timeline(2), BOUND).await.unwrap();
    two.admit(one.incarnation).await;
    one.try_start_standby_of(&two).await;
    // It either does not start, or begins to stream again and again and gets nothing: for moments it says "streaming".
    let ended = one.ends_within(Duration::from_secs(2)).await;
    if !ended {
        let Observation::Standby(seen) = one.observe().await else { panic!("no standby") };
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
    let mut one = Member::primary(&lab, 1).await;
    let two = Member::new(&lab, 2);
    one.admit(two.incarnation).await;
    let mut upstream = one.upstream();
    "pgwrite.test".clone_into(&mut upstream.server_name);
    let clone = clone_from(&lab.binaries, &two.layout, &upstream, two.incarnation, BOUND, |_| {}).await;
    let Err(CloneError::Run(error)) = clone else { panic!("{clone:?}") };
    assert!(error.to_string().contains("does not match host name \"pgwrite.test\""), "{error}");
    assert!(!two.layout.has_data());
});

each_major!(p22_before_its_first_checkpoint_a_promoted_source_is_not_recognised_by_all, async |lab| {
    let (mut one, mut two) = diverged(&lab).await;
    let session = two.session().await;
    promote::promote(&session, Timeline(2), BOUND).await.unwrap();
    assert_eq!(promote::control_timeline(&session).await.unwrap(), Timeline(1));
    drop(session);
    two.settings.hba.members.insert(one.incarnation);
    let session = two.session().await;
    let members = std::collections::BTreeSet::from([one.incarnation]);
    postgres::roles::ensure_member_roles(&session, &members).await.unwrap();
    postgres::gate::admit_members(&two.layout, &session, &two.settings, BOUND).await.unwrap();
    remove_stale_files(&one.layout).unwrap();
    let found =
        rewind(&lab.binaries, &one.layout, &two.upstream(), one.incarnation, REWIND, |_| {}).await.unwrap();
    let recognised = found != Rewound::NotRequired;
    assert_eq!(recognised, lab.binaries.major() >= Major(16), "{found:?}");
    assert_eq!(promote::control_timeline(&session).await.unwrap(), Timeline(1), "there was no checkpoint");
    // After it, every major does.
    two.checkpoint().await;
    assert_eq!(promote::control_timeline(&session).await.unwrap(), Timeline(2));
    if !recognised {
        let found = rewind(&lab.binaries, &one.layout, &two.upstream(), one.incarnation, REWIND, |_| {})
            .await
            .unwrap();
        assert!(matches!(found, Rewound::From { .. }), "{found:?}");
    }
    postgres::replication::slots::ensure_slots(&session, &members).await.unwrap();
    one.start_standby(Some(two.upstream())).await;
    one.wait_replayed(two.flushed().await).await;
    assert_eq!(one.count("t").await, 1, "what nobody acknowledged is gone");
});

// A recovery that is stopped half-way leaves a control file that looks like that of a standby with less log than there
// is, and `pg_rewind` goes by it: it sees no divergence, and the server would ask for its leader's log in vain for
// ever.
each_major!(p30_a_recovery_that_was_stopped_half_way_is_finished_before_a_rewind, async |lab| {
    let mut one = Member::primary(&lab, 1).await;
    let mut two = Member::standby_of(&mut one, 2).await;
    let log = "CREATE TABLE public.t (x int); INSERT INTO public.t SELECT generate_series(1, 300000)";
    one.set_names(any_of(&[&two])).await;
    one.session().await.batch("write", log).await.unwrap();
    two.wait_replayed(one.flushed().await).await;
    two.seal().await;
    let waiting = one.waiting_commit().await;
    one.kill().await;
    assert!(waiting.await.unwrap().is_err());
    promote::promote(&two.session().await, Timeline(2), BOUND).await.unwrap();
    two.checkpoint().await;
    two.admit(one.incarnation).await;

    one.try_start_standby().await;
    let throttle = throttle::Throttle::process(one.startup().await, 4 << 20);
    one.wait_for("recovery", |seen| matches!(seen, Observation::Starting { .. })).await;
    while one.control().await.state != ClusterState::InCrashRecovery {}
    one.stop(StopMode::Fast).await;
    drop(throttle);
    let control = one.control().await;
    assert_eq!((control.state, control.minimum_recovery_end), (ClusterState::ShutDownInRecovery, None));

    finish_recovery(&lab.binaries, &one.layout, REWIND).await.unwrap();
    let found =
        rewind(&lab.binaries, &one.layout, &two.upstream(), one.incarnation, REWIND, |_| {}).await.unwrap();
    assert!(matches!(found, Rewound::From { .. }), "{found:?}");
    one.start_standby(Some(two.upstream())).await;
    one.wait_replayed(two.flushed().await).await;
    assert_eq!(one.count("t").await, 300_000, "what its leader never had is gone");
});

/// The same two, the successor ready to be rewound to.
async fn ready(lab: &std::sync::Arc<crate::common::Lab>) -> (Member, Member) {
    let (one, mut two) = diverged(lab).await;
    promote::promote(&two.session().await, Timeline(2), BOUND).await.unwrap();
    two.checkpoint().await;
    two.admit(one.incarnation).await;
    remove_stale_files(&one.layout).unwrap();
    (one, two)
}

/// The program alone, without what our own function prepares and remembers.
fn by_hand(one: &Member, two: &Member) -> Program {
    Program::new(one.lab.binaries.program("pg_rewind"))
        .option("--target-pgdata", one.layout.data())
        .option(
            "--source-server",
            two.upstream().conninfo(one.incarnation, Purpose::Rewind, Some("postgres")),
        )
        .arg("--progress")
}

/// Fails and says this.
async fn refuses(one: &Member, two: &Member, why: &str) {
    let refused = by_hand(one, two).run(REWIND, |_| {}).await;
    let Err(ProgramError::Failed { stderr, .. }) = refused else { panic!("{refused:?}") };
    assert!(stderr.contains(why), "{stderr}");
}

/// Runs the program until then and kills it.
async fn killed_when(one: &Member, two: &Member, then: impl Fn(&str) -> bool) {
    let said = std::sync::Mutex::new(String::new());
    let program = by_hand(one, two);
    let rewinding = program.run(REWIND, |line| said.lock().unwrap().push_str(line));
    let reached = async {
        while !then(&said.lock().unwrap()) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    // Whoever is dropped is killed.
    tokio::select! {
        ended = rewinding => panic!("{ended:?}"),
        () = reached => {}
    }
    crate::crash::wait_for_nobody(&one.layout.data()).await;
}

// P22 says that such a server comes up and serves its own diverged rows: so it does when the rewind had changed nothing
// yet. Later it answers nobody. In between, while files are being emptied, both were seen, and one with an unreadable
// catalog: it must not be started at all.
each_major!(p22_a_rewind_that_was_killed_leaves_a_server_with_its_own_rows_or_none_at_all, async |lab| {
    let (mut one, two) = ready(&lab).await;
    // Before it changes anything: nobody notices that it should have been rewound.
    killed_when(&one, &two, |said| said.contains("connected to server")).await;
    one.start_standby(None).await;
    assert_eq!(one.count("t").await, 2, "with the row that nobody acknowledged");
    one.kill().await;
    remove_stale_files(&one.layout).unwrap();
    std::fs::remove_file(one.layout.standby_signal()).unwrap();

    // Half-way: it empties every file that it copies whole, the log among them, before it copies the first.
    let session = two.session().await;
    let much = "CREATE TABLE public.much AS SELECT repeat('x', 1000) AS x FROM generate_series(1, 30000)";
    session.batch("write", much).await.unwrap();
    session.batch("checkpoint", "CHECKPOINT").await.unwrap();
    let file: String =
        session.value("find", "SELECT pg_relation_filepath('public.much')", &[]).await.unwrap();
    let file = one.layout.data().join(file);
    killed_when(&one, &two, |_| file.metadata().is_ok_and(|file| file.len() > 5_000_000)).await;
    assert_eq!(one.control().await.timeline, Timeline(1), "the control file comes last");
    one.try_start_standby().await;
    // It ends, or waits for its own last checkpoint for ever.
    if !one.ends_within(Duration::from_secs(2)).await {
        let seen = one.observe().await;
        assert!(matches!(seen, Observation::Starting { .. }), "{seen:?}");
    }
});

each_major!(p22_a_rewind_needs_the_targets_log_back_to_the_common_checkpoint, async |lab| {
    let (mut one, two) = ready(&lab).await;
    one.start_primary().await;
    let session = one.session().await;
    let fork = one.control().await.segment.start(one.flushed().await);
    session.rows("switch", "SELECT pg_switch_wal()::text", &[]).await.unwrap();
    session.batch("checkpoint", "CHECKPOINT").await.unwrap();
    drop(session);
    one.stop(StopMode::Fast).await;
    let control = one.control().await;
    assert!(control.redo.0 >= fork.0 + control.segment.bytes(), "{control:?}");
    // What a checkpoint does where wal_keep_size is too small.
    let segment = one.layout.wal().join(control.segment.file_name(Timeline(1), fork));
    let aside = lab.path().join("aside");
    std::fs::rename(&segment, &aside).unwrap();
    let refused = rewind(&lab.binaries, &one.layout, &two.upstream(), one.incarnation, REWIND, |_| {}).await;
    let Err(RewindError::Untouched(ProgramError::Failed { stderr, .. })) = refused else {
        panic!("{refused:?}")
    };
    println!("{stderr}");
    assert!(stderr.contains("could not find previous WAL record"), "{stderr}");
    assert!(!is_dirty(&one.layout));
    std::fs::rename(&aside, &segment).unwrap();
    let found =
        rewind(&lab.binaries, &one.layout, &two.upstream(), one.incarnation, REWIND, |_| {}).await.unwrap();
    assert!(matches!(found, Rewound::From { .. }), "{found:?}");
});

each_major!(p22_a_rewind_needs_checksums_or_logged_hints_and_no_crashed_standby, async |lab| {
    let (one, two) = ready(&lab).await;
    // The program lets the server recover alone, and that refuses to be a standby.
    std::fs::write(one.layout.standby_signal(), "").unwrap();
    refuses(&one, &two, "standby mode is not supported by single-user servers").await;
    std::fs::remove_file(one.layout.standby_signal()).unwrap();

    let alone = |hints: &str| {
        Program::new(lab.binaries.program("postgres"))
            .arg("--single")
            .option("-D", one.layout.data())
            .option("-c", format!("wal_log_hints={hints}"))
            .arg("template1")
    };
    alone("off").run(REWIND, |_| {}).await.unwrap();
    let checksums = Program::new(lab.binaries.program("pg_checksums"));
    checksums.arg("--disable").option("-D", one.layout.data()).run(REWIND, |_| {}).await.unwrap();
    let control = one.control().await;
    assert!(!control.checksums && !control.wal_log_hints && control.state.is_clean(), "{control:?}");
    refuses(&one, &two, "target server needs to use either data checksums or \"wal_log_hints = on\"").await;
    alone("on").run(REWIND, |_| {}).await.unwrap();

    // P22 asks for a target without the signal file: after a clean stop the program does not mind it.
    std::fs::write(one.layout.standby_signal(), "").unwrap();
    by_hand(&one, &two).run(REWIND, |_| {}).await.unwrap();
});

each_major!(the_files_of_a_rewound_directory_show_which_wal_it_needs_next, async |lab| {
    let (one, mut two) = diverged(&lab).await;
    promote::promote(&two.session().await, Timeline(2), BOUND).await.unwrap();
    two.admit(one.incarnation).await;
    two.checkpoint().await;
    let before = two.flushed().await;
    remove_stale_files(&one.layout).unwrap();
    rewind(&lab.binaries, &one.layout, &two.upstream(), one.incarnation, REWIND, |_| {}).await.unwrap();
    let consistent = one.control().await.minimum_recovery_end.unwrap();
    // With a busy source, the directory becomes consistent many segments after the last one that was copied.
    let far = ha::Position { lsn: ha::Lsn(consistent.lsn.0 + (1 << 30)), ..consistent };
    for position in [consistent, far] {
        let end = one.reader().await.end_around(position, BOUND).await.unwrap().unwrap();
        assert!(before <= end && end <= consistent.lsn, "{before} {end} {consistent}");
    }
});
