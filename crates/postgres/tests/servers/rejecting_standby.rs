//! Tests sealing and promoting a standby that accepts no connections. A standby is in this state if it
//! restarts while a transaction with more than 64 subtransactions is open (P29).

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use postgres::server::Observation;
use postgres::server::rejecting_standby::{PromotionRequest, find_end_of_files, has_walreceiver};
use postgres::server::subtransactions::find_overflowed;

use crate::common::{PgMember, ShutdownMode, TIMEOUT, each_major, wait_until};

async fn savepoints(on: &PgMember, count: usize) -> tokio_postgres::Client {
    let client = on.client().await;
    let mut script = "BEGIN;".to_owned();
    for number in 0..count {
        write!(script, "SAVEPOINT s{number}; INSERT INTO public.t VALUES ({number});").unwrap();
    }
    client.batch_execute(&script).await.unwrap();
    client
}

each_major!(p29_a_standby_that_answers_nobody_streams_tells_its_end_and_is_promoted, async |lab| {
    let (mut one, mut two) = PgMember::synchronous_pair(&lab).await;
    one.commit("CREATE TABLE public.t (x int)").await;
    let open = savepoints(&one, 70).await;
    let overflowed = find_overflowed(&one.session().await).await.unwrap();
    assert_eq!(overflowed.len(), 1, "{overflowed:?}");
    let other = one.client().await;
    other.batch_execute("INSERT INTO public.t VALUES (-1)").await.unwrap();
    other.batch_execute("CHECKPOINT").await.unwrap();
    two.wait_replayed(one.flushed().await).await;
    two.stop(ShutdownMode::Fast).await;

    two.try_start_standby_of(&one).await;
    wait_until("a walreceiver runs", async || has_walreceiver(&two.layout, "pg").await.unwrap()).await;
    assert!(matches!(two.observe().await, Observation::Starting { .. }), "{:?}", two.observe().await);
    two.stop(ShutdownMode::Immediate).await;

    // Restart `two` without an upstream, as after a seal. `two` never learns that the transaction has ended.
    let flushed = one.flushed().await;
    one.kill().await;
    drop(open);
    two.settings.protocol.upstream = None;
    two.try_start_standby().await;
    let control = two.control().await;
    let reader = two.reader().await;
    let end = find_end_of_files(&two.layout, &reader, &control, TIMEOUT).await.unwrap().expect("consistent");
    assert_eq!(end.lsn, flushed, "everything that was streamed");
    assert!(!has_walreceiver(&two.layout, "pg").await.unwrap());
    two.wait_for("silence", |seen| matches!(seen, Observation::Starting { .. })).await;

    let layout = two.layout.clone();
    let request = PromotionRequest::write(&layout).await.unwrap();
    let start = Instant::now();
    while !matches!(two.observe().await, Observation::Primary(_)) {
        assert!(start.elapsed() < TIMEOUT, "it is not promoted");
        request.signal().await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // The agent may repeat the signal after the promotion has begun. That must not recreate `promote`.
    request.signal().await.unwrap();
    assert!(!layout.data().join("promote").exists(), "the request outlives the promotion");
    assert_eq!(two.count("t").await, 1, "the open transaction's rows are not there");
});
