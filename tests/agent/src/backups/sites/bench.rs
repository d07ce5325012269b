//! Times switchovers and promotions of sites with a distant store, beside PostgreSQL's own stop and promotion.

mod distant_store;

use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use postgres::Session;
use serde_json::json;

use super::fixture::{Sites, Size, TestSite, execute, query};
use crate::objects::LONG_TIMEOUT;
use crate::scratch::Scratch;
use crate::test_cluster::postgres_binaries;
use distant_store::DistantStore;

const ROUNDS: u32 = 5;
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(10);
const LAST_COMMIT: &str = "SELECT extract(epoch FROM max(at))::text FROM public.ticks";

pub(crate) fn main() -> ExitCode {
    crate::suite::runtime().block_on(async {
        let sites = Sites::new(&postgres_binaries(), Size { members: 2, stores: 1 }).await.unwrap();
        measure(&sites)
            .await
            .inspect_err(|_| sites.both().iter().for_each(|site| site.print_logs()))
            .unwrap();
    });
    ExitCode::SUCCESS
}

async fn measure(sites: &Sites) -> Result<()> {
    let store = &sites.stores[0];
    for site in sites.both() {
        let distant = DistantStore::start(store.seen_from(site).port()).await?;
        let mut repository = store.repository(site);
        repository["s3"]["endpoint"] = json!(format!("localhost:{}", distant.port));
        site.change_settings(
            &json!({"backup": {"repositories": [repository]}, "site": {"archiveTimeout": null}}),
        );
    }
    sites.start().await?;
    execute(sites.east.leader(), "CREATE TABLE public.ticks (at timestamptz DEFAULT now())").await?;
    let requests_before = store.requests().len();
    let lists_before = store.list_count();
    tokio::time::sleep(Duration::from_secs(30)).await;
    println!(
        "both sites send {} requests a minute to the store, of which {} are LISTs",
        2 * (store.requests().len() - requests_before),
        2 * (store.list_count() - lists_before)
    );
    let mut rounds = Vec::new();
    for round in 0..ROUNDS {
        let plain = tokio::task::spawn_blocking(time_plain_servers).await??;
        sites.writer.take_longest_pause();
        sites.switch_over().await?;
        sites.wait_for_writes().await?;
        let (pause, [active, standby]) = (sites.writer.take_longest_pause(), sites.by_role());
        active.wait_for_backup().await?;
        // The backup has ended a segment, so the rounds spread evenly over the time until the next.
        let written =
            commit_for(active, ARCHIVE_TIMEOUT * (2 * round + 1) / (2 * ROUNDS) + ARCHIVE_TIMEOUT).await?;
        active.kill();
        let began = Instant::now();
        standby.ask(json!({"kind": "promote", "stopPartner": true})).await?;
        sites.wait_for_writes().await?;
        let promotion = began.elapsed();
        let lost = written - query(standby.leader(), LAST_COMMIT).await?.parse::<f64>()?;
        rounds.push([pause.as_secs_f64(), plain.as_secs_f64(), promotion.as_secs_f64(), lost]);
        println!("{:.1?}", rounds.last());
        active.start();
        active.wait_for_record("the old site's stop", ha::Record::is_standby_site).await?;
        execute(standby.leader(), "INSERT INTO public.ticks DEFAULT VALUES; SELECT pg_switch_wal()").await?;
        active.expect(LAST_COMMIT, &query(standby.leader(), LAST_COMMIT).await?).await?;
    }
    println!("| seconds | median | least | most |\n|---|---|---|---|");
    for (column, name) in
        ["pause of a switchover", "plain stop and promotion", "promotion", "commits lost"].iter().enumerate()
    {
        let mut all: Vec<f64> = rounds.iter().map(|round| round[column]).collect();
        all.sort_by(f64::total_cmp);
        println!("| {name} | {:.1} | {:.1} | {:.1} |", all[all.len() / 2], all[0], all[all.len() - 1]);
    }
    Ok(())
}

/// Commits 100 times a second, and returns the time of the last commit.
async fn commit_for(site: &TestSite, duration: Duration) -> Result<f64> {
    let session = Session::open_database(&site.leader().layout, "app", LONG_TIMEOUT).await?;
    let (began, mut ticks) = (Instant::now(), tokio::time::interval(Duration::from_millis(10)));
    while began.elapsed() < duration {
        ticks.tick().await;
        session.batch("write", "INSERT INTO public.ticks DEFAULT VALUES").await?;
    }
    Ok(query(site.leader(), LAST_COMMIT).await?.parse()?)
}

/// From the stop of a primary to the first write on its streaming standby.
fn time_plain_servers() -> Result<Duration> {
    let (binaries, root) = (postgres_binaries(), Scratch::new_in(&std::env::temp_dir(), "p")?);
    let run = |line: &str, port: &str| {
        let words: Vec<&str> = line.split('|').collect();
        let mut program = Command::new(binaries.program(words[0]));
        program.args(&words[1..]).current_dir(root.path()).envs([("PGHOST", "127.0.0.1"), ("PGPORT", port)]);
        ensure!(program.stdout(Stdio::null()).status()?.success(), "{line} has failed");
        Ok(())
    };
    run("initdb|--no-sync|--auth=trust|old", "6001")?;
    run("pg_ctl|start|-Dold|-lold.log|-o-k/tmp", "6001")?;
    run("pg_basebackup|-Dnew|-R|--checkpoint=fast", "6001")?;
    run("pg_ctl|start|-Dnew|-lnew.log|-o-k/tmp", "6002")?;
    let began = Instant::now();
    run("pg_ctl|stop|-Dold", "6001")?;
    run("pg_ctl|promote|-Dnew", "6002")?;
    run("psql|-cCREATE TABLE first ()|postgres", "6002")?;
    let took = began.elapsed();
    run("pg_ctl|stop|-Dnew", "6002").map(|()| took)
}
