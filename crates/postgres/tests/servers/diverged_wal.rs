//! Tests that diverged WAL is copied aside before a rewind discards it, and that the copy stays readable.

use ha::{Lsn, Position, Timeline};
use postgres::command::rewind::Rewound;
use postgres::diverged_wal::{self, KeptContents};
use postgres::program::PgProgram;
use postgres::timeline_history::History;

use crate::common::{PgMember, TIMEOUT, each_major};

each_major!(the_diverged_log_survives_the_rewind, async |lab| {
    let (mut one, mut two) = PgMember::synchronous_pair(&lab).await;
    one.commit("CREATE TABLE public.t AS SELECT 1 AS x").await;
    let end = two.seal().await;
    // Write several segments of WAL that no standby acknowledges.
    let emit =
        "SELECT pg_logical_emit_message(false, 'lost', repeat('x', 1000000)) FROM generate_series(1, 20)";
    let session = one.session().await;
    session.rows("diverge", emit, &[]).await.unwrap();
    session.rows("diverge", "SELECT pg_logical_emit_message(true, 'lost', 'last')", &[]).await.unwrap();
    let written = one.flushed().await;
    drop(session);
    one.kill().await;

    two.promote(Timeline(2)).await;
    two.checkpoint().await;
    two.admit(one.incarnation).await;
    let leader = History::load(&two.layout.wal(), Timeline(2)).unwrap().unwrap();
    let fork = Position { timeline: Timeline(1), lsn: leader.fork_of(Timeline(1)).unwrap() };
    assert_eq!(fork.lsn, end.lsn);

    let segment = one.control().await.segment;
    let kept = diverged_wal::keep_aside(&one.layout, segment, Some(fork), diverged_wal::LIMIT)
        .await
        .unwrap()
        .expect("it has diverged");
    let KeptContents::Log(manifest) = &kept.contents else { panic!("{kept:?}") };
    assert!(manifest.is_complete() && manifest.files.len() >= 2, "{manifest:?}");

    one.settings.write(&one.layout).await.unwrap();
    postgres::server::remove_stale_files(&one.layout).unwrap();
    let found = one.rewind_to(&two).await.unwrap();
    assert_eq!(found, Rewound::From { diverged: Some((fork.timeline, fork.lsn)) });
    one.start_standby(Some(two.upstream())).await;
    one.wait_replayed(two.flushed().await).await;

    assert_eq!(diverged_wal::list_kept(&one.layout).await.unwrap(), std::slice::from_ref(&kept));
    let mut last = Lsn(0);
    let program = PgProgram::new(lab.binaries.program("pg_waldump"))
        .option("--path", &kept.path)
        .option("--timeline", "1")
        .option("--start", fork.lsn.to_string());
    let read = program.run_any(TIMEOUT, |_| {}).await.unwrap();
    let text = String::from_utf8_lossy(&read.stdout);
    for line in text.lines() {
        if let Some((lsn, _)) = line.split_once("lsn: ").and_then(|(_, rest)| rest.split_once(',')) {
            last = lsn.parse().unwrap();
        }
    }
    assert!(last >= Lsn(written.0 - 512) && last < written, "{last}, written up to {written}");
    assert!(text.matches("lost").count() >= 21 || text.lines().count() > 20, "{}", text.len());
    std::fs::remove_dir_all(&kept.path).unwrap();
    assert!(diverged_wal::list_kept(&one.layout).await.unwrap().is_empty());
});
