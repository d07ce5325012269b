//! Tests that servers keep the WAL that a returning member needs, to be rewound or to stream (P11, P22).

use std::collections::BTreeSet;

use ha::{Lsn, Timeline};
use postgres::command::rewind::{Rewound, find_missing_start, finish_recovery};
use postgres::replication::slots::{
    advance_slot, drop_slots_except, ensure_slots, keep_slot_within_limit, slots,
};
use postgres::server::remove_stale_files;
use postgres::settings::ArchiveMode;

use crate::common::{COPY_TIMEOUT, PgMember, each_major, wait_until};

const FILL_SEGMENTS: &str = "\
SELECT pg_logical_emit_message(true, 'test', ''), pg_switch_wal() FROM generate_series(1, 3)";

async fn start_of_only_slot(member: &PgMember) -> Lsn {
    slots(&member.session().await).await.unwrap()[0].restart.unwrap()
}

each_major!(p22_a_standbys_slots_keep_its_redo_point_within_their_limit, async |lab| {
    let (one, mut two) = PgMember::pair(&lab).await;
    let session = two.session().await;
    ensure_slots(&session, &BTreeSet::from([one.incarnation])).await.unwrap();
    one.checkpoint().await;
    one.sql(FILL_SEGMENTS).await;
    let flushed = one.flushed().await;
    two.wait_replayed(flushed).await;
    two.checkpoint().await;
    advance_slot(&session, one.incarnation, flushed).await.unwrap();
    let start_with = async |server: &PgMember, limit: &str| {
        server.override_setting(&format!("max_slot_wal_keep_size = '{limit}'")).await;
        keep_slot_within_limit(&server.session().await, one.incarnation, flushed).await.unwrap();
        start_of_only_slot(server).await
    };
    let end = two.seal().await.lsn;
    for limit in ["-1", "1TB"] {
        assert_eq!(start_with(&two, limit).await, one.control().await.redo, "{limit}");
    }
    assert_eq!(start_with(&two, "8MB").await, Lsn(end.0 - (7 << 20)));

    // A checkpoint under a low limit would invalidate the slot before the test has advanced it.
    start_with(&two, "-1").await;
    two.promote(Timeline(2)).await;
    two.checkpoint().await;
    two.sql(FILL_SEGMENTS).await;
    assert_eq!(start_with(&two, "1MB").await, flushed, "the WAL that the member lacks stays");
});

each_major!(p22_the_recovery_before_a_rewind_removes_no_wal, async |lab| {
    let (mut one, mut two) = PgMember::pair(&lab).await;
    one.override_setting("wal_keep_size = 0").await;
    one.make_table().await;
    one.sql(FILL_SEGMENTS).await;
    two.wait_replayed(one.flushed().await).await;
    two.seal().await;
    // The standby's slot would keep the WAL from where it was last saved.
    let session = one.session().await;
    wait_until("the slot is dropped", async || {
        drop_slots_except(&session, &BTreeSet::new()).await.unwrap().in_use.is_empty()
    })
    .await;
    one.sql("INSERT INTO public.t VALUES (1)").await;
    one.kill().await;
    let redo = one.control().await.redo;
    two.promote(Timeline(2)).await;
    two.checkpoint().await;
    two.admit(one.incarnation).await;

    remove_stale_files(&one.layout).unwrap();
    finish_recovery(&lab.binaries, &one.layout, COPY_TIMEOUT).await.unwrap();
    let found = one.rewind_to(&two).await.unwrap();
    assert!(matches!(found, Rewound::From { .. }), "{found:?}");

    let size = one.control().await.segment;
    let first = one.layout.wal().join(size.file_name(Timeline(1), redo));
    let aside = lab.path().join("aside");
    std::fs::rename(&first, &aside).unwrap();
    assert_eq!(find_missing_start(&one.layout, size).await.unwrap(), Some(redo));
    std::fs::rename(&aside, &first).unwrap();
    assert_eq!(find_missing_start(&one.layout, size).await.unwrap(), None);
    one.start_standby(Some(two.upstream())).await;
    one.wait_replayed(two.flushed().await).await;
    assert_eq!(one.count("t").await, 0);
});

each_major!(p11_a_standby_follows_several_promotions_within_one_segment, async |lab| {
    let (mut one, mut two) = PgMember::pair(&lab).await;
    one.make_table().await;
    two.seal().await;
    let fork = one.flushed().await;
    one.settings.protocol.archive = ArchiveMode::Command("true".to_owned());
    for timeline in (2..=4).map(Timeline) {
        one.sql("INSERT INTO public.t VALUES (1)").await;
        one.checkpoint().await;
        one.kill().await;
        one.start_standby(None).await;
        one.promote(timeline).await;
    }
    // Timeline 2 is left as `.partial`. Timeline 3 has no file at all, as on a member that came from a backup.
    let third = one.layout.wal().join(one.control().await.segment.file_name(Timeline(3), fork));
    std::fs::remove_file(third.with_extension("partial")).unwrap();
    two.follow(&one).await;
    two.wait_for_log("has already been removed").await;
    one.supply_fork_segments(Timeline(4)).await;
    two.wait_replayed(one.flushed().await).await;
    assert_eq!(two.count("t").await, 3);
});
