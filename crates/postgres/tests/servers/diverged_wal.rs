//! Tests that diverged WAL is copied aside before a rewind discards it, and that the copy stays readable.

use std::os::unix::fs::FileExt as _;

use ha::{Lsn, Position, Timeline};
use postgres::command::program::PgProgram;
use postgres::command::rewind::Rewound;
use postgres::wal::diverged_wal::summary::{Doubt, Summary};
use postgres::wal::diverged_wal::{self, KeptContents, KeptDirectory, Manifest};
use postgres::wal::timeline_history::History;

use crate::common::{PgMember, TIMEOUT, each_major, user_parameters};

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
    assert_eq!(Summary::of(&lab.binaries, &kept).await.commits, 1);
    diverged_wal::discard(&one.layout, &kept).await.unwrap();
    assert!(diverged_wal::list_kept(&one.layout).await.unwrap().is_empty());
});

/// Runs `statements`, and keeps their WAL as if it had diverged. Also returns where that WAL begins and ends.
async fn diverge(member: &PgMember, statements: &str) -> (KeptDirectory, Lsn, Lsn) {
    // A commit flushes all that was written before it.
    member.commit("SET synchronous_commit = local; INSERT INTO public.t VALUES (0)").await;
    let fork = Position { timeline: Timeline(1), lsn: member.flushed().await };
    member.commit(&format!("SET synchronous_commit = local; {statements}")).await;
    let (end, segment) = (member.flushed().await, member.control().await.segment);
    let kept = diverged_wal::keep_aside(&member.layout, segment, Some(fork), diverged_wal::LIMIT).await;
    (kept.unwrap().unwrap(), fork.lsn, end)
}

each_major!(diverged_wal_is_harmless_only_if_it_reads_whole_without_a_commit, async |lab| {
    let mut one = PgMember::new(&lab, 1);
    // An automatic ANALYZE would commit.
    let quiet = [("max_prepared_transactions", "2"), ("autovacuum", "off")];
    one.settings.user = user_parameters(&quiet, &[]);
    one.initialize().await;
    one.commit("SET synchronous_commit = local; CREATE TABLE public.t (x int)").await;
    let size = one.control().await.segment;
    let read = async |kept: &KeptDirectory| Summary::of(&lab.binaries, kept).await;
    let path = |kept: &KeptDirectory, at| kept.path.join(size.file_name(Timeline(1), Lsn(at)));
    let open = |kept: &KeptDirectory, at| {
        std::fs::File::options().read(true).write(true).open(path(kept, at)).unwrap()
    };
    let flip = |kept: &KeptDirectory, at: u64| {
        let (file, mut byte) = (open(kept, at), [0]);
        file.read_exact_at(&mut byte, at % size.bytes()).unwrap();
        file.write_all_at(&[!byte[0]], at % size.bytes()).unwrap();
    };

    let (kept, fork, end) = diverge(&one, "INSERT INTO public.t SELECT generate_series(1, 500)").await;
    let found = read(&kept).await;
    assert!(found.commits == 1 && found.last_commit.is_some() && found.doubt.is_none(), "{found:?}");
    let last_page = (end.0 - 1) / 8192 * 8192;
    for at in [fork.0, fork.0 + 9000, last_page, last_page + 9].into_iter().chain(end.0 - 48..end.0) {
        flip(&kept, at);
        assert!(!read(&kept).await.is_harmless(), "damage at {} hides the commit before {end}", Lsn(at));
        flip(&kept, at);
    }

    let (kept, ..) = diverge(&one, "BEGIN; INSERT INTO public.t VALUES (1); PREPARE TRANSACTION 'a'").await;
    let found = read(&kept).await;
    assert!(found.two_phase_records == 1 && found.commits == 0 && !found.is_harmless(), "{found:?}");

    let unfinished = "BEGIN; INSERT INTO public.t SELECT generate_series(1, 500); ROLLBACK; SELECT pg_switch_wal(); \
        SELECT pg_logical_emit_message(false, 'long', repeat('x', 100000)); SELECT pg_switch_wal()";
    let (kept, fork, _) = diverge(&one, unfinished).await;
    let found = read(&kept).await;
    assert!(found.is_harmless(), "{found:?}");

    let KeptContents::Log(manifest) = &kept.contents else { panic!("{kept:?}") };
    let changed = |change: fn(&mut Manifest)| {
        let mut manifest = manifest.clone();
        change(&mut manifest);
        KeptContents::Log(manifest)
    };
    for contents in [
        changed(|it| it.fork = None),
        changed(|it| it.fork.as_mut().unwrap().lsn.0 += 8),
        changed(|it| it.left_out.extend(it.files.pop())),
        changed(|it| it.files[1].name.replace_range(..8, "00000002")),
        KeptContents::Replaced,
        KeptContents::Unknown { why: String::new() },
    ] {
        let unknown = KeptDirectory { contents, ..kept.clone() };
        assert!(!read(&unknown).await.is_harmless(), "{unknown:?}");
    }

    // A crash has cut the long record off.
    let second = size.start(fork).0 + size.bytes();
    let kept = KeptDirectory { contents: changed(|it| it.files.truncate(2)), ..kept.clone() };
    open(&kept, second).write_all_at(&vec![0; 100_000], 4 * 8192).unwrap();
    let found = read(&kept).await;
    assert!(found.is_harmless(), "{found:?}");
    std::fs::remove_file(path(&kept, second)).unwrap();
    assert!(matches!(read(&kept).await.doubt, Some(Doubt::File(_))));
});
