//! The WAL that a rewind discards is kept aside and stays readable.

use std::time::Duration;

use crate::common::{BOUND, Member, any_of, run};
use ha::{Lsn, Position, Timeline};
use postgres::command::rewind::{self, Rewound};
use postgres::diverged_wal::{self, KeptContents};
use postgres::program::Program;
use postgres::promote;
use postgres::timeline_history::History;

#[test]
fn the_diverged_log_survives_the_rewind() {
    run(module_path!(), "the_diverged_log_survives_the_rewind", |lab| {
        Box::pin(async move {
            let mut one = Member::primary(&lab, 1).await;
            let mut two = Member::standby_of(&mut one, 2).await;
            one.set_names(any_of(&[&two])).await;
            one.client().await.batch_execute("CREATE TABLE public.t AS SELECT 1 AS x").await.unwrap();
            let end = two.seal().await;
            // Write several segments of WAL that no standby acknowledges.
            let emit = "SELECT pg_logical_emit_message(false, 'lost', repeat('x', 1000000)) FROM generate_series(1, 20)";
            let session = one.session().await;
            session.rows("diverge", emit, &[]).await.unwrap();
            session
                .rows("diverge", "SELECT pg_logical_emit_message(true, 'lost', 'last')", &[])
                .await
                .unwrap();
            let written = one.flushed().await;
            drop(session);
            one.kill().await;

            let session = two.session().await;
            promote::promote(&session, Timeline(2), BOUND).await.unwrap();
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
            let bound = Duration::from_secs(120);
            let upstream = two.upstream();
            let found = rewind::rewind(&lab.binaries, &one.layout, &upstream, one.incarnation, bound, |_| {})
                .await
                .unwrap();
            assert_eq!(found, Rewound::From { diverged: Some((fork.timeline, fork.lsn)) });
            one.start_standby(Some(two.upstream())).await;
            one.wait_replayed(two.flushed().await).await;

            // The copy is listed, and every lost record can be read from it.
            assert_eq!(diverged_wal::list_kept(&one.layout).await.unwrap(), std::slice::from_ref(&kept));
            let mut last = Lsn(0);
            let program = Program::new(lab.binaries.program("pg_waldump"))
                .option("--path", &kept.path)
                .option("--timeline", "1")
                .option("--start", fork.lsn.to_string());
            let read = program.run_any(BOUND, |_| {}).await.unwrap();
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
        })
    });
}
