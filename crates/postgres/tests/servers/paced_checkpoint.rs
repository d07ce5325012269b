//! Tests that a spread checkpoint can be paced by signals, and that giving it up leaves nothing behind.

use std::sync::Arc;

use postgres::command::stall::Sample;
use postgres::server::checkpoint::{CheckpointError, checkpoint, has_much_to_write, paced_checkpoint};
use rustix::process::Signal;

use crate::common::{
    COPY_TIMEOUT, PATIENCE, PgLab, PgMember, TIMEOUT, each_major, send_signal, user_parameters, wait_until,
};

/// A primary with 5000 dirty pages. Left alone, a spread checkpoint would need 500 s for them.
async fn dirty_primary(lab: &Arc<PgLab>) -> PgMember {
    let mut one = PgMember::new(lab, 1);
    let parameters = [("shared_buffers", "64MB"), ("checkpoint_timeout", "1d"), ("max_wal_size", "10GB")];
    one.settings.user = user_parameters(&parameters, &[]);
    one.initialize().await;
    assert!(!has_much_to_write(&one.layout).await.unwrap(), "a small database");
    one.sql("CREATE TABLE public.t (x text); INSERT INTO public.t SELECT repeat('x', 1000) FROM generate_series(1, 35000)")
        .await;
    assert!(has_much_to_write(&one.layout).await.unwrap());
    one
}

async fn backends_in_a_backup(member: &PgMember) -> i64 {
    const QUERY: &str = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'SELECT pg_backup_start%'";
    member.session().await.value("count the backends", QUERY, &[]).await.unwrap()
}

each_major!(a_paced_checkpoint_is_a_spread_one_that_ends_long_before_its_schedule, async |lab| {
    let one = dirty_primary(&lab).await;
    paced_checkpoint(&one.layout, || Sample::fixed(COPY_TIMEOUT)).await.unwrap();
    assert!(!has_much_to_write(&one.layout).await.unwrap());
    wait_until("the backend's end", async || backends_in_a_backup(&one).await == 0).await;
    let log = one.log();
    assert!(log.contains("checkpoint starting: force wait") && !log.contains("aborting backup"), "{log}");
    assert!(!one.layout.state_directory().join("flush-probe").exists());
});

each_major!(a_paced_checkpoint_that_is_given_up_leaves_no_backend_and_delays_no_checkpoint, async |lab| {
    let one = dirty_primary(&lab).await;
    let checkpointer = one.process("checkpointer").await;
    send_signal(checkpointer, Signal::STOP);
    let has_begun = std::cell::Cell::new(false);
    let sample = || if has_begun.get() { Sample::fixed(PATIENCE) } else { Sample::unknown() };
    let (frozen, ()) = tokio::join!(paced_checkpoint(&one.layout, sample), async {
        wait_until("the request", async || backends_in_a_backup(&one).await == 1).await;
        has_begun.set(true);
    });
    assert!(matches!(frozen, Err(CheckpointError::Stalled(_))), "{frozen:?}");
    wait_until("the backend's end", async || backends_in_a_backup(&one).await == 0).await;

    send_signal(checkpointer, Signal::CONT);
    one.wait_for_log("checkpoint starting: force wait").await;
    checkpoint(&one.layout, || Sample::fixed(TIMEOUT)).await.unwrap();
    assert!(!has_much_to_write(&one.layout).await.unwrap());
});
