//! Tests of two sites. Each has its own API server and CA, so they can only talk through the store.

pub(crate) mod bench;
mod disaster;
mod fixture;
mod mistakes;
mod switchover;

use futures::future::LocalBoxFuture;
use libtest_mimic::Trial;

use crate::suite::trial;
use fixture::Sites;

type Test = for<'a> fn(&'a Sites) -> LocalBoxFuture<'a, anyhow::Result<()>>;

/// Each with the number of members at one site.
const TESTS: &[(&str, u8, Test)] = &[
    ("switchover", 2, |it| Box::pin(switchover::loses_no_row(it))),
    ("pgbench", 2, |it| Box::pin(switchover::six_times_under_pgbench(it))),
    ("killed-agents", 1, |it| Box::pin(switchover::survives_a_kill_at_each_step(it))),
    ("store-away", 1, |it| Box::pin(switchover::outlasts_a_lost_store(it))),
    ("disaster", 2, |it| Box::pin(disaster::old_site_returns(it))),
    ("running-partner", 1, |it| Box::pin(disaster::running_partner_stops(it))),
    ("mistakes", 1, |it| Box::pin(mistakes::make_no_second_database(it))),
];

pub(super) fn trials() -> impl Iterator<Item = Trial> {
    TESTS.iter().map(|(name, members, test)| {
        let trial = trial(&format!("sites::{name}"), async move |binaries| {
            let sites = Sites::new(binaries, *members).await?;
            test(&sites).await.inspect_err(|_| sites.both().iter().for_each(|site| site.print_logs()))
        });
        trial.with_kind(if *name == "switchover" { "backup-tools" } else { "backup-tools long" })
    })
}
