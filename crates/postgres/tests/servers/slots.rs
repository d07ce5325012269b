//! Tests that slots retain WAL only up to a limit, and that an unused slot can be kept from blocking VACUUM.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ha::{Incarnation, Timeline};
use postgres::Session;
use postgres::files::volume::wal_bytes;
use postgres::replication::slots::{Slot, drop_lost_slots, ensure_slots, slots};
use postgres::server::replication_connection::{ReplicationConnectionError, release_xmin};
use postgres::settings::{UserParameters, WalRetention};

use crate::common::{PgMember, ShutdownMode, TIMEOUT, TestQueries, each_major, user_parameters, wait_until};

const MIB: u64 = 1 << 20;

async fn slot_of(session: &Session, member: Incarnation) -> Slot {
    let all = slots(session).await.unwrap();
    all.into_iter().find(|slot| slot.member == member).unwrap_or_else(|| panic!("{member} has no slot"))
}

/// The `xmin` of the member's slot. VACUUM keeps rows that were deleted by this or a later transaction.
async fn xmin_of(session: &Session, member: &PgMember) -> String {
    let query = "SELECT xmin::text FROM pg_replication_slots WHERE slot_name = $1::text::name";
    let name = ha::types::application_name(member.incarnation);
    session.value("read an xmin", query, &[&name]).await.unwrap()
}

fn small_server_with(extra: &[(&str, &str)]) -> UserParameters {
    user_parameters(&[&[("shared_buffers", "16MB"), ("max_worker_processes", "4")], extra].concat(), &[])
}

async fn switch_over(one: &mut PgMember, two: &mut PgMember) {
    one.stop(ShutdownMode::Fast).await;
    two.seal().await;
    two.promote(Timeline(2)).await;
    two.admit(one.incarnation).await;
    one.start_standby(Some(two.upstream())).await;
    one.wait_streaming().await;
}

each_major!(wal_stays_within_its_limit_while_a_standby_is_away, async |lab| {
    const VOLUME: u64 = 640 * MIB;
    let mut one = PgMember::primary(&lab, 1).await;
    let retention = WalRetention::of_volume(VOLUME, VOLUME, one.control().await.segment);
    one.configure(small_server_with(&[]).with_retention(retention)).await;
    let session = one.session().await;
    assert_eq!(postgres::settings::parameters::pending_restart(&session).await.unwrap(), BTreeSet::new());

    let away = Incarnation(0x9);
    one.admit(away).await;
    let before = slot_of(&session, away).await;
    let mut most = 0;
    for _ in 0..40 {
        let write = "SELECT pg_logical_emit_message(false, 'x', repeat('x', 16000000))::text";
        session.rows("write", write, &[]).await.unwrap();
        most = most.max(wal_bytes(&one.layout).unwrap());
    }
    println!("{} MiB of WAL at the most", most / MIB);
    // Only checkpoints remove WAL, and the test does not wait for them. So the WAL may exceed the retention
    // limit by what is written between two checkpoints. Half the volume leaves room for that.
    assert!(most < VOLUME / 2, "{} MiB", most / MIB);

    session.sql("CHECKPOINT").await;
    assert!(slot_of(&session, away).await.is_lost());
    assert_eq!(ensure_slots(&session, &[away].into()).await.unwrap(), [away].into(), "it is of no use");
    let anew = slot_of(&session, away).await;
    assert!(!anew.is_lost() && anew.restart > before.restart, "{anew:?}");
    assert_eq!(drop_lost_slots(&session).await.unwrap(), BTreeSet::new(), "a good one stays");
});

each_major!(
    p28_a_slot_that_nobody_uses_holds_back_vacuum_after_a_switchover_until_it_is_released,
    async |lab| {
        let mut one = PgMember::primary(&lab, 1).await;
        one.make_table().await;
        let mut two = PgMember::standby_of(&mut one, 2).await;
        let mut three = PgMember::standby_of(&mut one, 3).await;
        for member in [&mut one, &mut two, &mut three] {
            member.configure(small_server_with(&[("hot_standby_feedback", "on")])).await;
        }
        let has_xmin = async |member: &PgMember, of: &PgMember| {
            let session = member.session().await;
            wait_until("the slot has an xmin", async || slot_of(&session, of.incarnation).await.has_xmin)
                .await;
        };
        has_xmin(&one, &three).await;
        let refused = release_xmin(&one.layout, three.incarnation, TIMEOUT).await;
        assert!(matches!(refused, Err(ReplicationConnectionError::Refused(_))), "in use: {refused:?}");

        // Stop `three` and switch over. On `one`, the slot for `three` is then unused but keeps its `xmin`.
        three.stop(ShutdownMode::Fast).await;
        switch_over(&mut one, &mut two).await;

        let session = two.session().await;
        let fill = "INSERT INTO public.t SELECT generate_series(1, 1000)";
        session.sql(fill).await;
        session.sql("DELETE FROM public.t").await;
        has_xmin(&two, &one).await;
        let former = one.session().await;
        let handed_on = xmin_of(&session, &one).await;
        assert_eq!(handed_on, xmin_of(&former, &three).await, "what holds back VACUUM is not this slot");
        // VACUUM truncates an emptied table, unless an `xmin` still protects its rows.
        let size = async || {
            session.sql("VACUUM public.t").await;
            session.get::<i64>("SELECT pg_relation_size('public.t')").await
        };
        assert_ne!(size().await, 0);

        for unused in [two.incarnation, three.incarnation] {
            let before = slot_of(&former, unused).await;
            assert!(before.has_xmin && !before.active, "{before:?}");
            release_xmin(&one.layout, unused, TIMEOUT).await.unwrap();
            assert_eq!(
                slot_of(&former, unused).await,
                Slot { has_xmin: false, ..before },
                "it keeps its WAL"
            );
        }
        let start = Instant::now();
        while size().await != 0 {
            assert!(start.elapsed() < TIMEOUT, "VACUUM removes nothing");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
);

each_major!(nobody_makes_a_logical_slot_unless_a_plugin_is_allowed, async |lab| {
    const MAKE: &str = "SELECT slot_name::text FROM pg_create_logical_replication_slot('x', 'pgoutput')";
    const LOGICAL: &str = "SELECT count(*) FROM pg_replication_slots \
                            WHERE slot_type = 'logical' AND invalidation_reason IS NULL";
    let (mut one, mut two) = PgMember::pair(&lab).await;
    one.session().await.rows("decode", MAKE, &[]).await.expect_err("a failover would lose it");
    if !postgres::settings::version_differences::decodes_at_level_replica(lab.binaries.major()) {
        return;
    }
    for member in [&mut one, &mut two] {
        member.configure(small_server_with(&[("output_plugin_libraries", "pgoutput")])).await;
    }
    one.session().await.rows("decode", MAKE, &[]).await.unwrap();

    // After a switchover, neither server has a valid logical slot, so the user has to create it again.
    switch_over(&mut one, &mut two).await;
    for member in [&one, &two] {
        let session = member.session().await;
        wait_until("the logical slot is gone", async || session.get::<i64>(LOGICAL).await == 0).await;
    }
});
