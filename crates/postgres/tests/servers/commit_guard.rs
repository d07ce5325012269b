//! Tests that the commit guard (`crates/guard`) keeps commits waiting, and disturbs nothing else.

use std::time::Duration;

use ha::Names;
use postgres::replication::standby_names::prove_commits_wait;
use postgres::settings::WalLevel;
use postgres::settings::parameters::pending_restart;
use tokio::task::JoinHandle;
use tokio_postgres::error::{DbError, SqlState};

use crate::common::{
    INSERT, PgMember, ShutdownMode, TIMEOUT, TestQueries, any_of, each_major, user_parameters, wait_until,
};

/// Without the guard, a signal ends a wait well within this time.
const SIGNAL_DELAY: Duration = Duration::from_millis(300);
const WAITING: &str = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
const CANCEL: &str = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
const TERMINATE: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

type Outcome = Result<(), tokio_postgres::Error>;

/// Runs the statements one by one in a new session with a short `statement_timeout`. The last must commit.
async fn send(member: &PgMember, statements: &'static [&'static str]) -> JoinHandle<Outcome> {
    let (client, (last, earlier)) = (member.client().await, statements.split_last().unwrap());
    for statement in earlier {
        client.batch_execute(statement).await.unwrap();
    }
    client.batch_execute("SET statement_timeout = '250ms'").await.unwrap();
    tokio::spawn(async move { client.batch_execute(last).await })
}

/// Starts a commit of each kind, and returns when all wait. They commit three rows, and prepare another.
async fn commit_in_every_way(one: &PgMember) -> Vec<JoinHandle<Outcome>> {
    one.make_table().await;
    for name in ["kept", "undone"] {
        one.sql(&format!("BEGIN; {INSERT}; PREPARE TRANSACTION '{name}'")).await;
    }
    let commits = vec![
        send(one, &[INSERT]).await,
        send(one, &["BEGIN", INSERT, "COMMIT"]).await,
        send(one, &["BEGIN", INSERT, "PREPARE TRANSACTION 'new'"]).await,
        send(one, &["COMMIT PREPARED 'kept'"]).await,
        send(one, &["ROLLBACK PREPARED 'undone'"]).await,
    ];
    let session = one.session().await;
    wait_until("five commits wait", async || session.get::<i64>(WAITING).await == 5).await;
    commits
}

async fn two_phase_primary(lab: &std::sync::Arc<crate::common::PgLab>) -> PgMember {
    let mut one = PgMember::new(lab, 1);
    one.settings.user =
        user_parameters(&[("shared_buffers", "16MB"), ("max_prepared_transactions", "5")], &[]);
    one.initialize().await;
    one
}

each_major!(a_cancelled_commit_waits_unseen_and_then_succeeds, async |lab| {
    let mut one = two_phase_primary(&lab).await;
    let commits = commit_in_every_way(&one).await;
    one.sql(CANCEL).await;
    tokio::time::sleep(SIGNAL_DELAY).await;
    assert_eq!((one.session().await.get::<i64>(WAITING).await, one.count("t").await), (5, 0));
    one.set_names(Names::Alone).await;
    for commit in commits {
        commit.await.unwrap().expect("no error for a commit that succeeded");
    }
    assert_eq!(one.count("t").await, 3);
});

each_major!(a_terminated_session_ends_only_after_its_commit, async |lab| {
    let mut one = two_phase_primary(&lab).await;
    let commits = commit_in_every_way(&one).await;
    one.sql(TERMINATE).await;
    tokio::time::sleep(SIGNAL_DELAY).await;
    let session = one.session().await;
    assert_eq!((session.get::<i64>(WAITING).await, one.count("t").await), (5, 0));
    let clients: Vec<i32> =
        session.get("SELECT array_agg(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'").await;
    one.set_names(Names::Alone).await;
    for commit in commits {
        let error = commit.await.unwrap().err();
        assert_ne!(error.as_ref().and_then(|it| it.as_db_error()).map(DbError::severity), Some("ERROR"));
    }
    for client in clients {
        crate::common::wait_gone(client, TIMEOUT).await;
    }
    assert_eq!(one.count("t").await, 3);
});

each_major!(a_statement_timeout_stops_a_loop_after_the_commit_that_waits, async |lab| {
    const LOOP: &str =
        "DO $$ BEGIN FOR i IN 1..1000 LOOP INSERT INTO public.t VALUES (i); COMMIT; END LOOP; END $$";
    let mut one = PgMember::primary(&lab, 1).await;
    one.make_table().await;
    let looping = send(&one, &[LOOP]).await;
    one.wait_for_waiting_commit().await;
    tokio::time::sleep(2 * SIGNAL_DELAY).await;
    assert_eq!((looping.is_finished(), one.count("t").await), (false, 0));
    one.set_names(Names::Alone).await;
    assert_eq!(looping.await.unwrap().unwrap_err().code(), Some(&SqlState::QUERY_CANCELED));
    assert_eq!(one.count("t").await, 1);
});

each_major!(a_session_can_be_cancelled_after_any_end_of_a_transaction, async |lab| {
    let mut one = two_phase_primary(&lab).await;
    one.set_names(Names::Alone).await;
    one.make_table().await;
    let client = one.client().await;
    for (statement, succeeds) in [
        (INSERT, true),
        ("BEGIN; INSERT INTO public.t VALUES (1); PREPARE TRANSACTION 'a'", true),
        ("COMMIT PREPARED 'a'", true),
        ("COMMIT PREPARED 'unknown'", false),
        ("BEGIN; CREATE TEMP TABLE own (x int); PREPARE TRANSACTION 'refused'", false),
    ] {
        assert_eq!(client.batch_execute(statement).await.is_ok(), succeeds, "{statement}");
        let cancelled = client.batch_execute("SELECT pg_cancel_backend(pg_backend_pid()), pg_sleep(5)").await;
        assert_eq!(cancelled.unwrap_err().code(), Some(&SqlState::QUERY_CANCELED), "after {statement}");
    }
});

each_major!(a_fast_stop_waits_for_a_commit_and_is_clean_once_a_standby_has_it, async |lab| {
    let (mut one, two) = PgMember::pair(&lab).await;
    one.set_names(any_of(&[&two])).await;
    one.make_table().await;
    one.commit(INSERT).await;
    let receiver = two.process("walreceiver").await;
    crate::common::send_signal(receiver, rustix::process::Signal::STOP);
    let waiting = one.waiting_commit().await;
    one.request_stop(ShutdownMode::Fast);
    assert!(!one.ends_within(SIGNAL_DELAY).await && !waiting.is_finished());
    crate::common::send_signal(receiver, rustix::process::Signal::CONT);
    assert!(one.ends_within(TIMEOUT).await && one.control().await.state.is_clean());
});

each_major!(repeated_proofs_leave_one_waiting_probe, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    for _ in 0..3 {
        prove_commits_wait(&one.layout, &session, TIMEOUT).await.unwrap();
    }
    assert_eq!(session.get::<i64>(WAITING).await, 1);
});

each_major!(the_guard_asks_for_no_restart_and_leaves_no_trace_in_the_data, async |lab| {
    const LOADED: &str = "SELECT current_setting('shared_preload_libraries')";
    let mut one = PgMember::primary(&lab, 1).await;
    for libraries in [&["auto_explain"][..], &[]] {
        one.configure(user_parameters(
            &[("shared_buffers", "16MB"), ("max_worker_processes", "4")],
            libraries,
        ))
        .await;
        assert_eq!(
            pending_restart(&one.session().await).await.unwrap(),
            ["shared_preload_libraries".to_owned()].into()
        );
        one.stop(ShutdownMode::Fast).await;
        one.start_primary().await;
        one.reload_protocol().await;
        assert!(pending_restart(&one.session().await).await.unwrap().is_empty());
        let loaded: String = one.session().await.get(LOADED).await;
        assert_eq!(
            loaded.split(',').collect::<Vec<_>>(),
            [&[lab.commit_guard().to_str().unwrap()], libraries].concat()
        );
    }
    // Before version 17, ALTER SYSTEM works, and rewrites a file of the data directory.
    let _ = one.session().await.batch("alter", "ALTER SYSTEM SET work_mem = '5MB'").await;
    for file in ["postgresql.conf", "postgresql.auto.conf"] {
        let text = std::fs::read_to_string(one.layout.data().join(file)).unwrap();
        assert!(!text.contains("shared_preload_libraries") && !text.contains("include"), "{text}");
    }
});

each_major!(s10_a_subscription_waits_from_its_first_row_unless_it_is_local, async |lab| {
    const WORKER_WAITS: &str =
        "SELECT EXISTS (SELECT FROM pg_stat_activity JOIN pg_stat_subscription USING (pid)
                                                WHERE wait_event = 'SyncRep')";
    let mut publisher = PgMember::new(&lab, 2);
    let mut one = two_phase_primary(&lab).await;
    publisher.settings.user = one.settings.user.clone().with_decoding();
    (publisher.settings.protocol.wal_level, publisher.settings.protocol.names) =
        (WalLevel::Logical, Names::Alone);
    publisher.initialize().await;
    publisher.make_table().await;
    publisher.sql(&format!("{INSERT}; CREATE PUBLICATION feed FOR TABLE public.t")).await;
    one.make_table().await;
    let (socket, port) = (publisher.layout.socket_directory().display(), publisher.layout.port());
    let source = format!("CONNECTION 'host={socket} port={port} user=postgres' PUBLICATION feed");
    one.sql(&format!("CREATE SUBSCRIPTION copy {source} WITH (two_phase)")).await;
    let session = one.session().await;
    let wait_for = async |query| wait_until(query, async || session.get::<bool>(query).await).await;

    wait_for(WORKER_WAITS).await;
    assert_eq!(one.count("t").await, 0);
    one.set_names(Names::Alone).await;
    wait_for("SELECT subtwophasestate = 'e' FROM pg_subscription").await;
    publisher.sql(&format!("BEGIN; {INSERT}; PREPARE TRANSACTION 'a'")).await;
    wait_for("SELECT count(*) = 1 FROM pg_prepared_xacts").await;

    // No hook protects a worker's COMMIT PREPARED, and its successor would confirm it.
    one.set_names(Names::Placeholder).await;
    publisher.sql("COMMIT PREPARED 'a'").await;
    wait_for(WORKER_WAITS).await;
    one.sql(TERMINATE).await;
    tokio::time::sleep(SIGNAL_DELAY).await;
    assert!(session.get::<bool>(WORKER_WAITS).await);
    one.set_names(Names::Alone).await;

    one.sql("ALTER SUBSCRIPTION copy SET (synchronous_commit = local)").await;
    one.set_names(Names::Placeholder).await;
    publisher.sql(INSERT).await;
    wait_for("SELECT count(*) = 3 FROM public.t").await;
});
