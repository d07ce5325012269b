//! Tests how logical slots are found, altered, halted and blocked.

use std::time::Duration;

use ha::{Epoch, Names};
use postgres::replication::logical_slots::consumers::end_slot_holders;
use postgres::replication::logical_slots::files::{needs_level_logical, remove_logical_slots};
use postgres::replication::logical_slots::lost::{block_lost_slots, store_names};
use postgres::replication::logical_slots::survey;
use postgres::replication::logical_slots::sync::make_failover_slot;
use postgres::replication::subscriptions::list_subscriptions;
use postgres::settings::parameters::lowered_synchronous_commit;
use postgres::settings::{SlotFailover, WalLevel};

use crate::common::{PgMember, ShutdownMode, TIMEOUT, TestQueries, each_major, wait_until};

const MAKE: &str = "SELECT pg_create_logical_replication_slot('a', 'test_decoding')";

each_major!(a_logical_slot_is_halted_and_blocked_once_lost, async |lab| {
    let mut one = PgMember::new(&lab, 1);
    one.settings.user = one.settings.user.clone().with_decoding();
    let protocol = &mut one.settings.protocol;
    (protocol.wal_level, protocol.names) = (WalLevel::Logical, Names::Alone);
    protocol.slot_failover =
        lab.binaries.slots_can_fail_over().then_some(SlotFailover { syncs: false, is_halted: true });
    one.initialize().await;
    let session = one.session().await;
    let look = async || survey(&session, &lab.binaries).await.unwrap();
    session.sql(MAKE).await;
    assert!(store_names(&session, &look().await, None).await.unwrap());
    assert!(!block_lost_slots(&session, &look().await, None).await.unwrap());

    if lab.binaries.slots_can_fail_over() {
        make_failover_slot(&one.layout, &session, "a", TIMEOUT).await.unwrap();
        let consumer = one.session().await;
        let end = async {
            wait_until("the consumer waits", async || look().await.inventory.slots[0].holder.is_some()).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
            end_slot_holders(&session, TIMEOUT).await.unwrap();
        };
        let read = consumer.batch("decode", "SELECT pg_logical_slot_get_changes('a', NULL, NULL)");
        tokio::join!(read, end).0.expect_err("decoding is halted");
    }

    let forced = Some(Epoch(2));
    block_lost_slots(&session, &look().await, forced).await.unwrap();
    assert!(look().await.inventory.blockers.contains("a"));
    session.batch("make the slot anew", MAKE).await.expect_err("the name is taken");
    assert!(!needs_level_logical(&one.layout).await.unwrap());

    // The next leader has neither the blocker nor room for it.
    session.sql("SELECT pg_drop_replication_slot('a')").await;
    session.sql("SELECT pg_create_physical_replication_slot('p' || n) FROM generate_series(1, 20) n").await;
    block_lost_slots(&session, &look().await, forced).await.unwrap();
    assert!(look().await.inventory.unblocked.contains("a"));
    session.sql("SELECT pg_drop_replication_slot('p1')").await;
    store_names(&session, &look().await, forced).await.unwrap();
    assert_eq!(look().await.inventory.blockers, ["a".to_owned()].into());

    session.sql("SELECT pg_drop_replication_slot('a')").await;
    session.sql(MAKE).await;
    store_names(&session, &look().await, forced).await.unwrap();
    assert!(!block_lost_slots(&session, &look().await, forced).await.unwrap(), "the new slot stays");

    one.stop(ShutdownMode::Fast).await;
    assert!(needs_level_logical(&one.layout).await.unwrap());
    remove_logical_slots(&one.layout).await.unwrap();
    one.settings.protocol.wal_level = WalLevel::Replica;
    one.start_primary().await;
});

each_major!(a_name_that_is_not_utf8_hides_no_slot_or_subscription, async |lab| {
    const SUBSCRIBE: &str = "CREATE SUBSCRIPTION s CONNECTION '' PUBLICATION p WITH (connect = false, synchronous_commit = local)";
    const RENAME: &str = r"DO $$ BEGIN
        EXECUTE format('ALTER DATABASE renamed RENAME TO %I', repeat(E'caf\xe9', 15));
    END $$";
    let mut one = PgMember::new(&lab, 1);
    one.settings.user = one.settings.user.clone().with_decoding();
    (one.settings.protocol.wal_level, one.settings.protocol.names) = (WalLevel::Logical, Names::Alone);
    one.initialize().await;
    one.sql("CREATE DATABASE bytes TEMPLATE template0 LOCALE 'C' ENCODING SQL_ASCII").await;
    one.sql("CREATE DATABASE renamed").await;
    for statement in [MAKE, SUBSCRIBE] {
        one.session_in("renamed").await.sql(statement).await;
    }
    one.session_in("bytes").await.sql(RENAME).await;

    let session = one.session().await;
    let slots = survey(&session, &lab.binaries).await.unwrap().inventory.slots;
    assert!(slots[0].database.starts_with(r"caf\xe9"), "{slots:?}");
    assert_eq!(list_subscriptions(&session).await.unwrap().len(), 1);
    assert_eq!(lowered_synchronous_commit(&session).await.unwrap().len(), 1);
});
