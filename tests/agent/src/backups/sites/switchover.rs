//! A switchover between two sites loses no commit, whatever interrupts it.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use serde_json::json;

use super::fixture::{Sites, TestSite, execute, query};
use crate::objects::READ_SLICE;
use crate::steps::AgentStep;
use crate::test_cluster::{postgres_binaries, until};
use crate::writer::primary_address;

pub(super) fn count_restores(site: &TestSite) -> usize {
    site.members.iter().map(|it| it.log(true).matches("\"restored a backup of the active site").count()).sum()
}

pub(super) async fn loses_no_row(sites: &Sites) -> Result<()> {
    sites.start().await?;
    sites.switch_over().await?;
    sites.verify_rows().await?;
    sites.wait_until_current().await?;
    let readers =
        || sites.east.api.get("endpointslices", READ_SLICE).unwrap()["endpoints"].as_array().map(Vec::len);
    sites.east.wait_for_record("both members in pgread", |_| readers() == Some(2)).await?;
    ensure!(primary_address(&sites.east.api).is_none(), "pgwrite of the standby site has an address");
    ensure!(sites.both().map(count_restores) == [0, 2], "a copy was replaced");
    ensure!(sites.west.record().unwrap().data_loss.is_none(), "a loss is reported");
    Ok(())
}

pub(super) async fn six_times_under_pgbench(sites: &Sites) -> Result<()> {
    const ROWS: &str = "SELECT count(*) || ' ' || max(n) FROM public.counted";
    const CHECKSUM: &str = "SELECT md5(string_agg(c::text, ',' ORDER BY n)) FROM public.counted c";
    sites.writer.stop();
    sites.start().await?;
    execute(
        sites.east.leader(),
        "SET ROLE app; CREATE TABLE public.counted (n int PRIMARY KEY, noise float8 DEFAULT random())",
    )
    .await?;
    let is_over = Cell::new(false);
    let switching = async {
        for round in 0..6 {
            sites.switch_over().await?;
            if round == 2 {
                // The standby site must also follow a change of the timeline within a tenure.
                let [active, _] = sites.by_role();
                let (leader, timeline) = (active.leader(), active.record().unwrap().timeline);
                active
                    .wait_for_record("a standby", |it| {
                        it.electorates.len() == 1 && it.electorates[0].acks == 1
                    })
                    .await?;
                leader.signal_postgres(Signal::KILL);
                active
                    .wait_for_record("a failover", |it| {
                        it.timeline > timeline && it.electorates.len() == 1 && it.electorates[0].acks == 1
                    })
                    .await?;
                active.wait_until_serving().await?;
            }
        }
        is_over.set(true);
        Ok(())
    };
    let ((), acknowledged) = tokio::try_join!(switching, run_pgbench(sites, &is_over))?;
    println!("pgbench has {acknowledged} acknowledged rows");
    let checksum = query(sites.east.leader(), CHECKSUM).await?;
    for site in sites.both() {
        site.expect(ROWS, &format!("{acknowledged} {acknowledged}")).await?;
        site.expect(CHECKSUM, &checksum).await?;
    }
    ensure!(sites.both().map(count_restores) == [0, 2], "a copy was replaced");
    Ok(())
}

/// pgbench ends when it loses its connection. The next one repeats the row whose outcome is unknown.
async fn run_pgbench(sites: &Sites, is_over: &Cell<bool>) -> Result<u64> {
    const SCRIPT: &str = "\\set n :n + 1\nINSERT INTO counted VALUES (:n) ON CONFLICT DO NOTHING;\n";
    let (program, script) = (postgres_binaries().program("pgbench"), sites.east.root().join("counted.sql"));
    std::fs::write(&script, SCRIPT)?;
    let hosts: Vec<_> =
        sites.both().iter().flat_map(|site| &site.members).map(|it| it.address.to_string()).collect();
    let address = format!(
        "host={} user=app dbname=app sslmode=disable target_session_attrs=read-write",
        hosts.join(",")
    );
    let mut acknowledged = 0;
    loop {
        let is_last = is_over.get();
        let mut pgbench = tokio::process::Command::new(&program);
        pgbench
            .args(["-n", "--rate=100", "--transactions=200", &format!("--define=n={acknowledged}"), "-f"])
            .arg(&script)
            .arg(&address);
        let output = pgbench.kill_on_drop(true).output().await?;
        let report = String::from_utf8(output.stdout)?;
        if let Some((count, _)) =
            report.split_once("actually processed: ").and_then(|(_, rest)| rest.split_once('/'))
        {
            acknowledged += count.parse::<u64>()?;
        }
        if is_last {
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            return Ok(acknowledged);
        }
        tokio::time::sleep(Duration::from_millis(if output.status.success() { 0 } else { 200 })).await;
    }
}

/// The steps that change the volume, the record or the processes.
fn lasting_steps(site: &TestSite) -> Vec<AgentStep> {
    let mut seen = BTreeSet::new();
    let lasts = |name: &str| {
        ["promised", "api: update", "supervisor", "renamed", "signal"].iter().any(|it| name.starts_with(it))
            || name.contains("promot")
    };
    site.steps
        .taken()
        .into_iter()
        .filter(|step| {
            lasts(&step.name) && (seen.insert(step.name.clone()) || step.name.starts_with("promised"))
        })
        .collect()
}

/// Each round kills the agents of both sites, each after its next step.
pub(super) async fn survives_a_kill_at_each_step(sites: &Sites) -> Result<()> {
    sites.start().await?;
    sites.switch_over().await?;
    sites.wait_until_current().await?;
    let roles = sites.by_role();
    for site in roles {
        site.steps.order_kill("pg-0", None, None);
    }
    sites.switch_over().await?;
    sites.wait_until_current().await?;
    let mut pending = roles.map(lasting_steps);
    let (total, mut kills) = (pending.iter().map(Vec::len).sum::<usize>(), 0);
    while pending.iter().any(|steps| !steps.is_empty()) {
        let (roles, steps) = (sites.by_role(), pending.each_mut().map(Vec::pop));
        for (site, step) in roles.iter().zip(&steps) {
            site.steps.order_kill("pg-0", None, step.clone());
        }
        if !sites.try_switchover().await? {
            println!("given up after {steps:?}");
            sites.switch_over().await?;
        }
        sites.wait_for_writes().await?;
        sites.wait_until_current().await?;
        for (site, step) in roles.iter().zip(steps).filter_map(|(site, step)| Some((site, step?))) {
            let (is_killed, _) = site.steps.killed();
            println!("{} {step}", if is_killed { "killed after" } else { "did not come:" });
            kills += usize::from(is_killed);
        }
    }
    ensure!(total >= 10 && kills * 3 >= total * 2, "only {kills} of {total} steps came again");
    sites.verify_rows().await
}

pub(super) async fn outlasts_a_lost_store(sites: &Sites) -> Result<()> {
    let Sites { east, west, stores, .. } = sites;
    let store = &stores[0];
    sites.start().await?;
    for (step, is_decided) in [("handover", false), ("phase", true)] {
        let held = east
            .steps
            .hold("pg-0", move |name| name.starts_with("api: update leases") && name.contains(step));
        let losing = until("the step", || {
            held.try_recv().map(|_agent| store.stop()).map_err(|error| error.to_string())
        });
        tokio::try_join!(east.ask(json!({"kind": "switchover"})), losing)?;
        ensure!(
            east.is_standby() == is_decided && west.is_standby(),
            "wrong roles after the {step} was written"
        );
        if !is_decided {
            sites.wait_for_writes().await?;
        }
        store.resume().await?;
    }
    west.wait_until_serving().await?;
    sites.verify_rows().await
}
