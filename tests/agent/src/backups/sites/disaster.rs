//! A promoted site takes over, and the replaced one stops, saves its extra commits and follows.

use anyhow::{Result, ensure};
use ha::site::SiteRefusal;
use rustix::process::Signal;
use serde_json::json;

use super::fixture::{Sites, TestSite, execute};
use crate::test_cluster::postgres_binaries;

const NOTES: &str = "SELECT string_agg(note, ' ' ORDER BY note) FROM public.notes";

async fn note(site: &TestSite, text: &str) -> Result<()> {
    execute(
        site.leader(),
        &format!(
            "CREATE TABLE IF NOT EXISTS public.notes (note text); INSERT INTO public.notes VALUES ('{text}')"
        ),
    )
    .await
}

pub(super) async fn old_site_returns(sites: &Sites) -> Result<()> {
    let Sites { east, west, stores, writer } = sites;
    let store = &stores[0];
    writer.stop();
    sites.start().await?;
    note(east, "before").await?;
    west.expect(NOTES, "before").await?;
    east.wait_for_roles("a standby", "pg-0", Some("pg-1")).await?;

    // Both sites will have a timeline 2, and only east has its last commit.
    store.stop();
    east.leader().signal_postgres(Signal::KILL);
    east.wait_for_roles("a failover", "pg-1", Some("pg-0")).await?;
    note(east, "extra").await?;
    east.expect(NOTES, "before extra").await?;
    east.kill();
    store.resume().await?;
    west.promote().await?;
    let (old, new) = (east.record().unwrap(), west.record().unwrap());
    ensure!(old.timeline == new.timeline && new.data_loss.is_some(), "{new:?}");
    note(west, "later").await?;

    east.start();
    east.wait_for_status("abandoned", "east").await?;
    ensure!(east.record().unwrap().history == old.history, "east has led again");
    east.expect(NOTES, "before later").await?;

    let copy = TestSite::new("copy", 2, &postgres_binaries(), 1).await;
    sites.connect(&copy);
    copy.change_settings(&json!({"restore": east.status()["site"]["abandoned"], "init": {"sql": []}}));
    copy.start();
    copy.expect(NOTES, "before extra").await.inspect_err(|_| copy.print_logs())?;
    copy.kill();

    sites.switch_over().await?;
    note(east, "returned").await?;
    west.expect(NOTES, "before later returned").await
}

pub(super) async fn running_partner_stops(sites: &Sites) -> Result<()> {
    const SUBSCRIBE: &str = "CREATE SUBSCRIPTION feed CONNECTION 'host=/nowhere' PUBLICATION rows WITH (connect = false); ALTER SUBSCRIPTION feed ENABLE";
    const SLOTS: &str = "SELECT coalesce(string_agg(slot_type, ' '), '') FROM pg_replication_slots WHERE slot_name = 'changes'";
    let Sites { east, west, .. } = sites;
    sites.both().iter().for_each(|site| site.enable_logical_replication());
    sites.start().await?;
    execute(east.leader(), SUBSCRIBE).await?;
    execute(east.leader(), "SELECT pg_create_logical_replication_slot('changes', 'pgoutput')").await?;
    west.expect(
        "SELECT (shobj_description('matriarch_slots'::regrole, 'pg_authid') LIKE '%changes%')::text",
        "true",
    )
    .await?;

    west.ask(json!({"kind": "promote", "stopPartner": false})).await?;
    let answer = west.record().unwrap().site.unwrap().answer.unwrap();
    ensure!(west.is_standby() && answer.refusal == Some(SiteRefusal::PartnerServes), "{answer:?}");
    west.promote().await?;
    west.expect("SELECT subenabled::text FROM pg_subscription", "false").await?;
    west.expect(SLOTS, "physical").await?;
    note(west, "later").await?;
    east.wait_for_status("abandoned", "east").await?;
    east.expect(NOTES, "later").await?;
    east.expect(SLOTS, "").await?;
    sites.wait_until_current().await
}
