//! Tests of members in pools, with real agents and PostgreSQL servers. Each test has a cluster of its own.

pub(crate) mod checks;
pub(crate) mod reporting;
pub(crate) mod shadow;
mod spare;

use api::PoolRole;
use futures::future::LocalBoxFuture;
use libtest_mimic::Trial;

use crate::suite::{NETWORK, trial, unless_hanging};
use crate::test_cluster::TestCluster;

type Test = for<'a> fn(&'a mut TestCluster) -> LocalBoxFuture<'a, anyhow::Result<()>>;
pub(crate) type Pools = &'static [(&'static str, PoolRole)];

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

pub(crate) fn trials() -> Vec<Trial> {
    let trial = |&(name, pools, test): &(&str, Pools, Test)| {
        trial(&format!("pools::{name}"), async move |binaries| {
            let mut cluster = TestCluster::with_pools(NETWORK, binaries, pools).await;
            unless_hanging(test(&mut cluster)).await.inspect_err(|_| cluster.print_logs())
        })
    };
    TESTS.iter().map(trial).chain(LONG_TESTS.iter().map(|test| trial(test).with_kind("long"))).collect()
}
