//! Tests changes of `synchronous_standby_names`. The agent treats a new value as effective only after it has
//! seen a commit wait for a standby (P4, P5, §4 step 7a).

use std::time::Duration;

use ha::Names;
use postgres::replication::standby_names::{NamesError, apply_standby_names, prove_commits_wait};
use postgres::replication::standbys;
use postgres::server::session::SqlError;
use rustix::process::Signal;

use crate::common::{INSERT, PgMember, TIMEOUT, TestQueries, any_of, each_major, send_signal};

each_major!(p05_a_value_that_show_displays_is_not_in_force_while_the_checkpointer_stalls, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    one.set_names(Names::Alone).await;
    let client = one.client().await;
    client.batch_execute("CREATE TABLE public.t (x int)").await.unwrap();
    let checkpointer = one.process("checkpointer").await;
    send_signal(checkpointer, Signal::STOP);
    one.settings.protocol.names = Names::Placeholder;
    let session = one.session().await;
    let short = Duration::from_millis(700);
    let result = apply_standby_names(&one.layout, &session, &one.settings, &Names::Alone, short).await;
    // The timeout may also expire in an SQL statement. Either error means that no commit was seen waiting.
    assert!(
        matches!(result, Err(NamesError::NotInForce { .. } | NamesError::Sql(SqlError::Timeout { .. }))),
        "{result:?}"
    );
    let shown: String = one.session().await.get("SHOW synchronous_standby_names").await;
    assert!(shown.contains("matriarch_nobody"), "{shown}");
    client.execute(INSERT, &[]).await.expect("acknowledged with nobody attached");

    send_signal(checkpointer, Signal::CONT);
    prove_commits_wait(&one.layout, &session, TIMEOUT).await.unwrap();
    let waits = tokio::time::timeout(Duration::from_millis(500), client.execute(INSERT, &[])).await;
    assert!(waits.is_err(), "a commit was acknowledged by nobody: {waits:?}");
});

each_major!(i7_real_names_follow_the_proof_and_release_the_right_commits, async |lab| {
    let (mut one, two) = PgMember::pair(&lab).await;
    one.set_names(Names::Alone).await;
    one.commit("CREATE TABLE public.t (x int)").await;
    one.set_names(any_of(&[&two])).await;
    let session = one.session().await;
    let ended = standbys::end_walsenders(&session).await.unwrap();
    assert_eq!(ended, 1);
    let client = one.client().await;
    tokio::time::timeout(TIMEOUT, client.execute(INSERT, &[])).await.expect("acknowledged").unwrap();
    // List only a standby that is not connected. If the new value is in effect, a commit must wait.
    let absent = PgMember::new(&lab, 9);
    one.set_names(any_of(&[&absent])).await;
    let waits = tokio::time::timeout(Duration::from_millis(500), client.execute(INSERT, &[])).await;
    assert!(waits.is_err(), "{waits:?}");
});

each_major!(p04_a_terminated_wait_is_no_success, async |lab| {
    let one = PgMember::primary_without_guard(&lab, 1).await;
    one.make_table().await;
    let client = one.client().await;
    let waiting = tokio::spawn(async move { client.execute(INSERT, &[]).await });
    let session = one.session().await;
    let end = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    while session.get::<i64>(end).await == 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(waiting.await.unwrap().is_err());
    assert_eq!(one.count("t").await, 1, "the commit stays local");
});
