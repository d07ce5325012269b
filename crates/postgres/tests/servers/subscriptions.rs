//! Tests how failing subscriptions are found.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use ha::{Instant, Names};
use postgres::replication::subscription_failures::SubscriptionFailure::{
    ApplyErrors, DisabledByError, NotReceiving, SyncErrors,
};
use postgres::replication::subscription_failures::{SubscriptionHistory, sample_subscriptions};
use postgres::settings::WalLevel;

use crate::common::{INSERT, PgMember, TestQueries, each_major, wait_until};

each_major!(each_kind_of_failure_is_found_and_ends_with_its_cure, async |lab| {
    const REFUSE_ROWS: &str = "ALTER TABLE public.t ADD CONSTRAINT refuses CHECK (x <> 1) NOT VALID";
    const ACCEPT_ROWS: &str = "ALTER TABLE public.t DROP CONSTRAINT refuses";
    let (mut one, mut publisher) = (PgMember::new(&lab, 1), PgMember::new(&lab, 2));
    publisher.settings.user = publisher.settings.user.clone().with_decoding();
    publisher.settings.protocol.wal_level = WalLevel::Logical;
    for member in [&mut one, &mut publisher] {
        member.settings.protocol.names = Names::Alone;
        member.initialize().await;
        member.make_table().await;
    }
    publisher.sql(&format!("{INSERT}; CREATE PUBLICATION feed FOR TABLE public.t")).await;
    let (socket, port) = (publisher.layout.socket_directory().display(), publisher.layout.port());
    let source = format!("host={socket} port={port} user=postgres");
    let session = one.session().await;

    // Two samples are a minute apart for the history, so that two with a symptom make a failure.
    let (history, now) = (RefCell::new(SubscriptionHistory::default()), Cell::new(Instant::default()));
    let expect = async |expected| {
        wait_until(&format!("the failure is {expected:?}"), async || {
            // A failed copy of a table is retried about once a second.
            tokio::time::sleep(Duration::from_millis(1500)).await;
            let samples = sample_subscriptions(&session).await.unwrap();
            now.set(now.get().after(Duration::from_mins(1)));
            let failing = history.borrow_mut().observe(1, samples, now.get());
            assert!(failing.iter().all(|(it, _)| it.name == "copy" && it.database == "postgres"));
            failing.first().map(|(_, failure)| *failure) == expected
        })
        .await;
    };

    session.sql(REFUSE_ROWS).await;
    session.sql(&format!("CREATE SUBSCRIPTION copy CONNECTION '{source}' PUBLICATION feed")).await;
    expect(Some(SyncErrors)).await;
    session.sql(ACCEPT_ROWS).await;
    let is_copied = "SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel";
    wait_until("the table is copied", async || session.get::<bool>(is_copied).await).await;
    expect(None).await;

    session.sql(REFUSE_ROWS).await;
    publisher.sql(INSERT).await;
    expect(Some(ApplyErrors)).await;
    session.sql("ALTER SUBSCRIPTION copy SET (disable_on_error = true)").await;
    expect(Some(DisabledByError)).await;
    session.sql(&format!("{ACCEPT_ROWS}; ALTER SUBSCRIPTION copy ENABLE")).await;
    wait_until("the row is applied", async || one.count("t").await == 2).await;
    expect(None).await;

    session.sql("ALTER SUBSCRIPTION copy SET (disable_on_error = false)").await;
    session.sql(&format!("ALTER SUBSCRIPTION copy CONNECTION '{source} dbname=missing'")).await;
    expect(Some(NotReceiving)).await;
    session.sql("ALTER SUBSCRIPTION copy DISABLE").await;
    expect(None).await;
});
