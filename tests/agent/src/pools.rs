//! Tests of members in pools, with real agents and PostgreSQL servers. Each test has a cluster of its own.
//!
//! Arguments after `pools` choose the tests whose names contain them. `--all` adds the long ones.

mod checks;
pub(crate) mod reporting;
pub(crate) mod shadow;
mod spare;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use api::PoolRole;
use futures::StreamExt as _;
use futures::future::LocalBoxFuture;

use crate::test_cluster::{TestCluster, postgres_binaries};

type Test = for<'a> fn(&'a mut TestCluster) -> LocalBoxFuture<'a, anyhow::Result<()>>;
type Pools = &'static [(&'static str, PoolRole)];

pub(crate) const REPORTING: Pools = &[("reporting", PoolRole::Reporting)];
pub(crate) const SHADOW: Pools = &[("shadow", PoolRole::Delayed)];
const SPARE: Pools = &[("spare", PoolRole::Spare)];

const TESTS: &[(&str, Pools, Test)] = &[
    ("reporting-query", REPORTING, |it| Box::pin(reporting::a_query_outlasts_vacuum(it))),
    ("shadow-drop", SHADOW, |it| Box::pin(shadow::it_gives_a_dropped_table_back(it))),
];
/// These run only with `--all`, or when they are chosen by name.
const LONG_TESTS: &[(&str, Pools, Test)] = &[
    ("reporting-alone", REPORTING, |it| Box::pin(reporting::it_neither_acknowledges_nor_leads(it))),
    ("reporting-failover", REPORTING, |it| Box::pin(reporting::it_follows_a_new_leader(it))),
    ("reporting-ready", REPORTING, |it| Box::pin(reporting::it_stays_ready_without_its_stream(it))),
    ("reporting-restarts", REPORTING, |it| Box::pin(reporting::it_restarts_for_parameters(it))),
    ("reporting-frozen", REPORTING, |it| Box::pin(reporting::no_switchover_waits_for_it(it))),
    ("spare-leads", SPARE, |it| Box::pin(spare::it_acknowledges_and_leads_but_serves_no_reads(it))),
    ("spare-to-reporting", SPARE, |it| Box::pin(spare::its_role_leaves_nothing(it, PoolRole::Reporting))),
    ("shadow-restarts", SHADOW, |it| Box::pin(shadow::it_keeps_its_position(it))),
    ("shadow-paused", SHADOW, |it| Box::pin(shadow::a_pause_and_missing_settings_hold_it(it))),
    ("shadow-failover", SHADOW, |it| Box::pin(shadow::it_drops_diverged_wal_in_a_failover(it))),
    ("shadow-behind", SHADOW, |it| Box::pin(shadow::it_is_cloned_anew_but_not_while_held(it))),
    ("shadow-diverged", SHADOW, |it| Box::pin(shadow::it_is_cloned_anew_after_replaying_lost_wal(it))),
    ("shadow-to-reporting", SHADOW, |it| Box::pin(shadow::another_role_deletes_its_spool(it))),
];
/// The tests mostly wait, so several run at once.
const AT_ONCE: usize = 3;
/// The first test runs its cluster in the loopback network `127.1.<number>.0/24`, the others in the next ones.
const FIRST_NETWORK: u8 = 150;
const TEST_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) fn main() -> ExitCode {
    let binaries = &postgres_binaries();
    let (all, words): (Vec<_>, Vec<_>) = std::env::args().skip(2).partition(|word| word == "--all");
    let long = if all.is_empty() && words.is_empty() { &[] } else { LONG_TESTS };
    let is_chosen = |name: &str| words.is_empty() || words.iter().any(|word| name.contains(word));
    let tests = (FIRST_NETWORK..=u8::MAX).zip(TESTS.iter().chain(long));
    let runs = futures::stream::iter(tests.filter(|(_, (name, ..))| is_chosen(name))).map(
        |(network, (name, pools, test))| async move {
            let (mut cluster, start) =
                (TestCluster::with_pools(network, binaries, pools).await, Instant::now());
            let outcome = tokio::time::timeout(TEST_TIMEOUT, test(&mut cluster)).await;
            cluster.report(name, start, &outcome.unwrap_or_else(|_| Err(anyhow::anyhow!("it hangs"))))
        },
    );
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let results: Vec<bool> = runtime.block_on(runs.buffer_unordered(AT_ONCE).collect());
    let failed = results.iter().filter(|passed| !**passed).count();
    println!("{} passed, {failed} failed", results.len() - failed);
    if failed == 0 && !results.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
